//! The intake log's state that all cores share: the breaker, reachability, the head and the epoch.
//!
//! A *probe* of the breaker is a publish that tests whether the intake log works again.
//!
//! The *head* is the position of the log's next record. The *epoch* increases each time the log is found to have
//! lost records. The *pending limits*, `intake.pending`, bound the hooks that do not have both copies yet.
//!
//! Admitting a hook uses only atomics. The two locks guard the last publish error and the identity of a replaced
//! log, such as the ID of a recreated topic. One core runs the *monitor*, which queries the log and reports here
//! whether it is reachable and whether the topic's settings are safe. Every core updates the breaker, the head and
//! the epoch. Any thread may read the state.
//!
//! A head from an earlier epoch must not be used. It may lie beyond the log's new end, and an offset that is
//! computed from it would make recovery skip records.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use ankusa_intake::Readiness;
use ankusa_wal::{IntakeIdentity, LogOffset};

use super::breaker::{Breaker, BreakerState, Event};
use super::overlap::Overlap;
use super::quota::PendingLimits;

/// The `intake.*` and `wal.*` settings that the dual commit uses.
#[derive(Clone, Copy, Debug)]
pub struct DualSettings {
    /// The timeout of one publish attempt.
    pub publish_timeout_us: u64,
    /// How long after its request a carried hook becomes stuck.
    pub reconcile_deadline_us: u64,
    /// The number of consecutive failed attempts that opens the breaker.
    pub breaker_failures: u16,
    /// The interval between probes of an open breaker.
    pub probe_us: u64,
    /// The interval between writes of the watermark and offset on an idle shard.
    pub offset_flush_us: u64,
    /// The node's limit on records that are not yet both locally durable and confirmed.
    pub pending_max_records: u64,
    /// The node's limit on the total size of those records.
    pub pending_max_bytes: u64,
    /// The size limit of an encoded record.
    pub max_record_bytes: usize,
    /// The size limit of one group, and of one republish batch.
    pub group_bytes_max: usize,
}

/// Totals over all cores of the records that are not yet both locally durable and confirmed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PendingSums {
    /// Records that count against the pending limit, including those in flight.
    pub records: u64,
    /// Bytes that count against the pending limit.
    pub bytes: u64,
    /// Carried records, including those that the log rejects permanently and that no longer count against the
    /// pending limits.
    pub carried: u64,
    /// Carried records that are past the reconcile deadline or permanently rejected.
    pub stuck: u64,
    /// The age of the oldest carried record, in milliseconds.
    pub oldest_ms: u64,
    /// Carried records whose publish has repeatedly timed out or failed in a batch of their own. It is not known
    /// yet whether the record or the log is the cause.
    pub doubtful: u64,
}

/// One core's part of the sums.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Slot {
    records: AtomicU64,
    bytes: AtomicU64,
    carried: AtomicU64,
    stuck: AtomicU64,
    oldest_ms: AtomicU64,
    doubtful: AtomicU64,
    /// Carried records whose republish can serve as the probe of a half-open breaker.
    probes: AtomicU64,
}

/// The sentinel for an unknown head.
const UNKNOWN: u64 = u64::MAX;

/// The epoch and known head at the start of a head query. The reply is compared with these, because
/// confirmations may raise the known head beyond it while the query is in flight.
#[derive(Clone, Copy, Debug)]
pub struct HeadAsked {
    epoch: u64,
    known: u64,
}

impl HeadAsked {
    /// Whether `head` is below the head known before the query, which means that the log lost
    /// records.
    pub fn is_below_known(&self, head: u64) -> bool {
        self.known != UNKNOWN && head < self.known
    }
}

/// What the node knows of its intake log.
#[derive(Debug)]
pub struct NodeLog {
    settings: DualSettings,
    breaker: AtomicU64,
    readiness: AtomicU8,
    is_serving: AtomicBool,
    is_verified: AtomicBool,
    is_unsafe: AtomicBool,
    /// The error of the latest failed publish since the last confirmed one.
    last_error: Mutex<Option<&'static str>>,
    head: AtomicU64,
    epoch: AtomicU64,
    identity: Mutex<Option<IntakeIdentity>>,
    /// The monitor is running, and will query the log's identity, such as the topic's ID, after each loss of
    /// records.
    is_asked_for: AtomicBool,
    /// A loss was detected, and the identity query is outstanding.
    is_unsure: AtomicBool,
    /// The limits on the records that do not have both copies yet.
    pub limits: PendingLimits,
    /// What applies while another process may be using this node ID.
    pub overlap: Overlap,
    slots: Box<[Slot]>,
}

impl NodeLog {
    /// Creates the initial state for a node with this many cores.
    pub fn new(settings: DualSettings, cores: usize) -> Arc<NodeLog> {
        Arc::new(NodeLog {
            settings,
            breaker: AtomicU64::new(Breaker::CLOSED.pack()),
            readiness: AtomicU8::new(Readiness::Unknown as u8),
            is_serving: AtomicBool::new(false),
            is_verified: AtomicBool::new(false),
            is_unsafe: AtomicBool::new(false),
            last_error: Mutex::new(None),
            head: AtomicU64::new(UNKNOWN),
            epoch: AtomicU64::new(0),
            identity: Mutex::new(None),
            is_asked_for: AtomicBool::new(false),
            is_unsure: AtomicBool::new(false),
            limits: PendingLimits::new(
                settings.pending_max_records,
                settings.pending_max_bytes,
                cores,
            ),
            overlap: Overlap::default(),
            slots: (0..cores.max(1)).map(|_| Slot::default()).collect(),
        })
    }

    /// The settings of the dual commit.
    pub fn settings(&self) -> &DualSettings {
        &self.settings
    }

    /// Records a change in the readiness that the log's client reports. A log that is not ready opens the breaker.
    pub fn set_readiness(&self, readiness: Readiness) {
        self.readiness.store(readiness as u8, Ordering::Release);
        if !matches!(readiness, Readiness::Up | Readiness::Unknown) {
            self.breaker_on(Event::NotReady);
        }
    }

    /// Whether the client's last report was that the log is reachable, or there is no report yet.
    pub(crate) fn may_answer(&self) -> bool {
        let readiness = self.readiness.load(Ordering::Acquire);
        readiness == Readiness::Up as u8 || readiness == Readiness::Unknown as u8
    }

    /// Whether the client's last report was that the log is reachable.
    pub fn is_up(&self) -> bool {
        self.readiness.load(Ordering::Acquire) == Readiness::Up as u8
    }

    /// Records that startup has ended. A node that is starting may still be retired, so it publishes no progress.
    pub fn set_serving(&self) {
        self.is_serving.store(true, Ordering::Release);
    }

    pub(super) fn is_serving(&self) -> bool {
        self.is_serving.load(Ordering::Acquire)
    }

    /// Records whether the topic's settings passed their check. Pass true if checks are disabled.
    pub fn set_verified(&self, is_verified: bool) {
        self.is_verified.store(is_verified, Ordering::Release);
    }

    /// Whether the topic's settings passed their check, or checks are disabled.
    pub fn is_verified(&self) -> bool {
        self.is_verified.load(Ordering::Acquire)
    }

    /// Records whether a topic setting allows a confirmed record to be lost. While one does, no hook
    /// is admitted and no confirmation counts.
    pub fn set_unsafe(&self, is_unsafe: bool) {
        self.is_unsafe.store(is_unsafe, Ordering::Release);
    }

    /// Whether the settings of the log could lose a confirmed record.
    pub fn is_unsafe(&self) -> bool {
        self.is_unsafe.load(Ordering::Acquire)
    }

    /// Reports a failed publish to the breaker and keeps its error for `/ready` and for log messages.
    pub(super) fn publish_failed(&self, event: Event, error: &'static str) {
        *self.lock_last_error() = Some(error);
        self.breaker_on(event);
    }

    /// The latest publish error, while the breaker refuses hooks.
    pub fn last_error(&self) -> Option<&'static str> {
        let error = *self.lock_last_error();
        error.filter(|_| self.breaker() != BreakerState::Closed)
    }

    fn lock_last_error(&self) -> std::sync::MutexGuard<'_, Option<&'static str>> {
        self.last_error
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// A lower bound on the position of the log's next record, or `None` if none is known.
    pub fn head(&self) -> Option<LogOffset> {
        match self.head.load(Ordering::Acquire) {
            UNKNOWN => None,
            head => Some(LogOffset(head)),
        }
    }

    /// Captures the state to pass to [`NodeLog::note_head`]. Call it before querying the log's
    /// head.
    pub fn ask_head(&self) -> HeadAsked {
        // Read the epoch first. In the other order, a loss would be reported twice:
        //
        // 1. This core reads the head 500.
        // 2. Another core detects a loss and starts a new epoch, which this core then reads.
        // 3. The reply is 10. It is below 500 within one epoch, which looks like another loss.
        let epoch = self.epoch();
        let known = self.head.load(Ordering::Acquire);
        HeadAsked { epoch, known }
    }

    /// Records the reply to a head query. If it is below the head known before the query, the log
    /// has lost records: this starts a new epoch and returns false.
    pub fn note_head(&self, head: u64, asked: HeadAsked) -> bool {
        if asked.epoch != self.epoch() {
            // The query began in an earlier epoch, so the reply may describe the log before the
            // loss.
            return true;
        }
        if asked.is_below_known(head) {
            self.log_went_back(None, asked.epoch);
            return false;
        }
        self.holds_below(head, asked.epoch);
        true
    }

    /// Records that the log has confirmed a probe record, which has no hook and only tests the log. Unless `head`
    /// shows a loss of records, that closes the breaker, even if some hooks keep failing.
    pub fn note_confirmed(&self, head: u64, asked: HeadAsked) {
        if self.note_head(head, asked) {
            self.breaker_on(Event::Confirmed);
        }
    }

    /// Raises the known head to `below`, unless `epoch` has ended.
    pub(super) fn holds_below(&self, below: u64, epoch: u64) {
        if epoch != self.epoch() {
            return;
        }
        self.has_read_below(below);
        if epoch != self.epoch() {
            // Another core detected a loss meanwhile, so the head just stored may be invalid.
            self.head.store(UNKNOWN, Ordering::Release);
        }
    }

    /// Raises the known head to `below`, a position up to which the log has been read.
    pub(super) fn has_read_below(&self, below: u64) {
        let raise = |head| (head == UNKNOWN || head < below).then_some(below);
        // An error only means that the known head is already at least as high.
        let _ = self
            .head
            .try_update(Ordering::AcqRel, Ordering::Acquire, raise);
    }

    /// How many times the log has been found to have lost records.
    pub fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    /// Starts a new epoch because the log lost records or was replaced. Every shard then resets its
    /// offset and watermark and republishes its hooks.
    ///
    /// `identity` is that of the replacement log, for the shards to store. `epoch` is the one in
    /// which the caller saw the loss, so that a loss seen by several cores is counted once.
    pub fn log_went_back(&self, identity: Option<IntakeIdentity>, epoch: u64) {
        let is_known = identity.is_some();
        if let Some(identity) = identity {
            *self.lock_identity() = Some(identity);
            self.is_unsure.store(false, Ordering::Release);
        }
        if !is_known && epoch == self.epoch() && self.is_asked_for.load(Ordering::Acquire) {
            // Set this before the epoch rises, so that a shard that sees the new epoch waits for the check of the
            // identity before it republishes.
            self.is_unsure.store(true, Ordering::Release);
        }
        let next = epoch.wrapping_add(1);
        // Clear the head before and after, so that no core sees the old head in the new epoch.
        self.head.store(UNKNOWN, Ordering::Release);
        let raised = self
            .epoch
            .compare_exchange(epoch, next, Ordering::AcqRel, Ordering::Acquire);
        if raised.is_ok() {
            self.head.store(UNKNOWN, Ordering::Release);
            tracing::error!("the intake log lost records; republishing all stored hooks");
        }
    }

    /// Declares that the caller will query the log's identity whenever [`NodeLog::is_unsure`] is
    /// true.
    pub fn will_ask(&self) {
        self.is_asked_for.store(true, Ordering::Release);
    }

    /// Whether the log lost records and its identity has not been checked since. The full republish
    /// waits for that check. Otherwise a replaced log would be detected again by its identity, and
    /// every hook would be republished twice.
    pub fn is_unsure(&self) -> bool {
        self.is_unsure.load(Ordering::Acquire)
    }

    /// Ends the wait for the identity check: the log is the same, or its identity is unavailable.
    pub fn is_sure(&self) {
        self.is_unsure.store(false, Ordering::Release);
    }

    /// The identity for the shards to store, if the log has been replaced.
    pub fn identity(&self) -> Option<IntakeIdentity> {
        self.lock_identity().clone()
    }

    fn lock_identity(&self) -> std::sync::MutexGuard<'_, Option<IntakeIdentity>> {
        self.identity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The current state of the breaker.
    pub fn breaker(&self) -> BreakerState {
        self.breaker_value().state
    }

    /// The breaker with its counters and times.
    pub fn breaker_value(&self) -> Breaker {
        Breaker::unpack(self.breaker.load(Ordering::Acquire))
    }

    /// Applies an event to the breaker. Returns true if this call changed its state.
    pub fn breaker_on(&self, event: Event) -> bool {
        let mut before = self.breaker_value();
        loop {
            let after = before.on(event, self.settings.breaker_failures);
            if after == before {
                return false;
            }
            let swapped = self.breaker.compare_exchange(
                before.pack(),
                after.pack(),
                Ordering::AcqRel,
                Ordering::Acquire,
            );
            match swapped {
                Ok(_) => {
                    if event == Event::Confirmed {
                        *self.lock_last_error() = None;
                    }
                    log_transition(before.state, after.state);
                    return before.state != after.state;
                }
                Err(now) => before = Breaker::unpack(now),
            }
        }
    }

    /// Applies a timeout to the breaker, unless it has changed since the caller read it as `seen`.
    pub fn breaker_elapsed(&self, seen: Breaker) {
        let after = seen.on(Event::Elapsed, self.settings.breaker_failures);
        let (from, to) = (seen.pack(), after.pack());
        // On failure another core changed the breaker first, and its probe may be in flight.
        let _ = self
            .breaker
            .compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire);
    }

    /// The totals over all cores, as each core last reported them from its timer.
    pub fn pending(&self) -> PendingSums {
        let mut sums = PendingSums::default();
        for slot in &self.slots {
            let of = |cell: &AtomicU64| cell.load(Ordering::Relaxed);
            sums.records += of(&slot.records);
            sums.bytes += of(&slot.bytes);
            sums.carried += of(&slot.carried);
            sums.stuck += of(&slot.stuck);
            sums.oldest_ms = sums.oldest_ms.max(of(&slot.oldest_ms));
            sums.doubtful += of(&slot.doubtful);
        }
        sums
    }

    /// Whether a limit of `intake.pending` is reached and most of the hooks that count against it are carried. A
    /// burst of hooks that are only in flight must not make the node unready.
    pub fn is_backlogged(&self) -> bool {
        let (sums, settings) = (self.pending(), &self.settings);
        let is_full = sums.records >= settings.pending_max_records
            || sums.bytes + sums.bytes / sums.records.max(1) > settings.pending_max_bytes;
        is_full && sums.carried * 2 > sums.records
    }

    pub(super) fn set_pending(&self, core: usize, sums: &PendingSums, probes: u64) {
        if let Some(slot) = self.slots.get(core) {
            slot.records.store(sums.records, Ordering::Relaxed);
            slot.bytes.store(sums.bytes, Ordering::Relaxed);
            slot.carried.store(sums.carried, Ordering::Relaxed);
            slot.stuck.store(sums.stuck, Ordering::Relaxed);
            slot.oldest_ms.store(sums.oldest_ms, Ordering::Relaxed);
            slot.doubtful.store(sums.doubtful, Ordering::Relaxed);
            slot.probes.store(probes, Ordering::Relaxed);
        }
    }

    /// Whether any core has a carried record that will probe a half-open breaker. If so, no new
    /// hook is admitted as the probe.
    pub fn has_probes(&self) -> bool {
        self.slots
            .iter()
            .any(|slot| slot.probes.load(Ordering::Relaxed) > 0)
    }
}

fn log_transition(before: BreakerState, after: BreakerState) {
    match (before, after) {
        (BreakerState::Closed, BreakerState::Open) => {
            tracing::warn!("the intake log is unavailable: hooks get 503 until a publish succeeds");
        }
        (BreakerState::Closed, _) => {}
        (_, BreakerState::Closed) => tracing::info!("the intake log is available again"),
        _ => {}
    }
}
