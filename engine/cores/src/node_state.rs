//! The state that all cores and threads of one node share.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock};

use ankusa_config::Config;
use ankusa_limits::budget::Headroom;
use ankusa_net::client::CallError;
use ankusa_ring::lock;
use ankusa_routing::order::NodeOrder;
use ankusa_runtime::RecentHooks;
use ankusa_runtime::executor::Backend;
use ankusa_runtime::gaps::Gaps;
use ankusa_runtime::names::SourceId;
use ankusa_runtime::system::System;
use ankusa_wal::HookId;
use ankusa_wal::host::LocalFuture;
use bytes::Bytes;

use super::retention::RetentionHold;
use super::share::NodeLimits;

pub struct NodeState {
    pub system: System,
    pub backend: Backend,
    /// How the cores hash several bodies at once, if that is faster on this CPU.
    pub hashing: Option<ankusa_sha256::Method>,
    pub limits: NodeLimits,
    /// Set when the number of shards is known. `None` with only one.
    pub(super) order: OnceLock<Option<Arc<NodeOrder>>>,
    pub retention: Arc<RetentionHold>,
    pub erased: Arc<ErasedIds>,
    pub gaps: Arc<Gaps>,
    /// A checksum of the URL of each recent hook with a dedupe key.
    pub recent_urls: Arc<RecentHooks>,
    /// Each erasure that has not yet requested the removal of its bytes holds a clone.
    pub running_erasures: Arc<()>,
    /// What last delayed the removal of erased bytes.
    pub erasure_delay: Mutex<Option<String>>,
    /// Counts the erasures that have written to the archive. What was read before one must be read again.
    pub archive_erasures: AtomicU64,
    /// The serving cores that have not finished their deliveries for a shutdown.
    pub busy_cores: AtomicU64,
    /// Whether this process has found its data directory empty.
    pub was_empty: bool,
    /// The tenant and name of each source with an ordered sink that has recently accepted a hook.
    pub recent_sources: Mutex<std::collections::BTreeSet<SourceId>>,
    /// Replaces the sockets in a simulation.
    pub network: Option<Box<dyn Network>>,
    /// The handles of the services in higher layers, by type. They are added before a core starts.
    pub services: http::Extensions,
}

impl NodeState {
    pub fn new(system: System, config: &Config, shards: usize) -> NodeState {
        NodeState {
            system,
            backend: Backend::default(),
            hashing: None,
            limits: NodeLimits::new(config, shards),
            order: OnceLock::new(),
            retention: RetentionHold::new(config.backup.enabled && config.has_wal()).into(),
            erased: Arc::default(),
            gaps: Arc::default(),
            recent_urls: Arc::default(),
            running_erasures: Arc::default(),
            erasure_delay: Mutex::default(),
            archive_erasures: AtomicU64::new(0),
            busy_cores: AtomicU64::new(0),
            was_empty: false,
            recent_sources: Mutex::default(),
            network: None,
            services: http::Extensions::new(),
        }
    }

    pub fn order(&self) -> Option<&Arc<NodeOrder>> {
        self.order.get()?.as_ref()
    }

    pub fn headroom(&self) -> &Arc<Headroom> {
        &self.limits.budgets.headroom
    }
}

/// The outgoing connections of a simulated node.
pub trait Network: Send + Sync {
    /// Sends a request to the admin port of another node.
    fn call(
        &self,
        request: http::Request<Bytes>,
    ) -> LocalFuture<Result<http::Response<Bytes>, CallError>>;
}

/// The ids of the erased hooks that a node knows of. Locked only briefly, so a core may use it.
#[derive(Default)]
pub struct ErasedIds(Mutex<Arc<[HookId]>>);

impl ErasedIds {
    /// Sorted.
    pub fn all(&self) -> Arc<[HookId]> {
        Arc::clone(&lock(&self.0))
    }

    /// Also true for an element of an erased request.
    pub fn contains(&self, id: HookId) -> bool {
        ankusa_runtime::element_id::covers(&lock(&self.0), id)
    }

    /// Sorts outside the lock, and starts again if another thread has added IDs meanwhile.
    pub fn extend(&self, ids: &[HookId]) {
        let mut old = self.all();
        while ids.iter().any(|id| old.binary_search(id).is_err()) {
            let mut all = [&old[..], ids].concat();
            all.sort();
            all.dedup();
            let all = all.into();
            let mut current = lock(&self.0);
            if Arc::ptr_eq(&current, &old) {
                *current = all;
            }
            old = Arc::clone(&current);
        }
    }
}
