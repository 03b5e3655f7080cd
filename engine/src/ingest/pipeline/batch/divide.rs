//! Splits a *large batch*: a request whose `split` gives more than 10,000 elements, or that expands to more than 100
//! times its size. Each element becomes a hook.
//!
//! Such a request can instead be stored whole, as one hook, which takes one commit. Its elements take seconds and much
//! more room, and a sender whose batch is refused halfway would only send it again. Before it commits the first
//! element, the node therefore checks the free memory, the room in the store, the tenant's quota on undelivered hooks
//! and the time, and stores the request whole if any is short. A hook from quarantine has no waiting sender, so only
//! the memory is checked for it.
//!
//! A node splits one large batch at a time, and that batch has the *turn*. Two batches therefore cannot count on the
//! same free room, and the other cores keep serving. A large batch takes no part of `BatchMemory`, the core's budget
//! for decompressing ordinary batches, so none of those waits for it.
//!
//! Runs on the core of the request.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ankusa_net::server::Response;
use ankusa_wal::{Disk, HookId};

use super::Batch;
use super::pace::{Estimate, Pace, WindowLimits};
use crate::commit::dual::{BreakerState, NodeLog};
use crate::config::Config;
use crate::config::split::Split;
use crate::ingest::pipeline::accept::NewHook;
use crate::ingest::pipeline::{Ingest, Outcome};
use crate::platform::budget::headroom::{Headroom, PAUSE_PERCENT};
use crate::platform::budget::{Amount, Budget, Budgets, Lease, Resource};
use crate::platform::system::lock;
use crate::routing::{self, Shortage, SplitError, SplitLimits};

/// How often a waiting batch asks for the turn. Polling needs no message between cores.
const TURN_INTERVAL: Duration = Duration::from_millis(5);

/// What all cores of a node share for their large batches.
pub(crate) struct Shared {
    /// Has room for one batch.
    turn: Arc<Budget>,
    /// The bodies of the batches that wait or are being split. They also count against the HTTP server's limit on body
    /// memory, `queue.max_bytes`, so they get only half of that, and leave the rest to other requests.
    bodies: Arc<Budget>,
    live_hooks: Arc<Budget>,
    /// The node's measurements of its free disk space and memory.
    headroom: Arc<Headroom>,
    /// How many elements may be submitted together.
    windows: WindowLimits,
    /// Predicts how long a batch takes, and learns from batches that were late.
    estimate: Mutex<Estimate>,
}

impl Shared {
    pub(crate) fn new(config: &Config, budgets: &Budgets) -> Arc<Shared> {
        let budget = |limit| Arc::new(Budget::new(limit, 0));
        Arc::new(Shared {
            turn: budget(Amount::new(1, u64::MAX)),
            bodies: budget(Amount::new(u64::MAX, config.queue.max_bytes / 2)),
            live_hooks: budgets.get(Resource::LiveHooks),
            headroom: Arc::clone(&budgets.headroom),
            windows: WindowLimits::of(config),
            estimate: Mutex::default(),
        })
    }

    /// Whether the store can take the elements and still have a reserve for other requests. The live hooks must stay
    /// within `PAUSE_PERCENT` of their limit.
    fn has_room(&self, size: Amount) -> bool {
        let hooks_max = self.live_hooks.limit().count / 100 * PAUSE_PERCENT;
        self.live_hooks.used().count + size.count <= hooks_max && self.headroom.admits(size.bytes)
    }
}

/// Whether `size` fits within the limit of `budget`. [`Lease::take`] is not enough, because it lets the only user of a
/// budget exceed the limit.
fn fits(budget: &Budget, size: Amount) -> bool {
    budget.used().plus(size).minus(budget.limit()) == Amount::default()
}

/// What one core needs to split large batches.
pub(crate) struct LargeBatches {
    pub(crate) shared: Arc<Shared>,
    /// Set in `dual` mode.
    pub(crate) log: Option<Arc<NodeLog>>,
}

impl LargeBatches {
    /// Whether `on_intake_down: keep` could store every element if the intake log failed now. Such hooks may use half
    /// of the `intake.pending` limits, and a request that is stored whole uses far less of that.
    fn can_keep(&self, size: Amount) -> bool {
        self.log.as_ref().is_none_or(|log| {
            let settings = log.settings();
            let pending = log.pending();
            log.breaker() == BreakerState::Closed
                && pending.records + size.count <= settings.pending_max_records / 2
                && pending.bytes + size.bytes <= settings.pending_max_bytes / 2
        })
    }
}

/// A large batch that has passed every check.
struct Admitted {
    batch: Batch,
    _turn: Lease,
    _body: Lease,
}

impl<D: Disk> Ingest<D> {
    /// Commits a request that the ordinary limits could not split because of `error`, as elements or whole.
    pub(super) async fn accept_large(
        &self,
        hook: &mut NewHook,
        rule: &Split,
        error: SplitError,
        is_wanted: &mut dyn FnMut(HookId) -> bool,
    ) -> (Option<Outcome>, Response) {
        let ordinary = self.ordinary_limits(hook);
        let routing = hook.source.routing();
        let limits = ordinary.for_large_batch(routing.is_some_and(|own| own.group_by.is_some()));
        let large = self.services.large_batches.as_ref();
        let Some(large) = large.filter(|_| ordinary.is_stricter_than(limits, &error)) else {
            return self.accept_whole(hook, rule, &error).await;
        };
        let whole_key = match self.claim_whole_key(hook).await {
            Ok(whole_key) => whole_key,
            Err(not_stored) => return self.answer(hook, not_stored),
        };
        let admitted = match self.admit_large(large, hook, rule, limits).await {
            Ok(admitted) => admitted,
            Err(error) => {
                // The hook claims this key itself.
                drop(whole_key);
                // The wait for the turn must not use up the time of the commit.
                hook.started_us = self.host.mono_us();
                return self.accept_whole(hook, rule, &error).await;
            }
        };
        let shared = &large.shared;
        let size = admitted.batch.size();
        let now_us = self.host.mono_us();
        let mut pace = Pace::new(size, shared.windows, now_us..now_us + self.left_us(hook));
        let allowed_us = self.allowed_us();
        let mut next_window = |submitted| {
            let now_us = self.host.mono_us();
            lock(&shared.estimate).note(&pace, submitted, allowed_us, now_us);
            pace.next_window(submitted, now_us)
        };
        let tally = self
            .commit_batch(hook, rule, admitted.batch, is_wanted, &mut next_window)
            .await;
        if let Some(whole_key) = whole_key
            && tally.has_stored_all()
            && !hook.source.endpoint.config.options.retries_on_duplicate
        {
            whole_key.promote((self.host.steady_ms() / 1000) as u32);
        }
        self.answer_batch(hook, tally)
    }

    /// The time for waiting and splitting. The other half of the deadline covers a wrong estimate.
    fn allowed_us(&self) -> u64 {
        self.services.request_deadline.as_micros() as u64 / 2
    }

    fn left_us(&self, hook: &NewHook) -> u64 {
        (hook.started_us + self.allowed_us()).saturating_sub(self.host.mono_us())
    }

    /// Waits for the node's turn, splits the request, and checks that its elements can be committed.
    async fn admit_large(
        &self,
        large: &LargeBatches,
        hook: &NewHook,
        rule: &Split,
        limits: SplitLimits,
    ) -> Result<Admitted, SplitError> {
        let shared = &large.shared;
        let mut body = Lease::new(Arc::clone(&shared.bodies));
        // No provider waits for a hook from quarantine, and its body does not count against the HTTP server's limit.
        let is_awaited = !hook.is_from_quarantine;
        let size = Amount::new(1, hook.request.body.len() as u64);
        if is_awaited && !(fits(&shared.bodies, size) && body.take(size)) {
            return Err(Shortage::Queue.into());
        }
        let mut turn = Lease::new(Arc::clone(&shared.turn));
        while !turn.take(Amount::new(1, 0)) {
            if is_awaited && self.left_us(hook) == 0 {
                return Err(Shortage::Time.into());
            }
            self.host.sleep(TURN_INTERVAL).await;
        }
        let batch = self.split_in_memory(shared, hook, rule, limits).await?;
        if is_awaited {
            self.check_room_and_time(large, hook, batch.size())?;
        }
        Ok(Admitted {
            batch,
            _turn: turn,
            _body: body,
        })
    }

    async fn split_in_memory(
        &self,
        shared: &Shared,
        hook: &NewHook,
        rule: &Split,
        limits: SplitLimits,
    ) -> Result<Batch, SplitError> {
        let free_bytes = usize::try_from(shared.headroom.memory_bytes()).unwrap_or(usize::MAX);
        let lowered = limits.within_memory(free_bytes);
        let pause = || routing::yield_if_due(&*self.host);
        let pieces = match routing::split(rule, &hook.request.body, lowered, pause).await {
            Err(error) if lowered.is_stricter_than(limits, &error) => Err(Shortage::Memory.into()),
            result => result,
        }?;
        // The WAL and the intake log are only sized for a hook within the body limit.
        let bytes_max = self.body_bytes_max(&hook.source);
        if pieces
            .iter()
            .any(|piece| piece.body.len() as u64 > bytes_max)
        {
            return Err(SplitError::LargeElement);
        }
        Batch::new(hook, rule, pieces, limits)
    }

    fn check_room_and_time(
        &self,
        large: &LargeBatches,
        hook: &NewHook,
        size: Amount,
    ) -> Result<(), Shortage> {
        if !large.shared.has_room(size) {
            return Err(Shortage::Store);
        }
        // An ordinary batch may exceed its tenant's quota. A large one must not, because the tenant's next requests
        // would be refused until most of it is delivered.
        let limiter = self.services.limiter.as_ref();
        let backlog = limiter.and_then(|limiter| limiter.backlog(&hook.source));
        if backlog.is_some_and(|backlog| !fits(backlog.budget(), size)) {
            return Err(Shortage::Quota);
        }
        if hook.is_kept_in_outage() && !large.can_keep(size) {
            return Err(Shortage::Pending);
        }
        let needed_us = lock(&large.shared.estimate).time_us(size, self.host.mono_us());
        match needed_us <= self.left_us(hook) {
            true => Ok(()),
            false => Err(Shortage::Time),
        }
    }
}
