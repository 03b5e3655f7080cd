//! The *feeder* reads the stored hooks that may be missing from the intake log, and queues them for a republish as
//! carried hooks. At startup, these are the hooks that the watermark does not cover and that recovery has not found
//! in the log. After the log has lost records, they are all live hooks. It leaves out quarantined hooks. A
//! hook's *envelope* is its encoded request, which is the same in the WAL and in the log.
//!
//! The watermark must not advance until all these hooks are queued, because it would pass those that are not
//! tracked yet. After that, it treats them like any other unconfirmed hook. They count against the limits of
//! `intake.pending`, the *pending limits*, as new hooks do.
//!
//! Two rules keep the feeder from waiting forever:
//!
//! - A hook that the log rejects permanently is *parked*: it leaves the queue, and stays in the store as an
//!   exception of the watermark.
//! - If other hooks fill the pending limits, one hook at a time may exceed them.
//!
//! Runs on the shard's core.

use std::collections::BTreeSet;
use std::time::Duration;

use ankusa_wal::record::Watermark;
use ankusa_wal::state::Holds;
use ankusa_wal::{Disk, Envelope, HookId, LogOffset, ReadError, Seq};
use bytes::Bytes;

use super::pending::Kept;
use super::shard_log::RepublishState;
use super::work::Work;
use crate::claims::hash::dedupe_hash;
use crate::claims::{CarriedClaim, Claim, KeyHash};

/// The maximum number of queued hooks that are not yet confirmed.
const WINDOW: usize = 1024;

/// The polling interval while waiting for confirmations or capacity.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The interval between progress messages.
const LOG_INTERVAL_US: u64 = 10_000_000;

/// The maximum time between two polls that counts towards the timeout.
const POLL_GAP_MAX_US: u64 = 100_000;

/// The number of attempts to read a hook from the store.
const READS: u32 = 3;

/// A round of retries of the parked hooks ends when this many have been rejected again.
const REFUSED_MAX: u64 = 64;

/// The result of republishing stored hooks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Republished {
    /// The number of hooks queued for a republish, including rejected ones.
    pub records: u64,
    /// How many the log rejected permanently. They are stuck, and are retried every minute.
    pub refused: u64,
    /// How many hooks could not be read. They remain exceptions of the watermark.
    pub unreadable: u64,
    /// No hook got a result within the timeout, so some hooks still need a republish.
    pub is_given_up: bool,
}

/// Which hooks to republish, and the timeout.
pub struct RepublishRequest<'a> {
    /// Only seqs below this are republished. Later hooks are published by their own groups.
    pub limit: Seq,
    /// The node's *epoch* when recovery read the log. The epoch increases whenever the log is found to have lost
    /// records.
    pub read_in: u64,
    /// Whether recovery found this seq in the log.
    pub seen: &'a dyn Fn(Seq) -> bool,
    /// Give up if no hook gets a result for this long. `None` waits indefinitely.
    pub timeout: Option<Duration>,
}

struct Feed<'a, D: Disk> {
    work: &'a Work<D>,
    /// Only seqs below this are republished. Later hooks are published by their own groups.
    limit: Seq,
    mark: Watermark,
    seen: &'a dyn Fn(Seq) -> bool,
    /// The queued hooks that are neither confirmed nor parked yet.
    open: BTreeSet<Seq>,
    counts: Republished,
    timeout_us: u64,
    /// How long no hook has had a result, and when that was last updated.
    silent_us: u64,
    polled_us: u64,
    logged_us: u64,
}

/// Republishes every live hook below `request.limit` that the watermark does not cover and that recovery has not
/// found in the log, and lets the watermark advance again. Returns when each hook is confirmed, parked or found
/// unreadable, or after the timeout, or when the shard closes.
///
/// The watermark and `seen` are valid only in the epoch `read_in`. If the log has lost records
/// since, every live hook is republished.
pub async fn feed<D: Disk>(work: &Work<D>, request: RepublishRequest<'_>) -> Republished {
    let epoch = work.log.core().node().epoch();
    let is_same = epoch == request.read_in;
    let seen = &|seq| is_same && (request.seen)(seq);
    let mark = match is_same {
        true => work.store().state().meta().watermark.clone(),
        false => Watermark::default(),
    };
    let mut feed = Feed::new(work, request.limit, mark, seen);
    feed.timeout_us = request
        .timeout
        .map_or(u64::MAX, |time| time.as_micros() as u64);
    let mut from = 0;
    while !feed.must_stop() {
        let next = feed.next(&mut from);
        match next {
            Ok(Some((seq, id))) => feed.republish_one(seq, id).await,
            Ok(None) => {
                work.log.watermark_may_move(epoch);
                break;
            }
            Err(()) => {}
        }
        if work.host.must_yield() {
            work.host.yield_now().await;
        }
    }
    feed.drain(1).await;
    feed.counts.is_given_up = !feed.open.is_empty() && !work.log.is_closed();
    feed.counts
}

/// Retries the rejected hooks that were parked, one at a time. Stops early if many are rejected
/// again.
pub(crate) async fn republish_parked<D: Disk>(work: &Work<D>) {
    let mut feed = Feed::new(work, Seq(0), Watermark::default(), &|_| false);
    let mut from = work.log.parked_retry_from();
    while !feed.must_stop() && feed.counts.refused < REFUSED_MAX {
        let Some(seq) = work.log.next_parked(from) else {
            from = Seq(0);
            break;
        };
        from = Seq(seq.0 + 1);
        let id = {
            let state = work.store().state();
            let hook = state.slot_of_seq(seq).and_then(|slot| state.hook(slot));
            hook.map(|hook| hook.id)
        };
        match id {
            Some(id) => feed.republish_one(seq, id).await,
            None => work.log.note_gone(seq),
        }
        feed.drain(1).await;
        if work.host.must_yield() {
            work.host.yield_now().await;
        }
    }
    work.log.end_parked_retry(from);
}

impl<'a, D: Disk> Feed<'a, D> {
    fn new(
        work: &'a Work<D>,
        limit: Seq,
        mark: Watermark,
        seen: &'a dyn Fn(Seq) -> bool,
    ) -> Feed<'a, D> {
        let now_us = work.log.now_us();
        Feed {
            work,
            limit,
            mark,
            seen,
            open: BTreeSet::new(),
            counts: Republished::default(),
            timeout_us: u64::MAX,
            silent_us: 0,
            polled_us: now_us,
            logged_us: now_us,
        }
    }

    /// Whether to stop, because the shard is closed or the timeout has expired.
    fn must_stop(&self) -> bool {
        self.work.log.is_closed() || (!self.open.is_empty() && self.silent_us > self.timeout_us)
    }

    /// The next hook to republish, searching the index from the position `from`. `Err` means that this step found
    /// none but the search is not over, so that the caller can yield before it calls again.
    fn next(&self, from: &mut u32) -> Result<Option<(Seq, HookId)>, ()> {
        let state = self.work.store().state();
        let slot = match state.next_hook(*from) {
            Ok(Some(slot)) => slot,
            Ok(None) => return Ok(None),
            Err(next) => {
                *from = next;
                return Err(());
            }
        };
        *from = slot.0 + 1;
        let hook = state.hook(slot).ok_or(())?;
        // IMPORTANT: never publish the envelope of a quarantined hook. It failed verification, and a
        // recovery would deliver it.
        if hook.holds.has(Holds::QUARANTINE) {
            return Err(());
        }
        let is_confirmed =
            hook.seq <= self.mark.seq && self.mark.exceptions.binary_search(&hook.seq).is_err();
        if hook.seq >= self.limit || is_confirmed || (self.seen)(hook.seq) {
            return Err(());
        }
        Ok(Some((hook.seq, hook.id)))
    }

    async fn republish_one(&mut self, seq: Seq, id: HookId) {
        let log = &self.work.log;
        for attempt in 1.. {
            match self.work.store().read(seq).await {
                Ok(hook) => {
                    let envelope = Bytes::copy_from_slice(&hook);
                    drop(hook);
                    self.put(seq, id, envelope).await;
                    return;
                }
                // The hook is finished and needs no publish, or was rolled back and is carried.
                Err(ReadError::NotFound(_)) => {
                    log.note_gone(seq);
                    return;
                }
                Err(error) if attempt == READS => {
                    tracing::error!(
                        shard = %log.id(), %seq, %error,
                        "cannot read a stored hook to republish it; run `ankusa wal verify`"
                    );
                    log.note_unreadable(seq);
                    self.counts.unreadable += 1;
                    return;
                }
                Err(_) => self.work.host.sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn put(&mut self, seq: Seq, id: HookId, envelope: Bytes) {
        self.drain(WINDOW).await;
        let held = self.held(id, &envelope);
        // The hook is durable in the WAL already, so the fields that only a write to the WAL or the offset needs
        // stay empty.
        let kept = Kept {
            id,
            envelope,
            sinks: Box::default(),
            dedupe_hash: held.map(|held| held.claim.key.0),
            archive: false,
            first_us: self.work.log.now_us(),
            floor: LogOffset(0),
            quota_bytes: 0,
        };
        // Other hooks may fill the pending limits indefinitely. If the feeder has no hook queued, this one may
        // therefore exceed them.
        while !self
            .work
            .log
            .feed(seq, kept.clone(), held, self.open.is_empty())
        {
            self.work.host.sleep(POLL_INTERVAL).await;
            self.poll_progress();
            if self.must_stop() {
                return;
            }
        }
        if self.open.is_empty() {
            self.silent_us = 0;
        }
        self.open.insert(seq);
        self.counts.records += 1;
    }

    /// Reconstructs the hook's dedupe claim from its envelope.
    fn held(&self, id: HookId, envelope: &[u8]) -> Option<CarriedClaim> {
        let read = Envelope::parse(envelope).ok()?;
        let hash_key = &self.work.hash_key;
        let hash = dedupe_hash(hash_key, read.tenant, read.source, read.dedupe_key?);
        let key = KeyHash(hash);
        // Clamp the receive time, so that a clock that was ahead does not extend the key's
        // lifetime.
        let now_s = (self.work.host.steady_ms() / 1000) as u32;
        let received_s = now_s.min((read.received_at_ms / 1000) as u32);
        Some(CarriedClaim {
            claim: Claim { key, id },
            expiry_s: received_s.saturating_add(read.dedupe_ttl_s),
        })
    }

    /// Stops waiting for the hooks that are confirmed, parks and counts those that the log rejects permanently, and
    /// logs the progress.
    fn poll_progress(&mut self) {
        let (log, counts) = (&self.work.log, &mut self.counts);
        let before = self.open.len();
        self.open.retain(|seq| {
            let became = log.republish_state(*seq);
            counts.refused += u64::from(became == RepublishState::Refused);
            became == RepublishState::Open
        });
        let now_us = log.now_us();
        // Time during which the process was suspended must not count towards the timeout.
        let since_us = now_us.saturating_sub(self.polled_us).min(POLL_GAP_MAX_US);
        self.polled_us = now_us;
        self.silent_us = match self.open.len() < before {
            true => 0,
            false => self.silent_us + since_us,
        };
        if now_us.saturating_sub(self.logged_us) >= LOG_INTERVAL_US {
            self.logged_us = now_us;
            tracing::info!(
                shard = %log.id(), records = counts.records, refused = counts.refused, open = self.open.len(),
                "republishing unconfirmed hooks to the intake log"
            );
        }
    }

    /// Waits until fewer than `below` queued hooks are unconfirmed, the timeout has expired, or the shard is
    /// closed.
    async fn drain(&mut self, below: usize) {
        while self.open.len() >= below && !self.must_stop() {
            self.poll_progress();
            if self.open.len() >= below {
                self.work.host.sleep(POLL_INTERVAL).await;
            }
        }
    }
}
