//! Opens the node's intake log under `wal.type: dual` and holds its status.
//!
//! This module owns the adapter and the readiness `Status`. The state that the commit path needs
//! is in [`NodeLog`]. Publishing and the result of each hook belong to `ankusa_commit::dual`, and
//! replay belongs to `ankusa_host_loss::recovery`.
//!
//! [`Intake::open`] runs on the main thread before the cores are pinned. Core 0 updates the status.

pub mod access;
mod adapter;
pub(crate) mod bucket;
mod lazy_publisher;
mod memory;
mod metrics;
pub(crate) mod status;
mod topic;

pub use adapter::{Adapter, SimulatedLog};
pub use bucket::{BucketLog, Pass, ROOT, VERSIONING_ADVICE};
pub use lazy_publisher::LazyPublisher;
pub use metrics::LogMetrics;
pub(crate) use status::Status;
pub use status::{Obstacle, Phase};
pub use topic::{Topic, with_command_config};

use std::sync::Arc;

use ankusa_commit::dual::{BreakerState, DualSettings, NodeLog};
use ankusa_config::Config;
use ankusa_intake::Readiness;
use ankusa_runtime::states::LogState;

/// The node's intake log.
pub struct Intake {
    /// The client of the configured log type.
    pub adapter: Adapter,
    /// The state that the commit path shares between cores.
    pub log: Arc<NodeLog>,
    /// The startup phase and the reasons for unreadiness.
    pub status: Status,
    /// `intake.node_id`.
    pub node: String,
    /// The configured topic or stream.
    pub topic: Topic,
    /// `intake.verify_topic`: whether the topic's settings are checked.
    pub is_verifying: bool,
}

impl Intake {
    /// Opens the configured intake log. Returns `None` if none is configured.
    ///
    /// # Errors
    /// A message for the operator if the adapter cannot be opened.
    pub fn open(config: &Config, cores: usize) -> Result<Option<Arc<Intake>>, String> {
        let (Some(intake), Some(settings)) = (&config.intake, dual_settings(config)) else {
            return Ok(None);
        };
        Ok(Some(Arc::new(Intake {
            adapter: Adapter::open(config, intake)?,
            log: NodeLog::new(settings, cores),
            status: Status::default(),
            node: intake.node_id.clone(),
            topic: Topic::of(config, intake),
            is_verifying: intake.verify_topic,
        })))
    }

    /// The state that `/ready` reports: `up`, `recovering` or `down`.
    pub fn word(&self) -> &'static str {
        self.state().word()
    }

    /// Whether the log is up, recovering or down. [`Intake::reason`] explains a state other than up.
    pub fn state(&self) -> LogState {
        self.status.state(&self.log)
    }

    /// Whether hooks are accepted. This can be true while the node is unready, because a wrong topic setting stops
    /// hooks only if it could lose records.
    pub fn accepts_hooks(&self) -> bool {
        self.status.phase() == Phase::Serving
            && self.log.breaker() == BreakerState::Closed
            && !self.log.is_backlogged()
            && !self.log.is_unsafe()
            && !self.log.overlap.is_superseded()
    }

    /// Why the log keeps the node unready, or `None` if it does not.
    pub fn reason(&self) -> Option<String> {
        let reason = self.status.reason(&self.log, self.adapter.log().ready())?;
        let reason = with_command_config(&reason, self.topic.is_secure);
        let bucket = self
            .adapter
            .bucket()
            .filter(|_| self.status.phase() == Phase::Serving);
        Some(bucket.and_then(|log| log.error()).unwrap_or(reason))
    }

    /// Describes a state of the log's client for a message.
    pub fn readiness_text(&self, readiness: Readiness) -> String {
        match (readiness, self.adapter.bucket()) {
            (Readiness::Unreachable, Some(_)) => "backup.store is unavailable".into(),
            _ => readiness.to_string(),
        }
    }
}

/// Takes the settings of the dual commit from a configuration. Returns `None` if it has no intake log.
pub fn dual_settings(config: &Config) -> Option<DualSettings> {
    let intake = config.intake.as_ref()?;
    Some(DualSettings {
        publish_timeout_us: intake.publish_timeout_ms * 1000,
        reconcile_deadline_us: intake.reconcile_deadline_ms * 1000,
        breaker_failures: u16::try_from(intake.breaker_failures).unwrap_or(u16::MAX),
        probe_us: intake.probe_ms * 1000,
        offset_flush_us: intake.offset_flush_ms * 1000,
        pending_max_records: intake.pending_max_records,
        pending_max_bytes: intake.pending_max_bytes,
        max_record_bytes: usize::try_from(intake.max_record_bytes).unwrap_or(usize::MAX),
        group_bytes_max: config.wal.group_max_bytes as usize,
    })
}
