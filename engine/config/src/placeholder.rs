//! Recognizes a value that stands for a secret and was never replaced by it: a variable or template
//! that nothing expanded, a reference to a secret store, a file path or sample text. Anyone could guess
//! such a secret.
//!
//! These values verify nothing, so a generated secret must practically never match. Pure.

use super::problem::Place;
use super::{Env, Secret, Warning};

const TEMPLATE: &str = "a variable or template that was not expanded";

/// Delimiters that are recognized anywhere in a value: those of shells, Kubernetes, Helm, Ansible,
/// Terraform, Chef, Puppet and CI systems.
const INSIDE: &[(&str, &str)] = &[
    ("${", "}"),
    ("$(", ")"),
    ("{{", "}}"),
    ("{%", "%}"),
    ("<%", "%>"),
    ("#{", "}"),
    ("%{", "}"),
    ("((", "))"),
];

/// Delimiters that are recognized only around a whole value, because passwords often contain them.
const AROUND: &[(&str, &str)] = &[
    ("%(", ")s"),
    ("%", "%"),
    ("__", "__"),
    ("@", "@"),
    ("<", ">"),
    ("{", "}"),
    ("[", "]"),
    ("`", "`"),
];

/// Prefixes of references to secret stores and of encrypted values, in lower case.
const REFERENCES: &[&str] = &[
    "$ansible_vault;",
    "@microsoft.keyvault(",
    "arn:aws:secretsmanager:",
    "arn:aws:ssm:",
    "enc[",
    "env:",
    "file:",
    "op://",
    "ref+",
    "secretref:",
    "sm://",
    "ssm:",
    "vault:",
];

/// Sample texts, and what programs print for a missing value. In lower case, without `_` and `-`.
const SAMPLES: &[&str] = &[
    "changeit",
    "changeme",
    "fromthestripedashboard",
    "fromyourdashboard",
    "nil",
    "null",
    "placeholder",
    "redacted",
    "replaceme",
    "todo",
    "undefined",
];

/// The first segments of absolute paths that can otherwise be taken for base64.
const DIRECTORIES: &[&str] = &[
    "etc", "home", "mnt", "opt", "root", "run", "secrets", "srv", "tmp", "usr", "var", "vault",
];

/// A key whose value looks like a placeholder.
#[derive(Debug)]
pub struct Placeholder {
    pub path: String,
    pub place: Place,
    /// What the value looks like. Never the value.
    pub form: &'static str,
    /// Names the variable or file that has the value.
    pub origin: Option<String>,
    /// False for a header that may be meant literally.
    pub is_secret: bool,
    /// The value, or those entries of a list that look like placeholders.
    pub values: Vec<Secret>,
}

impl Placeholder {
    /// `effect` continues the sentence that says what the value looks like.
    pub(super) fn warning(&self, effect: &str, env: &Env) -> Warning {
        let advice = match &self.origin {
            Some(origin) => &format!("; put the real value into {origin}"),
            None if env.is_literal() => "",
            None => "; to read the value from elsewhere, write ${NAME} or ${file:/absolute/path}",
        };
        Warning {
            path: self.path.clone(),
            place: self.place.clone(),
            text: format!("looks like {}, {effect}{advice}", self.form),
        }
    }
}

pub(super) fn is_placeholder(secret: &Secret) -> bool {
    in_secret(secret.expose_str()).is_some()
}

/// What a secret looks like, if it is a placeholder.
pub fn in_secret(value: &str) -> Option<&'static str> {
    let value = value.trim().trim_matches(['"', '\'']);
    let rest = value.strip_prefix("whsec_").unwrap_or(value);
    let lower = rest.to_ascii_lowercase();
    let is_reference = REFERENCES.iter().any(|prefix| lower.starts_with(prefix))
        || (lower.starts_with("projects/") && lower.contains("/secrets/"));
    if is_reference {
        Some("a reference to a secret that is stored elsewhere")
    } else if value == "None" || is_sample(&lower) {
        Some("sample text")
    } else if has_template(value) || is_template(rest) {
        Some(TEMPLATE)
    } else {
        is_path(value).then_some("a file path")
    }
}

/// What seems to have been pasted together with a secret.
pub fn pasting_mistake(value: &str) -> Option<String> {
    let is_quoted =
        |quote: &char| value.len() > 2 && value.starts_with(*quote) && value.ends_with(*quote);
    // The padding of base64 and base32 has nothing after it.
    let has_name = value
        .trim_end_matches('=')
        .split_once('=')
        .is_some_and(|(name, _)| {
            let name = name.trim_start_matches("export ");
            name.len() >= 3
                && name
                    .bytes()
                    .all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'))
        });
    let is_invisible = |c: &char| {
        super::tree::is_invisible(*c)
            || matches!(c, '\u{200c}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
    };
    let what = if let Some(c) = value.chars().find(is_invisible) {
        &format!("an invisible character (U+{:04X})", u32::from(c))
    } else if has_name {
        "a variable's name and ="
    } else if ['"', '\''].iter().any(is_quoted) || value.starts_with(['“', '‘']) {
        "a pair of quotes"
    } else if value.contains(" #") || value.contains("\t#") {
        "a comment after #"
    } else {
        return None;
    };
    Some(format!("has {what}, which is used as part of the secret"))
}

/// What the value of a header looks like, if it is a placeholder, and whether it stands for a secret.
pub(super) fn in_header(name: &str, value: &str) -> Option<(&'static str, bool)> {
    let name = name.to_ascii_lowercase().replace(['-', '_'], "");
    let is_credential = ["authorization", "apikey", "token", "secret", "password"]
        .iter()
        .any(|word| name.ends_with(word));
    if is_credential {
        let after_scheme = value.split_once(' ').map(|(_, rest)| rest);
        return Some((in_secret(value).or_else(|| in_secret(after_scheme?))?, true));
    }
    let is_whole = is_variable(value) || INSIDE.iter().any(|(open, _)| value.starts_with(open));
    (has_template(value) || is_variable(value)).then_some((TEMPLATE, is_whole))
}

fn has_template(value: &str) -> bool {
    INSIDE.iter().any(|(open, close)| {
        value.match_indices(open).any(|(at, _)| {
            let Some((inner, after)) = value[at + open.len()..].split_once(close) else {
                return false;
            };
            // In the middle of a generated password, the delimiters alone can occur by chance.
            let is_whole = at == 0 && after.is_empty();
            !inner.is_empty() && (is_whole || inner.contains(' ') || is_name(inner))
        })
    })
}

fn is_template(value: &str) -> bool {
    let is_enclosed = |(open, close): &(&str, &str)| {
        let inner = value
            .strip_prefix(open)
            .and_then(|rest| rest.strip_suffix(close));
        inner.is_some_and(|inner| is_name(inner) || (inner.contains(' ') && !inner.contains('"')))
    };
    let in_directory = value
        .split_once('/')
        .is_some_and(|(first, _)| first == "%d" || is_variable(first));
    is_variable(value) || in_directory || AROUND.iter().any(is_enclosed)
}

/// `$NAME`, or `$env:NAME` as in PowerShell.
fn is_variable(value: &str) -> bool {
    let name = value.strip_prefix("$env:").or(value.strip_prefix('$'));
    name.is_some_and(is_name)
}

/// Whether the text reads as the name of a variable. Random text mixes digits with both letter cases.
fn is_name(text: &str) -> bool {
    let has = |test: fn(&u8) -> bool| text.as_bytes().iter().any(test);
    let is_mixed = has(u8::is_ascii_lowercase) && has(u8::is_ascii_digit);
    text.len() >= 3
        && text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_.:/-".contains(c))
        && (!is_mixed || (text.contains(['_', '.']) && !has(u8::is_ascii_uppercase)))
}

fn is_sample(lower: &str) -> bool {
    let letters = lower.replace(['_', '-', ' '], "");
    let is_masked = letters.len() >= 3 && letters.chars().all(|c| "x*.…•".contains(c));
    is_masked
        || SAMPLES.contains(&letters.as_str())
        || ["your_", "your-", "your "]
            .iter()
            .any(|start| lower.starts_with(start))
}

/// A base64 secret can start with `/`, but it has capital letters and none of `_`, `-` and `.`.
fn is_path(value: &str) -> bool {
    let is_path_char = |c: char| c.is_ascii_alphanumeric() || "/_-.~".contains(c);
    let is_rooted = ["/", "./", "../", "~/"]
        .iter()
        .any(|root| value.starts_with(root));
    let is_known = |directory| DIRECTORIES.contains(&directory);
    let is_not_base64 = !value.contains(|c: char| c.is_ascii_uppercase())
        || (is_rooted
            && (value.contains(['_', '-', '.']) || value.split('/').nth(1).is_some_and(is_known)));
    value.contains('/') && value.chars().all(is_path_char) && is_not_base64
}
