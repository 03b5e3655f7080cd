//! Finds the hooks of one shard that have an archive hold, and releases the holds of archived ones.
//!
//! New hooks are found by following the shard's seqs. Any other held hook, such as one from before
//! a restart, shows as a difference in the counts and is then found by a scan. Code that stores a
//! hook therefore never has to notify the archive. Runs on the shard's core.
//!
//! A *hold* keeps a hook in the WAL until an `Archived` record releases it. That record is queued only when the batch's
//! [`Receipt`] shows that all its hooks are stored.

use std::collections::{BTreeMap, BinaryHeap, HashSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ankusa_commit::group::Commit;
use ankusa_cores::shard::ArchivedSeqs;
use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_routing::{BodyScan, BodyScans};
use ankusa_wal::state::{Holds, Hook};
use ankusa_wal::{Disk, Host, ReadError, Record, Seq, State, Store};

/// A batch ends with the hook that reaches this size.
pub(super) const BATCH_BYTES: usize = 256 << 10;
/// The limit on hooks that are examined or released without a yield.
const SLICE_HOOKS: usize = 1024;
/// The limit on batches that wait for the store.
const BATCHES_MAX: usize = 8192;
/// The limit on hooks that one scan selects.
const SCAN_HOOKS_MAX: usize = 1 << 17;
/// The delay after a scan that found nothing.
const SCAN_RETRY_US: u64 = 1_000_000;
/// The delay before an unreadable hook is read again.
const READ_RETRY_US: u64 = 5_000_000;

/// Where a feeder sends hooks. An outlet must retry until every hook is stored.
pub trait Outlet {
    /// Whether it takes another batch now.
    fn has_room(&self) -> bool;
    /// Takes a batch without blocking.
    fn send(&self, batch: Batch);
}

/// Durable hooks on their way to the archive.
#[derive(Default)]
pub struct Batch {
    bytes: Vec<u8>,
    ends: Vec<usize>,
    /// The scans of the bodies that were made when the hooks arrived, by position in the batch. Not every hook has one.
    pub(super) scans: BTreeMap<usize, Box<BodyScan>>,
    receipt: Receipt,
}

/// Counts the hooks of a batch that are stored. A batch may be spread over several objects.
#[derive(Clone, Default)]
pub struct Receipt(Arc<AtomicUsize>);

impl Receipt {
    /// Reports that one more hook is durable in the archive.
    pub fn confirm_one(&self) {
        self.0.fetch_add(1, Ordering::Release);
    }

    fn confirmed(&self) -> usize {
        self.0.load(Ordering::Acquire)
    }
}

impl Batch {
    pub(super) fn push(&mut self, envelope: &[u8]) {
        self.bytes.extend_from_slice(envelope);
        self.ends.push(self.bytes.len());
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + self.scans.len() * size_of::<BodyScan>()
    }

    /// The encoded envelopes.
    pub fn envelopes(&self) -> impl Iterator<Item = &[u8]> {
        let starts = [0].into_iter().chain(self.ends.iter().copied());
        starts
            .zip(&self.ends)
            .map(|(start, end)| &self.bytes[start..*end])
    }

    /// The batch's receipt, which must be confirmed once for each envelope.
    pub fn receipt(&self) -> &Receipt {
        &self.receipt
    }
}

/// A set of held hooks that are in progress, and must therefore not be selected again.
struct Taken {
    seqs: Vec<Seq>,
    lowest_seq: Seq,
    oldest_ms: u64,
    stage: Stage,
}

enum Stage {
    Sent(Receipt),
    /// Their `Archived` records are queued.
    Releasing,
    Unreadable {
        retry_at_us: u64,
    },
}

impl Taken {
    fn new(stage: Stage) -> Taken {
        Taken {
            seqs: Vec::new(),
            lowest_seq: Seq(u64::MAX),
            oldest_ms: u64::MAX,
            stage,
        }
    }

    fn add(&mut self, hook: &Hook) {
        self.seqs.push(hook.seq);
        self.lowest_seq = self.lowest_seq.min(hook.seq);
        self.oldest_ms = self.oldest_ms.min(received_ms(&hook.id.0));
    }
}

/// Moves the held hooks of one shard to an [`Outlet`].
pub struct Feeder<D: Disk> {
    commit: Commit<D>,
    host: Rc<dyn Host>,
    /// The first seq that has not been examined.
    cursor: Seq,
    /// Hooks below the cursor that a scan found, oldest last.
    backlog: Vec<Seq>,
    scan_at_us: u64,
    taken: Vec<Taken>,
    body_scans: Rc<BodyScans>,
    /// The size of the hooks that were sent since the last `take_sent_bytes`.
    sent_bytes: u64,
}

impl<D: Disk> Feeder<D> {
    /// Creates the feeder of a shard.
    pub fn new(commit: Commit<D>, host: Rc<dyn Host>) -> Feeder<D> {
        let cursor = commit.store().next_seq();
        Feeder {
            commit,
            host,
            cursor,
            backlog: Vec::new(),
            scan_at_us: 0,
            taken: Vec::new(),
            body_scans: Rc::default(),
            sent_bytes: 0,
        }
    }

    pub(super) fn with_body_scans(self, body_scans: Rc<BodyScans>) -> Feeder<D> {
        Feeder { body_scans, ..self }
    }

    /// Releases confirmed hooks and sends at most one batch. Returns true if more work is ready.
    ///
    /// # Cancel safety
    /// May be dropped. A later scan finds the hooks of the unfinished batch.
    pub async fn step(&mut self, outlet: &dyn Outlet) -> bool {
        let has_more = self.release();
        if !outlet.has_room() || self.taken.len() >= BATCHES_MAX {
            return has_more;
        }
        if self.needs_scan() {
            self.scan().await;
        }
        self.send(outlet).await || has_more
    }

    /// Records in `archived` which hooks have been sent, for searches. Call it after each step.
    pub(super) fn report_to(&self, archived: &mut ArchivedSeqs) {
        let is_sent = |taken: &&Taken| matches!(taken.stage, Stage::Sent(_));
        let mut sent = self.taken.iter().filter(is_sent);
        archived.first_pending = sent.clone().map(|taken| taken.lowest_seq).min();
        if let Some(last) = sent.next_back() {
            archived.extend(&last.seqs, last.oldest_ms);
        }
    }

    /// The size of the hooks that were sent since the last call.
    pub(super) fn take_sent_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.sent_bytes)
    }

    /// The receive time of the oldest hook in progress. Hooks are taken oldest first.
    pub(super) fn oldest_ms(&self) -> Option<u64> {
        self.taken.iter().map(|taken| taken.oldest_ms).min()
    }

    /// Queues `Archived` records for confirmed batches. Returns true if it stopped at its limit.
    fn release(&mut self) -> bool {
        let (store, now_us) = (self.commit.store(), self.host.mono_us());
        let mut queued = 0;
        self.taken.retain_mut(|taken| match &taken.stage {
            Stage::Sent(receipt) => {
                // If the queue fills up, the whole batch is queued again later, which is harmless.
                if queued < SLICE_HOOKS
                    && receipt.confirmed() == taken.seqs.len()
                    && taken
                        .seqs
                        .iter()
                        .all(|seq| store.enqueue(Record::Archived(*seq)))
                {
                    queued += taken.seqs.len();
                    taken.stage = Stage::Releasing;
                }
                true
            }
            // The batch is finished once its last hook has lost its hold, because queued records are applied in order.
            Stage::Releasing => taken
                .seqs
                .last()
                .is_some_and(|seq| held(&store.state(), *seq).is_some()),
            Stage::Unreadable { retry_at_us } if now_us < *retry_at_us => true,
            Stage::Unreadable { .. } => {
                self.backlog.extend(&taken.seqs);
                false
            }
        });
        if queued > 0 {
            self.commit.nudge();
        }
        queued >= SLICE_HOOKS
    }

    /// Whether a scan is needed, because some held hooks are neither in progress nor ahead of the cursor. That is
    /// certain if there are more held hooks than those in progress plus all seqs ahead of the cursor.
    fn needs_scan(&mut self) -> bool {
        let state = self.commit.store().state();
        let (held, end) = (state.counts().held_by_archive, state.next_seq());
        // Recovery can leave a gap of millions of unused seqs. The cursor jumps to the end, and a scan then finds the
        // held hooks that it has passed.
        if end.0.saturating_sub(self.cursor.0) > held + SCAN_HOOKS_MAX as u64 {
            self.cursor = end;
        }
        let taken: usize = self.taken.iter().map(|taken| taken.seqs.len()).sum();
        self.backlog.is_empty()
            && held > taken as u64 + end.0.saturating_sub(self.cursor.0)
            && self.host.mono_us() >= self.scan_at_us
    }

    /// Fills the backlog with the oldest held hooks below the cursor that are not taken.
    async fn scan(&mut self) {
        let count = self.taken.iter().map(|taken| taken.seqs.len()).sum();
        let mut taken = HashSet::<Seq>::with_capacity(count);
        for batch in &self.taken {
            taken.extend(&batch.seqs);
            self.pause().await;
        }
        let mut oldest = BinaryHeap::<Seq>::new();
        each_held(self.commit.store(), &*self.host, |hook| {
            let is_full = oldest.len() == SCAN_HOOKS_MAX;
            let end = oldest.peek().filter(|_| is_full).unwrap_or(&self.cursor);
            if hook.seq < *end && !taken.contains(&hook.seq) {
                if is_full {
                    oldest.pop();
                }
                oldest.push(hook.seq);
            }
        })
        .await;
        if oldest.is_empty() {
            self.scan_at_us = self.host.mono_us() + SCAN_RETRY_US;
        }
        while !oldest.is_empty() {
            self.backlog
                .extend(std::iter::from_fn(|| oldest.pop()).take(SLICE_HOOKS));
            self.pause().await;
        }
    }

    async fn pause(&self) {
        if self.host.must_yield() {
            self.host.yield_now().await;
        }
    }

    /// The next seq to examine. The cursor waits at a hook that is not durable yet.
    fn next_seq(&mut self) -> Option<Seq> {
        if let Some(seq) = self.backlog.pop() {
            return Some(seq);
        }
        let (state, seq) = (self.commit.store().state(), self.cursor);
        if seq >= state.next_seq() || held(&state, seq).is_some_and(|hook| !hook.is_durable) {
            return None;
        }
        self.cursor = seq.next();
        Some(seq)
    }

    /// Reads and sends one batch. Returns true if it stopped at a limit.
    async fn send(&mut self, outlet: &dyn Outlet) -> bool {
        let mut batch = Batch::default();
        let mut sent = Taken::new(Stage::Sent(batch.receipt.clone()));
        let retry_at_us = self.host.mono_us() + READ_RETRY_US;
        let mut unreadable = Taken::new(Stage::Unreadable { retry_at_us });
        let mut examined = 0;
        let has_more = loop {
            if examined == SLICE_HOOKS || batch.bytes.len() >= BATCH_BYTES {
                break true;
            }
            examined += 1;
            let Some(seq) = self.next_seq() else {
                break false;
            };
            let store = self.commit.store();
            let Some(hook) = held(&store.state(), seq) else {
                continue;
            };
            match store.read(seq).await {
                Ok(envelope) => {
                    if let Some(scan) = self.body_scans.take(hook.id) {
                        batch.scans.insert(batch.ends.len(), scan);
                    }
                    batch.push(&envelope);
                    sent.add(&hook);
                }
                Err(ReadError::NotFound(_)) => {}
                Err(error) => {
                    if unreadable.seqs.is_empty() {
                        tracing::error!(shard = %store.shard(), id = %hook.id, %error,
                            "cannot read a hook for the archive; if this repeats, run `ankusa wal verify`");
                    }
                    unreadable.add(&hook);
                }
            }
        };
        if !sent.seqs.is_empty() {
            self.sent_bytes += batch.bytes.len() as u64;
            outlet.send(batch);
        }
        self.taken.extend(
            [sent, unreadable]
                .into_iter()
                .filter(|taken| !taken.seqs.is_empty()),
        );
        has_more
    }
}

fn held(state: &State, seq: Seq) -> Option<Hook> {
    let hook = state.hook(state.slot_of_seq(seq)?)?;
    hook.holds.has(Holds::ARCHIVE).then_some(hook)
}

/// Visits every durable hook that has an archive hold, and yields between slices.
pub(super) async fn each_held<D: Disk>(
    store: &Store<D>,
    host: &dyn Host,
    mut visit: impl FnMut(Hook),
) {
    let mut from = 0;
    while store.state().counts().held_by_archive > 0 {
        for _ in 0..SLICE_HOOKS {
            let state = store.state();
            match state.next_hook(from) {
                Ok(None) => return,
                Err(next) => from = next,
                Ok(Some(slot)) => {
                    from = slot.0 + 1;
                    if let Some(hook) = state.hook(slot)
                        && hook.is_durable
                        && hook.holds.has(Holds::ARCHIVE)
                    {
                        visit(hook);
                    }
                }
            }
        }
        host.yield_now().await;
    }
}
