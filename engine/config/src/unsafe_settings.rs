//! Settings with which anyone could pass a verification, such as a placeholder in place of a secret. Pure.
//!
//! Such a setting verifies nothing. It is an error for `check-config` and for a reload, because the operator can then
//! correct it while the old configuration stays in effect. At a start it is only a warning, so that it does not stop
//! the other sources. A source that has no other way to verify a request is *closed*.

use super::placeholder;
use super::values::{Reader, Values};
use super::{ConfigError, Fault, Loaded, Origin, Problem};

/// The words by which the warning about such a setting is recognized.
pub(super) const VERIFIES_NOTHING: &str = "so it verifies nothing";

const GOOGLE_ISSUERS: [&str; 2] = ["https://accounts.google.com", "accounts.google.com"];
pub(super) const ANY_GOOGLE_ACCOUNT: &str = "every Google account can get a token with its issuer and audience, and verify.claims names no account";

/// Whether the key at `path` has the secrets with which a source verifies requests.
pub(super) fn is_source_secret(path: &str) -> bool {
    path.starts_with("sources.")
        && (path.ends_with(".verify.secret") || path.ends_with(".verify.password"))
}

/// Whether the secret at `path` lets its holder in. The node only sends most other secrets. `backup.signing_key` is
/// left out, because existing backups need it whatever its value is.
pub(super) fn admits_callers(path: &str, values: &Values) -> bool {
    let is_pull_sink = |sink: &str| Reader::new(values).text(&format!("{sink}.type")) == "pull";
    is_source_secret(path)
        || (path.starts_with("admin.") && path.ends_with("token"))
        || path.strip_suffix(".secret").is_some_and(is_pull_sink)
}

/// Whether the section `verify` accepts the ID token of any Google account, which can have any audience.
pub(super) fn accepts_any_google_account(verify: &Reader<'_>) -> bool {
    let is_google = |issuer: &String| GOOGLE_ISSUERS.contains(&issuer.as_str());
    let mut claims = verify.pairs("claims").into_iter();
    verify.texts("issuer").iter().flatten().any(is_google)
        && !verify.has("body_hash_claim")
        && claims.all(|(name, _)| name == "email_verified")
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

impl Loaded {
    /// Turns the warnings about unsafe settings into errors.
    pub fn refuse_unsafe(self) -> Result<Loaded, ConfigError> {
        let mut problems = Vec::new();
        for warning in &self.warnings {
            if warning.text.contains(VERIFIES_NOTHING) {
                problems.push(Problem {
                    path: warning.path.clone(),
                    place: warning.place.clone(),
                    fault: Fault::Rule(warning.text.clone()),
                });
            }
        }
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
