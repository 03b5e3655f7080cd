//! What a configuration holds besides the values of its keys: what the node has found on its host, and has derived.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone, Debug, Default)]
pub struct Runtime {
    pub env_file: Option<super::env_edits::EnvFile>,
    /// By the key of the store.
    pub(super) credentials: BTreeMap<&'static str, super::resolved::Credentials>,
    /// The stores that have not accepted their new credentials yet.
    pub stores_on_trial: Vec<&'static str>,
    /// The access key, its secret and the session token in the environment.
    pub aws_keys: Option<[super::Secret; 3]>,
    /// Each with the key or variable of its credential.
    pub(super) expiries: BTreeSet<(jiff::Timestamp, String)>,
    /// By the name of each source of the file.
    pub(super) counts: BTreeMap<String, Arc<super::counts::SourceCounts>>,
    pub(super) client: super::client::Client,
    pub(super) fit: super::fit::Fit,
    pub(super) sources: super::resolved::LazySources,
    pub(super) snapshot: Arc<super::snapshot::Snapshot>,
    pub(super) unsafe_settings: Vec<super::unsafe_settings::UnsafeSetting>,
    /// Set by a reload.
    pub pending_restart: PendingRestart,
}

/// What the file said at the last reload that is not in effect until a restart.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PendingRestart {
    pub keys: Vec<String>,
    /// The settings with which a replacement host would miss hooks of the running node.
    pub unsafe_keys: Vec<String>,
}
