//! The configuration: one YAML file with environment overrides, validated as a whole.
//!
//! Owns the keys with their defaults and ranges, the conversion from text to [`Config`], and the rules derived from
//! it: CPU placement, file descriptor budgets and egress. Loading blocks, so it never runs on a core.

#![warn(unreachable_pub, clippy::print_stderr)]
#![allow(missing_docs)]

mod areas;
mod certificate;
pub mod client;
mod commands;
pub mod compat;
pub mod connection;
pub mod counts;
pub mod cpus;
pub mod descriptors;
pub mod edit;
mod effective;
pub mod egress;
pub mod env_edits;
pub mod env_file;
mod expand;
mod expiry;
mod expressions;
pub mod files;
pub mod fit;
pub mod inline;
mod key;
mod load;
pub mod managed;
pub mod memory;
mod no_wal;
pub mod notes;
pub mod placeholder;
mod preview;
mod print;
mod problem;
pub mod providers;
mod quantity;
pub mod resolved;
mod rules;
mod runtime;
mod scalars;
mod schema;
mod secret;
pub mod signatures;
pub mod sink_types;
pub mod snapshot;
mod suggest;
mod table;
pub mod testing;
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
pub use certificate::{CertificateError, PemFiles};
pub use compat::Compat;
pub use effective::Diff;
pub(crate) use effective::Entry;
pub use expand::Env;
pub use expressions::redact_expressions;
pub use load::{DEFAULT_FILE, FILE_VARIABLE, file_of, load, load_bytes, load_parts};
pub(crate) use managed::ManagedSources;
pub use preview::load_for_preview;
pub use print::ConfigView;
pub(crate) use problem::At;
pub use problem::{ConfigError, Fault, Place, Problem};
pub use providers::presets;
pub use quantity::parse_duration_ms;
pub use runtime::PendingRestart;
pub use schema::{json_schema, reference};
pub use secret::{REDACTED, Secret};
pub use text::{is_broker, is_header, is_name, is_topic, parse_url, parse_whsec};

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
    pub history: HistoryConfig,
    /// `pull.*`, as it is set.
    pub pull: Option<sink_types::pull::PullPort>,
    /// `secrets.*`.
    pub secrets: secrets::SecretsConfig,
    /// What the nodes of a fleet share.
    pub sharing: sharing::Sharing,
    /// From the `OTEL_*` variables.
    pub traces: Option<std::sync::Arc<traces::TracesConfig>>,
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
    pub runtime: runtime::Runtime,
}

impl Config {
    /// The prefix under which the node writes its backups and its archive.
    pub fn store_prefix(&self) -> String {
        match &self.intake {
            Some(intake) => intake.node_id.clone(),
            None => self.node.name.clone(),
        }
    }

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
        let mut diff = effective::diff(&old.effective, &new.effective);
        old.compare_sync(new, &mut diff);
        diff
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
    pub notes: Vec<Warning>,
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
