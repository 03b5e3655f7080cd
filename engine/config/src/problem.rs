//! Configuration errors with their locations and messages.
//!
//! A message never contains the value of a secret key. A value that came from a `${…}` is shown as that
//! `${…}`.

use std::fmt;
use std::path::PathBuf;

use ankusa_runtime::text::counted;

/// A position in the file. Lines and columns count from one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct At {
    /// The line.
    pub line: usize,
    /// The column, in characters.
    pub column: usize,
}

/// The origin of a value or an error.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// In the file.
    File(At),
    /// In this environment variable.
    Env(String),
    /// A default value, which has no location.
    Default,
    /// The default that follows from another setting, which this text names.
    Implied(String),
}

impl Place {
    pub(super) fn of_provider(provider: &str) -> Place {
        Place::Implied(format!("provider {provider}"))
    }

    /// Whether the operator has chosen the value.
    pub(super) fn is_set(&self) -> bool {
        matches!(self, Place::File(_) | Place::Env(_))
    }
}

/// The kind of a configuration error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The text is not YAML.
    #[error("{0}")]
    Syntax(String),
    /// The key appears twice in one map.
    #[error("duplicate key; first defined on line {first_line}")]
    DuplicateKey {
        /// The line of the first occurrence.
        first_line: usize,
    },
    /// No such key.
    #[error("unknown key{0}")]
    UnknownKey(String),
    /// The key is not valid for this `type`.
    #[error("does not apply to type {kind}, which takes {takes}")]
    NotForType {
        /// The value of `type`.
        kind: String,
        /// The keys that are valid for that type.
        takes: String,
    },
    /// A required key is missing.
    #[error("is required{0}")]
    Missing(String),
    /// The key has no value.
    #[error("has no value; remove the line, or give it {0}")]
    NoValue(String),
    /// The value has the wrong YAML type, such as a list instead of a string.
    #[error("must be {want}, not {got}")]
    WrongType {
        /// The expected type.
        want: String,
        /// The actual type.
        got: &'static str,
    },
    /// The value is not valid for the key, such as a malformed number or name, or an unknown word.
    #[error("{got} is not {want}")]
    NotValid {
        /// The value, or the `${…}` that it came from.
        got: String,
        /// A description of valid values.
        want: String,
    },
    /// A number out of range.
    #[error("{got} is out of range; allowed: {allowed}")]
    OutOfRange {
        /// The value, or the `${…}` that it came from.
        got: String,
        /// The range, with its unit.
        allowed: String,
    },
    /// Too many or too few entries.
    #[error("has {got} entries; allowed: {allowed}")]
    Length {
        /// The actual number of entries.
        got: usize,
        /// The allowed number of entries.
        allowed: String,
    },
    /// An unusable secret. The message never contains its value.
    #[error("{0}")]
    Secret(&'static str),
    /// A `${…}` that cannot be expanded.
    #[error("{0}")]
    Expansion(String),
    /// A violated rule, usually between several keys.
    #[error("{0}")]
    Rule(String),
}

/// A configuration error with its key and location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The key's path, such as `sources.payments.sinks[0].url`; empty for the file as a whole.
    pub path: String,
    /// The location of the error.
    pub place: Place,
    /// What is wrong.
    pub fault: Fault,
}

/// All errors of a configuration, in file order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// The configuration file, if any.
    pub file: Option<PathBuf>,
    /// The errors. There is at least one.
    pub problems: Vec<Problem>,
}

impl ConfigError {
    /// One line for each problem: place, key path, fault.
    pub fn lines(&self) -> Vec<String> {
        self.problems
            .iter()
            .map(|p| {
                line(
                    self.file.as_deref(),
                    &p.place,
                    &p.path,
                    &p.fault.to_string(),
                )
            })
            .collect()
    }
}

/// Place, key path and text in one line.
pub(super) fn line(
    file: Option<&std::path::Path>,
    place: &Place,
    path: &str,
    text: &str,
) -> String {
    let file = file.map_or("try-out".to_string(), |f| f.display().to_string());
    let place = match place {
        Place::File(At { line: 0, .. }) | Place::Default | Place::Implied(_) => file,
        Place::File(at) => format!("{file}:{}:{}", at.line, at.column),
        Place::Env(name) => name.clone(),
    };
    if path.is_empty() {
        format!("{place}: {text}")
    } else {
        format!("{place}: {path}: {text}")
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in self.lines() {
            writeln!(f, "{line}")?;
        }
        let problems = counted(self.problems.len() as u64, "problem");
        write!(f, "{problems} in the configuration")
    }
}

impl std::error::Error for ConfigError {}

/// The place as print-config and the admin API name it.
impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::File(at) => write!(f, "line {}", at.line),
            Place::Env(name) => f.write_str(name),
            Place::Default => f.write_str("default"),
            Place::Implied(cause) => write!(f, "default of {cause}"),
        }
    }
}
