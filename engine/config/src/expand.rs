//! Expands `${VAR}`, `${VAR:-default}` and `${file:/abs}` in scalars. `$${` is a literal `${`.
//!
//! A load works with its own copy of the environment. Files are limited to 64 KiB. Trailing line breaks of a
//! variable or file are removed. Expansion is not recursive. This reads files, so it runs only at startup, on
//! a reload and offline.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Read;
use std::path::Path;

/// The size limit of a file in `${file:…}`.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// The size limit of one value after expansion.
const VALUE_BYTES_MAX: usize = 1 << 20;
/// How much of a value a message shows.
const SHOWN_CHARS: usize = 60;

/// The environment variables of a load.
#[derive(Clone, Default)]
pub struct Env {
    pub(super) vars: BTreeMap<String, OsString>,
    /// In a reload, the variables after the edits of the environment file.
    pub(super) edited: Option<Box<Env>>,
    pub(super) reads: Option<super::env_edits::Reads>,
    /// Whether `${…}` is ordinary text.
    is_literal: bool,
    /// Whether a build without Kafka accepts its settings. Only tests set this.
    pub(super) assumes_kafka: bool,
    /// From the options of a command.
    pub client: super::client::Client,
}

impl Env {
    /// The environment of this process.
    pub fn process() -> Env {
        let vars = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value)))
            .collect();
        Env {
            vars,
            ..Env::default()
        }
    }

    /// An environment in which nothing is expanded, for values from the admin API.
    pub(super) fn literal() -> Env {
        Env {
            is_literal: true,
            ..Env::default()
        }
    }

    pub(super) fn is_literal(&self) -> bool {
        self.is_literal
    }

    /// Exactly these.
    pub fn of(vars: &[(&str, &str)]) -> Env {
        Env {
            vars: vars
                .iter()
                .map(|(name, value)| (name.to_string(), value.into()))
                .collect(),
            ..Env::default()
        }
    }

    /// The value of a variable without trailing line breaks, which are common in values taken from files,
    /// such as Kubernetes secrets. `None` if it is unset, and an error if it is not UTF-8.
    pub(super) fn get(&self, name: &str) -> Option<Result<&str, ExpandError>> {
        if let Some(reads) = &self.reads {
            ankusa_ring::lock(reads).insert(name.into());
        }
        let value = self.vars.get(name)?;
        Some(
            value
                .to_str()
                .map(trimmed)
                .ok_or_else(|| ExpandError::VariableNotUtf8(name.into())),
        )
    }

    /// The names, sorted.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.vars.keys().map(String::as_str)
    }
}

/// Why a scalar cannot be expanded. No message reveals an expanded value.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExpandError {
    #[error("${{ has no closing }}; write $${{ for the literal characters")]
    Unclosed,
    #[error("{0} is not one of ${{VAR}}, ${{VAR:-default}}, ${{file:/absolute/path}}")]
    Malformed(String),
    #[error("is larger than 1 MiB after its ${{…}} references are expanded")]
    ValueTooLarge,
    #[error("the values up to here are larger than {mib} MiB after expansion")]
    TotalTooLarge { mib: usize },
    #[error("the environment variable {0} is not set")]
    Unset(String),
    #[error("the new variable {0} needs a restart, because a reload rereads only secrets")]
    NeedsRestart(String),
    #[error("the environment variable {0} is not UTF-8")]
    VariableNotUtf8(String),
    #[error("the path of ${{file:{0}}} must be absolute")]
    RelativePath(String),
    #[error("cannot read {}: {}", .0, super::files::explain(.1))]
    Unreadable(String, std::io::Error),
    #[error("cannot read {0}: it has more than {FILE_BYTES_MAX} bytes")]
    FileTooLarge(String),
    #[error(
        "cannot read {0}: it is not UTF-8; save it as UTF-8 text, and a binary key as hex or base64"
    )]
    FileNotUtf8(String),
}

impl From<ExpandError> for super::Fault {
    fn from(error: ExpandError) -> Self {
        super::Fault::Expansion(error.to_string())
    }
}

/// A scalar after expansion.
#[derive(Clone, Debug)]
pub(super) struct Given {
    /// The value.
    pub text: String,
    /// The start of the text in the file, if it has a `${…}`.
    pub raw: Option<String>,
    /// The kinds of `${NAME:-default}` defaults that were used.
    pub defaults: Defaults,
}

/// The kinds of defaults that an expansion used.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Defaults {
    /// An empty default or an empty file was used, so the value is optional.
    pub empty: bool,
    /// A non-empty default was used, which anyone who reads the file can see.
    pub written: bool,
}

impl Given {
    /// A value that was not expanded.
    pub(crate) fn plain(text: &str) -> Given {
        Given {
            text: text.to_string(),
            raw: None,
            defaults: Defaults::default(),
        }
    }

    /// The `${…}` in the file, unless text beside it or its default could be part of a secret.
    pub(crate) fn reference(&self) -> Option<String> {
        let name = self.raw.as_ref()?.strip_prefix("${")?.strip_suffix('}')?;
        (!name.contains(":-") && !name.contains('}'))
            .then(|| format!("${{{}}}", name.escape_debug()))
    }

    /// Formats the value for an error message, shortened and on one line. Never reveals an expanded value.
    pub(crate) fn show(&self) -> String {
        match &self.raw {
            Some(raw) => format!("the value of {}", quoted(raw)),
            None if self.text.parse::<u64>().is_ok() => self.text.clone(),
            None => quoted(&self.text),
        }
    }
}

fn quoted(text: &str) -> String {
    let mut short: String = text.chars().take(SHOWN_CHARS).collect();
    if short.len() < text.len() {
        short.push('…');
    }
    format!("{short:?}")
}

/// Expands a scalar.
pub(super) fn expand(text: &str, env: &Env) -> Result<Given, ExpandError> {
    if env.is_literal || !text.contains("${") {
        return Ok(Given::plain(text));
    }
    let mut out = String::new();
    let mut rest = text;
    let mut expanded = false;
    let mut defaults = Defaults::default();
    while let Some(i) = rest.find("${") {
        if rest[..i].ends_with('$') {
            out.push_str(&rest[..i - 1]);
            out.push_str("${");
            rest = &rest[i + 2..];
            continue;
        }
        out.push_str(&rest[..i]);
        let Some(end) = rest[i..].find('}') else {
            return Err(ExpandError::Unclosed);
        };
        out.push_str(&value(&rest[i + 2..i + end], env, &mut defaults)?);
        if out.len() > VALUE_BYTES_MAX {
            return Err(ExpandError::ValueTooLarge);
        }
        expanded = true;
        rest = &rest[i + end + 1..];
    }
    out.push_str(rest);
    Ok(Given {
        text: out,
        raw: expanded.then(|| text.chars().take(SHOWN_CHARS + 1).collect()),
        defaults,
    })
}

fn value(inner: &str, env: &Env, defaults: &mut Defaults) -> Result<String, ExpandError> {
    if let Some(path) = inner.strip_prefix("file:") {
        let text = file(path)?;
        defaults.empty |= text.trim().is_empty();
        return Ok(text);
    }
    let (name, default) = match inner.split_once(":-") {
        Some((name, default)) => (name, Some(default)),
        None => (inner, None),
    };
    let valid = !name.is_empty()
        && !name.starts_with(|c: char| c.is_ascii_digit())
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    if !valid {
        return Err(ExpandError::Malformed(quoted(&format!("${{{inner}}}"))));
    }
    match (env.get(name).transpose()?, default) {
        (Some(""), Some(default)) | (None, Some(default)) => {
            defaults.empty |= default.is_empty();
            defaults.written |= !default.is_empty();
            Ok(default.to_string())
        }
        (Some(value), _) => Ok(value.to_string()),
        (None, None) if env.for_secrets().get(name).is_some() => {
            Err(ExpandError::NeedsRestart(name.into()))
        }
        (None, None) => Err(ExpandError::Unset(name.into())),
    }
}

pub(super) fn file(path: &str) -> Result<String, ExpandError> {
    if !Path::new(path).is_absolute() {
        return Err(ExpandError::RelativePath(path.into()));
    }
    let unreadable = |error| ExpandError::Unreadable(path.into(), error);
    let opened = std::fs::File::open(path).map_err(unreadable)?;
    let mut bytes = Vec::new();
    opened
        .take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)
        .map_err(unreadable)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(ExpandError::FileTooLarge(path.into()));
    }
    let text = String::from_utf8(bytes).map_err(|_| ExpandError::FileNotUtf8(path.into()))?;
    Ok(trimmed(&text).to_string())
}

/// Drops what editors add around a value: a byte order mark and trailing line breaks.
fn trimmed(text: &str) -> &str {
    text.trim_start_matches('\u{feff}')
        .trim_end_matches(['\n', '\r'])
}
