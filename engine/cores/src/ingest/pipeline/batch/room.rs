//! Tells whether a node with a WAL has room for all elements of a large batch.
//!
//! A *batch* is a request that `split` divides into *elements*, each of which becomes a hook. The caller stores a large
//! batch whole, as one hook, if its elements would use up the disk space, the memory or the limit on *live* hooks,
//! those that the store still holds. The checks reserve nothing. That is safe because the node splits only one large
//! batch at a time. That batch is said to have the *turn*.
//!
//! All cores share one [`Shared`], and each has its own [`Room`].

use std::sync::{Arc, Mutex};

use ankusa_commit::dual::{BreakerState, NodeLog};
use ankusa_config::Config;
use ankusa_limits::budget::{Amount, Budget, Budgets, Headroom, PAUSE_PERCENT, Resource};
use ankusa_routing::{Piece, SplitError};

use super::pace::{Estimate, WindowLimits};

/// What all cores of a node share for their batches.
pub struct Shared {
    /// The turn, as a budget that has room for one large batch.
    pub(super) turn: Arc<Budget>,
    /// The bodies of the large batches that wait or are being split. They also count against the HTTP server's limit
    /// on body memory, `queue.max_bytes`, so they get only half of that, and leave the rest to other requests.
    pub(super) bodies: Arc<Budget>,
    live_hooks: Arc<Budget>,
    /// The node's measurements of its free disk space and memory.
    headroom: Arc<Headroom>,
    stored_body_bytes_max: u64,
    logged_body_bytes_max: u64,
    /// How many elements of a large batch may be submitted together.
    pub(super) windows: WindowLimits,
    /// Predicts how long a large batch takes, and learns from those that were late.
    pub(super) estimate: Mutex<Estimate>,
}

impl Shared {
    pub fn new(config: &Config, budgets: &Budgets) -> Arc<Shared> {
        let budget = |limit| Arc::new(Budget::new(limit, 0));
        Arc::new(Shared {
            turn: budget(Amount::new(1, u64::MAX)),
            bodies: budget(Amount::new(u64::MAX, config.queue.max_bytes / 2)),
            live_hooks: budgets.get(Resource::LiveHooks),
            headroom: Arc::clone(&budgets.headroom),
            stored_body_bytes_max: config.stored_body_bytes_max(),
            logged_body_bytes_max: config.logged_body_bytes_max(),
            windows: WindowLimits::of(config),
            estimate: Mutex::default(),
        })
    }
}

/// Whether `size` fits within the limit of `budget`. `Lease::take` is not enough, because it lets the only user of a
/// budget exceed the limit.
pub(super) fn fits(budget: &Budget, size: Amount) -> bool {
    budget.used().plus(size).minus(budget.limit()) == Amount::default()
}

/// One core's view of the room.
pub struct Room {
    /// The limits and measurements that all cores share.
    pub shared: Arc<Shared>,
    /// The state of the intake log. Set only in `dual` mode.
    pub log: Option<Arc<NodeLog>>,
}

impl Room {
    /// Fails if an element is too large for the WAL or, with `is_logged`, for the intake log. The configuration
    /// ensures room for any body that is accepted, but an element of a gzip body can be larger.
    pub(super) fn check_elements(
        &self,
        pieces: &[Piece],
        is_logged: bool,
    ) -> Result<(), SplitError> {
        let largest = pieces.iter().map(|piece| piece.body.len() as u64).max();
        match largest.unwrap_or_default() {
            bytes if bytes > self.shared.stored_body_bytes_max => Err(SplitError::LargeElement),
            bytes if bytes > self.shared.logged_body_bytes_max && is_logged => {
                Err(SplitError::LargeRecord)
            }
            _ => Ok(()),
        }
    }

    /// Whether an empty store could take the elements.
    pub(super) fn can_ever_hold(&self, size: Amount) -> bool {
        size.count <= self.shared.live_hooks.limit().count
    }

    /// Whether the store can take the elements and still have a reserve for other requests. The live hooks must stay
    /// within `PAUSE_PERCENT` of their limit.
    pub(super) fn has_reserve_beside(&self, size: Amount) -> bool {
        let live_hooks = &self.shared.live_hooks;
        let hooks_max = live_hooks.limit().count / 100 * PAUSE_PERCENT;
        live_hooks.used().count + size.count <= hooks_max && self.shared.headroom.admits(size.bytes)
    }

    pub(super) fn free_memory_bytes(&self) -> usize {
        usize::try_from(self.shared.headroom.memory_bytes()).unwrap_or(usize::MAX)
    }

    /// Whether `on_intake_down: keep` could store every element if the intake log failed now. Such hooks may use half
    /// of the `intake.pending` limits, and a request that is stored whole uses far less of that.
    pub(super) fn can_keep(&self, size: Amount) -> bool {
        self.log.as_ref().is_none_or(|log| {
            let settings = log.settings();
            let pending = log.pending();
            log.breaker() == BreakerState::Closed
                && pending.records + size.count <= settings.pending_max_records / 2
                && pending.bytes + size.bytes <= settings.pending_max_bytes / 2
        })
    }
}
