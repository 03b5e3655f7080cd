//! Settings with which anyone could pass a verification, such as a placeholder in place of a secret, or with
//! which the wrong handler could approve a request. The tolerated faults, such as an invalid expression, count too. Pure.
//!
//! Such a setting is an error for `check-config`, and for the reload that would introduce it, because
//! the operator can then correct it while the old configuration stays in effect. At a start it is only a warning, so that
//! it does not stop the other sources. A source that has no other way to verify a request is *closed*.
//!
//! The keys that sign and encrypt stored data are treated alike. But they stay in use, because that data needs them.

use super::placeholder::{self, Placeholder};
use super::values::{Reader, Values};
use super::{Config, ConfigError, Env, Fault, Loaded, Origin, Problem, Secret, Warning};

const VERIFIES_NOTHING: &str = "so it verifies nothing";
const PROTECTS_NOTHING: &str = "so it protects nothing. Keep it as the second entry of a list, because stored data needs it, and rotate the stored secrets. The first entry must be a real key";

const GOOGLE_ISSUERS: [&str; 2] = ["https://accounts.google.com", "accounts.google.com"];
const ANY_GOOGLE_ACCOUNT: &str = "every Google account can get a token with its issuer and audience, and verify.claims names no account";

#[derive(Clone, Debug)]
pub(super) struct UnsafeSetting {
    /// The path of the key, with the name of a sink in place of its position.
    key: String,
    placeholders: Vec<Secret>,
    pub(super) warning: Warning,
}

impl UnsafeSetting {
    /// Whether it has no fault beyond those of `old`. The real secrets of a list may differ.
    fn adds_nothing_to(&self, old: &UnsafeSetting) -> bool {
        let is_old = |placeholder| old.placeholders.contains(placeholder);
        self.key == old.key && self.placeholders.iter().all(is_old)
    }
}

/// The unsafe settings of a configuration file.
pub(super) fn find(config: &Config, values: &Values, env: &Env) -> Vec<UnsafeSetting> {
    let placeholders = values.placeholders.iter().filter_map(|found| {
        Some(UnsafeSetting {
            warning: found.warning(danger(found, config, values)?, env),
            key: with_sink_name(&found.path, values),
            placeholders: found.values.clone(),
        })
    });
    let open_sources = config.sources.iter().filter_map(|source| {
        let warning = any_google_account_warning(&source.name, values)?;
        Some(UnsafeSetting {
            key: warning.path.clone(),
            placeholders: Vec::new(),
            warning,
        })
    });
    let rivals = config.sources.iter().filter_map(|source| {
        let warning = rival_deciders_warning(&source.name, values)?;
        Some(UnsafeSetting {
            // It names the sinks in their order, so a reload that swaps them fails.
            key: format!("{} {}", warning.path, warning.text),
            placeholders: Vec::new(),
            warning,
        })
    });
    let tolerated = values.tolerated.borrow();
    let tolerated = tolerated.iter().map(|fault| UnsafeSetting {
        key: with_sink_name(&fault.warning.path, values),
        placeholders: Vec::new(),
        warning: fault.warning.clone(),
    });
    let of_sources = open_sources.chain(rivals).chain(tolerated);
    placeholders.chain(of_sources).collect()
}

pub(super) fn rival_deciders_warning(source: &str, values: &Values) -> Option<Warning> {
    let source = Reader::new(values).at("sources").named(source);
    let path = source.at("sinks").path.clone();
    Some(Warning {
        text: rival_deciders_text(values.rival_deciders.get(&source.path)?),
        place: values.place(&path),
        path,
    })
}

pub(super) fn rival_deciders_text([first, other]: &[String; 2]) -> String {
    format!(
        "the sinks {first} and {other} could both answer the provider's decisions, and {first} is asked; \
         give the one that must not answer `decisions: none`"
    )
}

fn with_sink_name(path: &str, values: &Values) -> String {
    let named = || {
        let (source, _) = path.split_once(".sinks[")?;
        let (sink, key) = path.rsplit_once('.')?;
        let name = Reader::new(values).text_opt(&format!("{sink}.name"))?;
        Some(format!("{source}.sinks[{name}].{key}"))
    };
    named().unwrap_or_else(|| path.into())
}

/// Why a placeholder is unsafe, as the end of a sentence.
pub(super) fn danger(
    found: &Placeholder,
    config: &Config,
    values: &Values,
) -> Option<&'static str> {
    match found.path.as_str() {
        "backup.signing_key" => config
            .has_guessable_signing_key()
            .then_some(PROTECTS_NOTHING),
        "secrets.kek" => config.has_guessable_kek().then_some(PROTECTS_NOTHING),
        path => admits_callers(path, values).then_some(VERIFIES_NOTHING),
    }
}

/// Whether the key at `path` has the secrets with which a source verifies requests.
pub(super) fn is_source_secret(path: &str) -> bool {
    path.starts_with("sources.")
        && (path.ends_with(".verify.secret") || path.ends_with(".verify.password"))
}

/// Whether the secret at `path` lets its holder in. The node only sends most other secrets.
fn admits_callers(path: &str, values: &Values) -> bool {
    let is_pull_sink = |sink: &str| Reader::new(values).text(&format!("{sink}.type")) == "pull";
    is_source_secret(path)
        || (path.starts_with("admin.") && path.ends_with("token"))
        || path.strip_suffix(".secret").is_some_and(is_pull_sink)
}

/// Whether the section `verify` accepts the ID token of any Google account, which can have any audience.
fn accepts_any_google_account(verify: &Reader<'_>) -> bool {
    let is_google = |issuer: &String| GOOGLE_ISSUERS.contains(&issuer.as_str());
    let mut claims = verify.pairs("claims").into_iter();
    verify.texts("issuer").iter().flatten().any(is_google)
        && !verify.has("body_hash_claim")
        && claims.all(|(name, _)| name == "email_verified")
}

pub(super) fn any_google_account_warning(source: &str, values: &Values) -> Option<Warning> {
    let verify = Reader::new(values).at("sources").named(source).at("verify");
    accepts_any_google_account(&verify).then(|| Warning {
        place: values.place(&verify.path),
        path: verify.path.clone(),
        text: format!(
            "{ANY_GOOGLE_ACCOUNT}, {VERIFIES_NOTHING}; add the sender's email or sub to claims"
        ),
    })
}

/// Why the source with the section `verify` is closed, as the end of a sentence.
pub(super) fn why_closed(verify: &Reader<'_>) -> Option<String> {
    if accepts_any_google_account(verify) {
        return Some(ANY_GOOGLE_ACCOUNT.into());
    }
    // A list that also has a real secret was read without its placeholders.
    let secret = verify.secret("secret").or(verify.secret("password"))?;
    let form = placeholder::in_secret(secret.expose_str())?;
    Some(format!("its secret looks like {form}"))
}

impl Config {
    /// Whether the node signs and encrypts with a placeholder, which is the first entry of `backup.signing_key`.
    pub fn has_guessable_signing_key(&self) -> bool {
        let first = self.backup.signing_key.as_ref();
        self.backup.enabled && first.is_some_and(placeholder::is_placeholder)
    }

    /// Whether the node encrypts with a placeholder, which is the first entry of `secrets.kek`.
    pub fn has_guessable_kek(&self) -> bool {
        let first = self.secrets.keys.first();
        self.secrets.encrypts && first.is_some_and(placeholder::is_placeholder)
    }

    /// The entries of `backup.signing_key` by which the nodes of a fleet recognize each other. There are none if this
    /// node signs with a placeholder.
    pub fn peer_keys(&self) -> impl Iterator<Item = &Secret> {
        let has_peers = !self.has_guessable_signing_key();
        let keys = self.backup_signing_keys();
        keys.filter(move |key| has_peers && !placeholder::is_placeholder(key))
    }
}

impl Loaded {
    /// Turns the warnings about unsafe settings into errors.
    pub fn refuse_unsafe(self) -> Result<Loaded, ConfigError> {
        self.refuse_unsafe_except(&[])
    }

    /// Like [`Loaded::refuse_unsafe`], but accepts those that `running` has too. Otherwise one closed source would keep
    /// the operator from revoking the secret of another.
    pub fn refuse_newly_unsafe(self, running: &Config) -> Result<Loaded, ConfigError> {
        self.refuse_unsafe_except(&running.runtime.unsafe_settings)
    }

    fn refuse_unsafe_except(self, known: &[UnsafeSetting]) -> Result<Loaded, ConfigError> {
        let settings = self.config.runtime.unsafe_settings.iter();
        let new = settings.filter(|new| !known.iter().any(|old| new.adds_nothing_to(old)));
        let problems = Vec::from_iter(new.map(|UnsafeSetting { warning, .. }| Problem {
            path: warning.path.clone(),
            place: warning.place.clone(),
            fault: Fault::Rule(warning.text.clone()),
        }));
        if problems.is_empty() {
            return Ok(self);
        }
        let file = match self.config.origin {
            Origin::Tryout => None,
            Origin::File(file) => Some(file),
        };
        Err(ConfigError { file, problems })
    }
}
