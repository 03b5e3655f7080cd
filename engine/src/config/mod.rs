//! The configuration: one YAML file with environment overrides, validated as a whole.
//!
//! Owns the keys with their defaults and ranges, the conversion from text to [`Config`], and the
//! rules derived from it: CPU placement, file descriptor budgets and egress. Loading blocks, so it
//! never runs on a reactor core.
//!
//! May import: `syntax` and the modules below it.

mod areas;
pub(crate) mod certificate;
pub(crate) mod client;
mod commands;
pub(crate) mod compat;
pub(crate) mod connection;
pub(crate) mod counts;
pub mod cpus;
pub mod descriptors;
pub(crate) mod edit;
mod effective;
pub(crate) mod egress;
pub(crate) mod env_edits;
pub(crate) mod env_file;
mod expand;
mod expiry;
mod expressions;
pub(crate) mod files;
pub(crate) mod fit;
pub(crate) mod inline;
mod key;
mod load;
pub(crate) mod managed;
pub(crate) mod memory;
mod no_wal;
pub(crate) mod notes;
pub(crate) mod placeholder;
pub(crate) mod preview;
pub(crate) mod previous_keys;
pub(crate) mod print;
mod problem;
pub(crate) mod providers;
mod quantity;
pub(crate) mod resolved;
mod rules;
pub(crate) mod runtime;
mod scalars;
mod schema;
mod secret;
pub(crate) mod sink_types;
pub(crate) mod snapshot;
mod suggest;
mod table;
#[cfg(test)]
mod tests;
mod text;
mod tree;
mod unsafe_settings;
mod values;
mod walk;
mod warnings;
mod written;

pub use areas::*;
pub(crate) use commands::{full_name, name_options, shell_word};
pub use compat::Compat;
pub use effective::{Diff, Entry};
pub use expand::Env;
pub(crate) use expressions::redact_expressions;
pub use load::{DEFAULT_FILE, FILE_VARIABLE, file_of, load, load_bytes, load_parts};
pub use managed::ManagedSources;
pub(crate) use preview::load_for_preview;
pub use problem::{At, ConfigError, Fault, Place, Problem};
pub(crate) use providers::presets;
pub(crate) use quantity::parse_duration_ms;
pub use schema::{json_schema, reference};
pub use secret::{REDACTED, Secret};
pub use text::is_name;
pub(crate) use text::{is_broker, is_header, is_topic, parse_url, parse_whsec};

/// Where a configuration came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// No file: the built-in try-out, on loopback only.
    Tryout,
    /// This file.
    File(std::path::PathBuf),
}

/// The whole validated configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// Where it came from.
    pub origin: Origin,
    /// `node.*`.
    pub node: NodeConfig,
    /// `log.*`.
    pub log: LogConfig,
    /// `http.*`.
    pub http: HttpConfig,
    /// `admin.*`.
    pub admin: AdminConfig,
    /// `wal.*`.
    pub wal: WalConfig,
    /// `queue.*`.
    pub queue: QueueConfig,
    /// `quarantine.*`.
    pub quarantine: QuarantineConfig,
    /// `rate_limits.*`.
    pub rate_limits: std::sync::Arc<rate_limits::RateLimitsConfig>,
    /// `dispatch.*`.
    pub dispatch: DispatchConfig,
    /// `dedupe.*` and `fleet.*`.
    pub dedupe: DedupeConfig,
    /// `intake.*`; only under `wal.type: dual`.
    pub intake: Option<IntakeConfig>,
    /// `backup.*`.
    pub backup: BackupConfig,
    /// `archive.*`.
    pub archive: ArchiveConfig,
    /// `egress.*`.
    pub egress: EgressConfig,
    /// The other keys of `egress`.
    pub outbound: delivery::OutboundConfig,
    /// `history.*`.
    pub(crate) history: HistoryConfig,
    /// `pull.*`, as it is set.
    pub(crate) pull: Option<sink_types::pull::PullPort>,
    /// `secrets.*`.
    pub(crate) secrets: secrets::SecretsConfig,
    /// What the nodes of a fleet share.
    pub(crate) sharing: sharing::Sharing,
    /// From the `OTEL_*` variables.
    pub(crate) traces: Option<std::sync::Arc<traces::TracesConfig>>,
    /// `sources.*`, in the order of the file; names are unique.
    pub sources: Vec<SourceConfig>,
    /// `source_store.*`, and the sources managed over the admin API.
    pub managed: ManagedSources,
    /// `lifecycle.*`.
    pub lifecycle: LifecycleConfig,
    /// `compat`.
    pub compat: Compat,
    /// The effective value of every key, with secrets redacted.
    pub effective: Vec<Entry>,
    /// What is not the value of a key.
    pub(crate) runtime: runtime::Runtime,
}

impl Config {
    /// The configuration without a file or variables. It listens on loopback, stores data in `./data`, and
    /// has an unverified source `demo` that delivers to `./delivered.ndjson`.
    pub fn tryout() -> Config {
        match load(None, &Env::default()) {
            Ok(loaded) => loaded.config,
            // The configuration is built in, and a test checks that it loads.
            Err(error) => unreachable!("{error}"),
        }
    }

    /// The changed keys, divided into those that a reload applies and those that need a restart.
    pub fn diff(old: &Config, new: &Config) -> Diff {
        effective::diff(&old.effective, &new.effective)
    }
}

/// Parses a configuration for the tests of other modules. Panics if it is invalid.
#[cfg(test)]
pub(crate) fn for_test(yaml: &str) -> Config {
    let origin = Origin::File("test".into());
    match load::build(yaml.as_bytes(), origin, &Env::default()) {
        Ok(loaded) => loaded.config,
        Err(error) => panic!("{error}"),
    }
}

/// A setting that is valid but probably a mistake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// The key's path, or empty if the warning is not about a key.
    pub path: String,
    /// Where the setting is defined.
    pub place: Place,
    /// The warning message.
    pub text: String,
}

/// A valid configuration with its warnings.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The configuration.
    pub config: Config,
    /// The warnings about it.
    pub warnings: Vec<Warning>,
    /// Advice that `check-config --strict` accepts.
    pub(crate) notes: Vec<Warning>,
}

impl Loaded {
    /// One line for each warning: place, key path, text.
    pub fn warning_lines(&self) -> Vec<String> {
        self.lines(&self.warnings)
    }

    fn lines(&self, warnings: &[Warning]) -> Vec<String> {
        let file = match &self.config.origin {
            Origin::Tryout => None,
            Origin::File(file) => Some(file.as_path()),
        };
        warnings
            .iter()
            .map(|w| problem::line(file, &w.place, &w.path, &w.text))
            .collect()
    }
}
