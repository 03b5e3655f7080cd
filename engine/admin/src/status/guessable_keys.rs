//! Reports that `backup.signing_key` or `secrets.kek` is a *placeholder*, an example value that anyone can guess, and
//! names the secrets that this exposes.

use ankusa_config::Config;
use ankusa_fleet::Fleet;
use ankusa_problems::{Code, Problem, Subject};
use ankusa_runtime::advice::Advice;

/// The limit on the names in each list of the message.
const NAMES_MAX: usize = 20;

pub(super) fn problem(config: &Config, fleet: Option<&Fleet>) -> Option<Problem> {
    let signs = config.has_guessable_signing_key();
    let (subject, keys) = match (signs, config.has_guessable_kek()) {
        (false, false) => return None,
        (true, false) => ("backup.signing_key is a placeholder", "backup.signing_key"),
        (false, true) => ("secrets.kek is a placeholder", "secrets.kek"),
        (true, true) => (
            "backup.signing_key and secrets.kek are placeholders",
            "each of them",
        ),
    };
    let mut message = format!("{subject}, which anyone can guess.");
    if signs {
        message += " The node therefore stores no configuration and trusts no other node.";
    }
    let mut advice = Advice::new();
    let exposed = exposed(config, fleet);
    if !exposed.is_empty() {
        let exposed = exposed.join("; ");
        message += &format!(" Whoever can read the stored data can decrypt {exposed}.");
        advice = advice.step("Note these secrets now, because the next step ends this problem.");
    }
    advice = advice.step(format!(
        "Make {keys} a list with a random key in front of the old value, and restart the node."
    ));
    if !exposed.is_empty() {
        advice = advice.step("Then rotate those secrets, unless nobody else could read the store.");
    }
    Some(Problem::error(
        Code::KeyIsPlaceholder,
        Subject::Node,
        message,
        advice,
    ))
}

/// Describes the secrets that are encrypted with a placeholder key.
fn exposed(config: &Config, fleet: Option<&Fleet>) -> Vec<String> {
    let signs = config.has_guessable_signing_key();
    let mut found = Vec::new();
    if let Some(inputs) = fleet.and_then(|fleet| fleet.configuration.exposed()) {
        found.push(match inputs.len() {
            0 => "every secret in the stored configuration".into(),
            count => format!(
                "every secret in the stored configuration, which includes {}",
                listed(&inputs, count)
            ),
        });
    }
    // The signing key encrypts the secrets of managed sources in two cases: in the settings log that a fleet shares,
    // and in the store if `secrets.kek` is not set.
    let has_settings_log = fleet.is_some_and(|fleet| fleet.settings.is_some());
    let has_sources = signs && (has_settings_log || config.secrets.keys.is_empty());
    if (has_sources || config.has_guessable_kek()) && config.managed.count() > 0 {
        let first = config.managed.page_of_all("", NAMES_MAX);
        let names = Vec::from_iter(
            first
                .iter()
                .map(|source| ankusa_config::managed::key(source.tenant(), source.name())),
        );
        let names = listed(&names, config.managed.count());
        found.push(format!("the secrets of the managed sources {names}"));
    }
    if signs && config.http.acme.is_some() {
        found.push("the private key of the certificate of http.acme".into());
    }
    found
}

/// Joins the first `NAMES_MAX` names, and says how many of `count` are left out.
fn listed(names: &[String], count: usize) -> String {
    let shown = &names[..names.len().min(NAMES_MAX)];
    match count.saturating_sub(shown.len()) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}
