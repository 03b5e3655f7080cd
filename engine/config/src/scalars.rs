//! Parses a key's value from one scalar or a list of scalars.
//!
//! An error never contains a secret. The functions are pure.

use super::areas::Cores;
use super::expand::Given;
use super::key::{Data, Key, Kind};
use super::problem::Fault;
use super::secret::{REDACTED, Secret};
use super::text;

/// The error for a redacted secret, as when the output of `print-config` is used as the file.
pub(super) const NOT_A_SECRET: &str =
    "is the placeholder that print-config shows for a secret; replace it with the secret";

/// Drops the empty entries of a list of secrets that come from `${NAME:-}` or from an empty file,
/// unless no other entry is left.
pub(super) fn leave_out_optional(key: &Key, given: &mut Vec<Given>) {
    let nothing = |g: &Given| g.defaults.empty && g.text.trim().is_empty();
    if matches!(key.kind, Kind::Secrets) && !given.iter().all(nothing) {
        given.retain(|g| !nothing(g));
    }
}

/// Detects `$NAME` without braces. It is not expanded, and would be a secret that anyone can guess.
fn is_bare_variable(given: &Given) -> bool {
    let name = given.text.strip_prefix('$').unwrap_or_default();
    let of_name = |b: u8| b.is_ascii_uppercase() || b.is_ascii_digit() || b == b'_';
    given.raw.is_none() && !name.is_empty() && name.bytes().all(of_name)
}

/// Whether a text is a JSON list, or has separators between parts that could each be a secret.
fn looks_joined(value: &str) -> bool {
    let parts = value
        .split([',', ';', ' ', '\t'])
        .filter(|part| !part.is_empty());
    let parts = Vec::from_iter(parts);
    // A generated password can contain a separator, but then also has other punctuation.
    let is_token = |part: &&str| {
        part.len() >= 3 && (part.chars()).all(|c| c.is_ascii_alphanumeric() || "_-+/=.".contains(c))
    };
    value.starts_with("[\"") || (2..=8).contains(&parts.len()) && parts.iter().all(is_token)
}

/// A warning about a value that is valid but probably a mistake. Never contains the value.
pub(super) fn doubt(key: &Key, value: &str) -> Option<&'static str> {
    match key.kind {
        // PEM blocks and credential files have several lines.
        Kind::Secret | Kind::Secrets if value.starts_with("-----") => None,
        Kind::Secret if key.name() == "credentials" && value.starts_with('{') => None,
        Kind::Secret | Kind::Secrets if value.contains(['\n', '\r']) => Some(
            "has several lines, which are used together as one secret; give each secret its own list entry",
        ),
        Kind::Secret | Kind::Secrets if value.trim() != value => {
            Some("starts or ends with white space, which is used as part of the secret")
        }
        Kind::Secrets if key.path.ends_with(".secret") && looks_joined(value) => Some(
            "looks like several secrets, which are used together as one; give each secret its own list entry",
        ),
        Kind::Text(rule) if std::ptr::eq(rule, &text::PATH) && value.starts_with('~') => {
            Some("starts with ~, which is not expanded; write ${HOME} or an absolute path")
        }
        Kind::Text(rule)
            if std::ptr::eq(rule, &text::JSON_PATH) && ankusa_syntax::is_ambiguous_path(value) =>
        {
            Some(
                "has a special character that is read as part of a name; write data.id for a nested member, or ['data/id'] if that is its name",
            )
        }
        _ => None,
    }
}

/// The value of a key from its scalars.
pub(super) fn read(key: &'static Key, given: &[Given], listed: bool) -> Result<Data, Fault> {
    match key.kind {
        Kind::Secret | Kind::Secrets => {
            let is_empty = |g: &Given| g.text.trim().is_empty();
            if let Some(at) = given.iter().position(is_empty)
                && !given.iter().all(is_empty)
            {
                return Err(Fault::Rule(format!("entry {} is empty", at + 1)));
            }
            if given.is_empty() || given.iter().any(is_empty) {
                return Err(Fault::Secret("is empty"));
            }
            if given.iter().any(|g| g.text.contains(REDACTED)) {
                return Err(Fault::Secret(NOT_A_SECRET));
            }
            if given.iter().any(is_bare_variable) {
                return Err(Fault::Secret(
                    "looks like a variable name; to use its value, write ${NAME} with the braces",
                ));
            }
            if given.len() > 8 {
                return Err(Fault::Length {
                    got: given.len(),
                    allowed: "1 to 8".into(),
                });
            }
            Ok(Data::Secrets(
                given
                    .iter()
                    .map(|g| Secret::from(g.text.as_str()))
                    .collect(),
            ))
        }
        Kind::Texts(rule) if std::ptr::eq(rule, &text::BROKER) => {
            // Kafka's own tools print `PLAINTEXT://a:9092,PLAINTEXT://b:9092`.
            let mut brokers = Vec::new();
            for one in given {
                for broker in one.text.split(',').map(str::trim) {
                    let text = match broker.split_once("://") {
                        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("plaintext") => rest,
                        _ => broker,
                    };
                    key.read(&Given {
                        text: text.into(),
                        raw: one.raw.clone(),
                        defaults: one.defaults,
                    })?;
                    brokers.push(text.into());
                }
            }
            Ok(Data::Texts(brokers))
        }
        Kind::Texts(_) => {
            let mut texts: Vec<String> = Vec::new();
            for one in given {
                key.read(one)?;
                texts.push(one.text.clone());
            }
            Ok(Data::Texts(texts))
        }
        Kind::Cores if listed || given.len() > 1 => {
            if given.is_empty() {
                return Err(Fault::Length {
                    got: 0,
                    allowed: "1 or more".into(),
                });
            }
            let mut list: Vec<u16> = Vec::new();
            for one in given {
                match one.text.parse::<u16>() {
                    Ok(n) if n < 1024 && !list.contains(&n) => list.push(n),
                    Ok(n) if n < 1024 => return Err(Fault::Rule(format!("lists CPU {n} twice"))),
                    Ok(_) => {
                        return Err(Fault::OutOfRange {
                            got: one.show(),
                            allowed: "CPUs 0 to 1023".into(),
                        });
                    }
                    Err(_) => {
                        return Err(Fault::NotValid {
                            got: one.show(),
                            want: "a CPU number".into(),
                        });
                    }
                }
            }
            Ok(Data::Cores(Cores::List(list)))
        }
        _ => key.read(given.first().unwrap_or(&Given::plain(""))),
    }
}
