//! The carried records of one shard, and their retry queues.
//!
//! A *probe* of the breaker is a publish that tests whether the intake log works again.
//!
//! A record enters the set when one *half* of its commit fails: the *local* write to the WAL, or the publish to the
//! intake log. A stored hook that may be missing from the log, for example after a restart, enters it too. A record
//! leaves when both halves are complete. The only exception is a locally durable record that the log rejects
//! permanently. It may be *parked*, which means that it is removed, and the caller must keep its seq as an
//! exception of the watermark.
//!
//! Entries are indexed by seq and by id. Each has its own copy of the *envelope*, the hook's encoded
//! request, so that a small entry does not keep a whole group's buffer alive.
//!
//! | state | done | next |
//! |---|---|---|
//! | half local | local | republish |
//! | half log | log | write the local half |
//! | both pending | neither | write the local half, then republish |
//!
//! A *stuck* entry is past its deadline or permanently rejected by the log. It is still retried, but its *fleet
//! claim*, the copy of its dedupe claim in Redis, is freed so that another node can accept the provider's retry. A
//! record that keeps timing out while the log confirms others, usually because it is too large for the link, is
//! treated as rejected. Otherwise it would block other records, the breaker and startup indefinitely.
//!
//! An entry is *busy* while a write or publish of it is in progress, and is then in no queue. The *head* is the
//! known end of the log. A record's *floor* is the head at its first publish, so the record cannot lie below it.
//!
//! The caller bounds the size of the set with the limits of `intake.pending`. Does no I/O.
//!
//! Runs on the shard's core.

mod entry;
#[cfg(test)]
mod tests;

pub(crate) use entry::{Done, Entry, Kept};

use std::collections::{BTreeMap, BTreeSet, HashMap};

use ankusa_wal::{HookId, LogOffset, Seq, planted};

use self::entry::{Evidence, RetryMode};
use crate::claims::{Attached, CarriedClaim};

/// The retry interval for a permanently rejected record.
pub(crate) const REFUSED_AGAIN_US: u64 = 60_000_000;

/// How many of the oldest entries are searched for an overdue one to log.
const OVERDUE_SEARCH_MAX: usize = 64;

/// The state of a record after one of its halves completed.
#[derive(Debug)]
pub(crate) enum Progress {
    /// The record is not in the set.
    Unknown,
    /// The other half is still missing.
    Half,
    /// Both halves are complete, and the entry was removed.
    Complete(Box<Entry>),
}

/// What caused a publish failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureCause {
    /// This record, or one in the same batch, is permanently rejected.
    Record,
    /// The log failed, for a reason unrelated to the record.
    Log,
    /// The cause is unknown, as after a timeout. Holds the log's known head.
    Unknown(Option<LogOffset>),
}

/// How a record continues after a failed republish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    /// It is queued again as before.
    No,
    /// Its batch was rejected, so it will be retried alone.
    RetryAlone,
    /// It was rejected alone and is stuck. Holds the fleet claim to free, unless it was already
    /// stuck.
    Stuck(Option<CarriedClaim>),
    /// It timed out repeatedly while others were confirmed. It keeps its fleet claim until its
    /// deadline.
    Unanswered,
}

/// The carried records of a shard.
#[derive(Debug, Default)]
pub(crate) struct PendingSet {
    entries: BTreeMap<Seq, Entry>,
    by_id: HashMap<HookId, Seq, foldhash::fast::RandomState>,
    /// The republish queues of locally durable records: in a batch, alone, or alone at a given
    /// time.
    due_together: BTreeSet<Seq>,
    due_alone: BTreeSet<Seq>,
    due_refused: BTreeSet<(u64, Seq)>,
    /// Where the next batch starts: after the record that failed last, so that a record that makes its batches fail
    /// does not hold up the others.
    from: Seq,
    /// Records that have failed so often in a batch of their own that they may be the cause. Their further failures
    /// do not count for the breaker.
    doubtful: BTreeSet<Seq>,
    /// The last republish was of a record alone, so a batch goes next.
    was_alone: bool,
    /// The last record that was republished alone.
    alone: Seq,
    /// The queue of records that need a local write.
    due_local: BTreeSet<Seq>,
    /// Records that are not locally durable, with the floors that limit the offset.
    local_missing: BTreeMap<Seq, LogOffset>,
    /// Records that the log has not confirmed. The stuck ones are in `unconfirmed_stuck` instead.
    unconfirmed: BTreeSet<Seq>,
    unconfirmed_stuck: BTreeSet<Seq>,
    /// Entries by their start time. `hopeful` has those that are not stuck yet, and `ages` has all.
    hopeful: BTreeSet<(u64, Seq)>,
    ages: BTreeSet<(u64, Seq)>,
    quota_bytes: u64,
}

impl PendingSet {
    /// The sinks of all records.
    pub(super) fn sinks(&self) -> impl Iterator<Item = ankusa_wal::SinkNo> {
        self.entries
            .values()
            .flat_map(|entry| entry.kept.sinks.iter().copied())
    }

    /// Adds a record with the given halves done. Returns false and leaves the existing entry
    /// unchanged if the seq is already in the set.
    pub(crate) fn carry(&mut self, seq: Seq, kept: Kept, local: bool, log: bool) -> bool {
        assert!(!(local && log), "a complete record is not carried");
        if let Some(entry) = self.entries.get_mut(&seq) {
            assert_eq!(entry.kept.id, kept.id, "two hooks with one seq");
            return false;
        }
        self.by_id.insert(kept.id, seq);
        self.hopeful.insert((kept.first_us, seq));
        self.ages.insert((kept.first_us, seq));
        self.quota_bytes += kept.quota_bytes;
        if !local {
            self.local_missing.insert(seq, kept.floor);
        }
        if !log {
            self.unconfirmed.insert(seq);
        }
        let entry = Entry {
            kept,
            local,
            log,
            mode: RetryMode::Together,
            evidence: Evidence::default(),
            busy: false,
            stuck: false,
            held: None,
        };
        self.entries.insert(seq, entry);
        self.enqueue(seq);
        true
    }

    /// Puts an entry in the queue for its next action. The entry must not be busy, that is, have a republish or a
    /// local write in progress.
    fn enqueue(&mut self, seq: Seq) {
        let Some(entry) = self.entries.get(&seq) else {
            return;
        };
        match (entry.local, entry.mode) {
            (false, _) => self.due_local.insert(seq),
            (true, RetryMode::Together) => self.due_together.insert(seq),
            (true, RetryMode::Alone) => self.due_alone.insert(seq),
            (true, RetryMode::Refused(again_us)) => self.due_refused.insert((again_us, seq)),
        };
    }

    fn dequeue(&mut self, seq: Seq, mode: RetryMode) {
        self.due_local.remove(&seq);
        match mode {
            RetryMode::Together => self.due_together.remove(&seq),
            RetryMode::Alone => self.due_alone.remove(&seq),
            RetryMode::Refused(again_us) => self.due_refused.remove(&(again_us, seq)),
        };
    }

    /// Attaches a claim to a carried hook. Returns `Completed` if the hook is not in the set.
    pub(crate) fn hold(&mut self, id: HookId, held: CarriedClaim) -> Attached {
        let entry = self.by_id.get(&id).and_then(|s| self.entries.get_mut(s));
        match entry {
            Some(entry) => {
                entry.held = Some(held);
                Attached::Held
            }
            None => Attached::Completed,
        }
    }

    /// Marks the record as confirmed by the log.
    pub(crate) fn confirmed(&mut self, seq: Seq) -> Progress {
        let Some(entry) = self.entries.get_mut(&seq) else {
            return Progress::Unknown;
        };
        entry.log = true;
        self.unconfirmed.remove(&seq);
        self.unconfirmed_stuck.remove(&seq);
        self.after_half(seq)
    }

    /// Marks the record as locally durable.
    pub(crate) fn landed(&mut self, seq: Seq) -> Progress {
        let Some(entry) = self.entries.get_mut(&seq) else {
            return Progress::Unknown;
        };
        entry.local = true;
        entry.busy = false;
        self.local_missing.remove(&seq);
        self.after_half(seq)
    }

    fn after_half(&mut self, seq: Seq) -> Progress {
        let Some(entry) = self.entries.get(&seq) else {
            return Progress::Unknown;
        };
        let (complete, mode, busy) = (entry.local && entry.log, entry.mode, entry.busy);
        self.dequeue(seq, mode);
        if complete {
            return match self.remove(seq) {
                Some(entry) => Progress::Complete(Box::new(entry)),
                None => Progress::Unknown,
            };
        }
        if !busy {
            self.enqueue(seq);
        }
        Progress::Half
    }

    fn remove(&mut self, seq: Seq) -> Option<Entry> {
        let entry = self.entries.remove(&seq)?;
        if self.by_id.get(&entry.kept.id) == Some(&seq) {
            self.by_id.remove(&entry.kept.id);
        }
        self.doubtful.remove(&seq);
        self.hopeful.remove(&(entry.kept.first_us, seq));
        self.ages.remove(&(entry.kept.first_us, seq));
        self.quota_bytes -= entry.kept.quota_bytes;
        Some(entry)
    }

    /// Requeues a record after a failed republish. `alone` is true if no other record was in its
    /// batch. The log may have stored the record despite the failure.
    pub(crate) fn failed(
        &mut self,
        seq: Seq,
        cause: FailureCause,
        alone: bool,
        now_us: u64,
    ) -> Refused {
        let Some(entry) = self.entries.get_mut(&seq) else {
            return Refused::No;
        };
        entry.busy = false;
        if let (FailureCause::Unknown(head), true) = (cause, alone) {
            entry.evidence.add(head);
            if entry.evidence.is_any() {
                self.doubtful.insert(seq);
            }
        }
        let refused = match (cause, alone) {
            (FailureCause::Record, false) => {
                entry.mode = RetryMode::Alone;
                Refused::RetryAlone
            }
            (FailureCause::Record, true) => {
                entry.mode = RetryMode::Refused(now_us + REFUSED_AGAIN_US);
                Refused::Stuck(self.stick(seq))
            }
            _ if entry.evidence.are_certain() => {
                entry.mode = RetryMode::Refused(now_us + REFUSED_AGAIN_US);
                self.doubtful.remove(&seq);
                Refused::Unanswered
            }
            _ => {
                self.from = Seq(seq.0 + 1);
                Refused::No
            }
        };
        if planted!(DropPermanent) && matches!(refused, Refused::Stuck(_)) {
            self.unconfirmed_stuck.remove(&seq);
            self.remove(seq);
        }
        self.enqueue(seq);
        refused
    }

    /// Whether the record has failed so often in a batch of its own that its failures no longer count for the
    /// breaker.
    pub(crate) fn is_doubtful(&self, seq: Seq) -> bool {
        let entry = self.entries.get(&seq);
        entry.is_some_and(|entry| entry.evidence.is_any())
    }

    /// Marks a record that the log rejected earlier. It is republished alone, and its failures do not count for the
    /// breaker.
    pub(crate) fn was_refused(&mut self, seq: Seq) {
        let Some(entry) = self.entries.get_mut(&seq) else {
            return;
        };
        entry.evidence = Evidence::CERTAIN;
        let mode = std::mem::replace(&mut entry.mode, RetryMode::Alone);
        self.dequeue(seq, mode);
        self.enqueue(seq);
    }

    /// Marks the record as stuck. Returns the fleet claim to free, unless it was already stuck.
    pub(crate) fn stick(&mut self, seq: Seq) -> Option<CarriedClaim> {
        let entry = self.entries.get_mut(&seq)?;
        self.hopeful.remove(&(entry.kept.first_us, seq));
        if std::mem::replace(&mut entry.stuck, true) {
            return None;
        }
        if !entry.log {
            self.unconfirmed.remove(&seq);
            self.unconfirmed_stuck.insert(seq);
        }
        entry.held
    }

    /// Marks up to `most` entries that are past the deadline as stuck. Returns the fleet claims to
    /// free, and whether more entries may be overdue.
    pub(crate) fn expire(
        &mut self,
        now_us: u64,
        deadline_us: u64,
        most: usize,
    ) -> (Vec<CarriedClaim>, bool) {
        let mut released = Vec::new();
        for _ in 0..most {
            let first = self.hopeful.first().copied();
            match first.filter(|(first_us, _)| now_us.saturating_sub(*first_us) >= deadline_us) {
                Some((_, seq)) => released.extend(self.stick(seq)),
                None => return (released, false),
            }
        }
        (released, true)
    }

    /// Takes the next records to republish. These are a batch within `records_max` and `bytes_max`, or one record
    /// that must go alone, in which case the flag is true. They stay busy until they are confirmed or fail.
    pub(crate) fn take_log(
        &mut self,
        now_us: u64,
        records_max: usize,
        bytes_max: usize,
    ) -> (Vec<Seq>, bool) {
        // Single records and batches take turns. Otherwise many records that are rejected again and again would
        // starve the others.
        let is_others_turn = std::mem::take(&mut self.was_alone) && !self.due_together.is_empty();
        if !is_others_turn && let Some(seq) = self.take_alone(now_us) {
            self.was_alone = true;
            return (vec![seq], true);
        }
        let (behind, before) = (self.from.., ..self.from);
        let due = self.due_together.range(behind);
        let due = due.chain(self.due_together.range(before));
        let taken = self.take(due, records_max, bytes_max);
        for seq in &taken {
            self.due_together.remove(seq);
        }
        self.make_busy(&taken);
        (taken, false)
    }

    fn take_alone(&mut self, now_us: u64) -> Option<Seq> {
        let seq = match self.due_alone.pop_first() {
            Some(seq) => seq,
            None => {
                let first = self.due_refused.first().copied();
                let first = first.filter(|(at, _)| *at <= now_us)?;
                self.due_refused.remove(&first);
                first.1
            }
        };
        self.make_busy(&[seq]);
        self.alone = seq;
        Some(seq)
    }

    /// Takes the next records to write locally. They stay busy until [`PendingSet::landed`] or
    /// [`PendingSet::put_back`].
    pub(crate) fn take_local(&mut self, records_max: usize, bytes_max: usize) -> Vec<Seq> {
        let taken = self.take(self.due_local.iter(), records_max, bytes_max);
        for seq in &taken {
            self.due_local.remove(seq);
        }
        self.make_busy(&taken);
        taken
    }

    fn take<'a>(
        &self,
        due: impl Iterator<Item = &'a Seq>,
        records_max: usize,
        bytes_max: usize,
    ) -> Vec<Seq> {
        let (mut taken, mut bytes) = (Vec::new(), 0);
        for seq in due.take(records_max.max(1)) {
            let len = self.entries.get(seq).map_or(0, |e| e.kept.envelope.len());
            if !taken.is_empty() && bytes + len > bytes_max {
                break;
            }
            bytes += len;
            taken.push(*seq);
        }
        taken
    }

    fn make_busy(&mut self, seqs: &[Seq]) {
        for seq in seqs {
            if let Some(entry) = self.entries.get_mut(seq) {
                entry.busy = true;
            }
        }
    }

    /// Removes a rejected entry if it is locally durable and not busy. Its data remains in the
    /// store. The caller must list its seq as a watermark exception from now on.
    pub(crate) fn park(&mut self, seq: Seq) -> Option<Entry> {
        let entry = self.entries.get(&seq)?;
        if !entry.local || entry.busy || !entry.is_refused() {
            return None;
        }
        self.dequeue(seq, entry.mode);
        self.unconfirmed.remove(&seq);
        self.unconfirmed_stuck.remove(&seq);
        self.remove(seq)
    }

    /// Requeues a record whose local write did not become durable.
    pub(crate) fn put_back(&mut self, seq: Seq) {
        if let Some(entry) = self.entries.get_mut(&seq) {
            entry.busy = false;
            self.enqueue(seq);
        }
    }

    /// Handles a loss of records in the log. Discards all confirmations, and lowers all floors to 0, because
    /// positions from before the loss mean nothing.
    pub(crate) fn log_went_back(&mut self) {
        // Only an entry whose local half is missing can have a confirmation.
        for (seq, floor) in &mut self.local_missing {
            *floor = LogOffset(0);
            let Some(entry) = self.entries.get_mut(seq) else {
                continue;
            };
            if std::mem::replace(&mut entry.log, false) {
                match entry.stuck {
                    true => self.unconfirmed_stuck.insert(*seq),
                    false => self.unconfirmed.insert(*seq),
                };
            }
        }
    }

    /// The entry of a seq.
    pub(crate) fn get(&self, seq: Seq) -> Option<&Entry> {
        self.entries.get(&seq)
    }

    /// The entry of a hook.
    pub(crate) fn by_id(&self, id: HookId) -> Option<(Seq, &Entry)> {
        let seq = *self.by_id.get(&id)?;
        Some((seq, self.entries.get(&seq)?))
    }

    /// The lowest seq that the log has not confirmed and that is not stuck.
    pub(crate) fn lowest_unconfirmed(&self) -> Option<Seq> {
        self.unconfirmed.first().copied()
    }

    /// Stuck seqs that the log has not confirmed, ascending.
    pub(crate) fn stuck_unconfirmed(&self) -> impl Iterator<Item = Seq> + '_ {
        self.unconfirmed_stuck.iter().copied()
    }

    /// The lowest floor of the records that are not locally durable. The offset must stay below it.
    pub(crate) fn floor(&self) -> Option<LogOffset> {
        // The first is the lowest. Floors and seqs both rise in publish order, and a loss of log
        // records resets all floors to 0.
        self.local_missing.values().next().copied()
    }

    /// The number of carried records.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether no record is carried.
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The number of stuck records.
    pub(crate) fn stuck(&self) -> usize {
        self.entries.len() - self.hopeful.len()
    }

    /// The bytes that the entries count against `intake.pending`.
    pub(crate) fn quota_bytes(&self) -> u64 {
        self.quota_bytes
    }

    /// The start time of the oldest entry.
    pub(crate) fn oldest_us(&self) -> Option<u64> {
        self.ages.first().map(|(first_us, _)| *first_us)
    }

    /// Finds one of the oldest entries that is past its deadline and is neither rejected nor busy.
    pub(crate) fn late(&self) -> Option<Seq> {
        let mut oldest = self.ages.iter().take(OVERDUE_SEARCH_MAX);
        let is_late = |seq: &Seq| {
            let entry = self.entries.get(seq);
            entry.is_some_and(|entry| entry.stuck && !entry.is_refused() && !entry.busy)
        };
        oldest.find_map(|(_, seq)| is_late(seq).then_some(*seq))
    }

    /// The number of records that keep failing in a batch of their own, while it is not known whether the record or
    /// the log is the cause.
    pub(crate) fn doubtful(&self) -> usize {
        self.doubtful.len()
    }

    /// The number of records whose republish can serve as the probe of a half-open breaker: those that are locally
    /// durable and not permanently rejected.
    pub(crate) fn probes(&self) -> usize {
        let alone = self.entries.get(&self.alone);
        let is_out = alone.is_some_and(|entry| entry.busy && entry.is_refused());
        let refused = self.due_refused.len() + usize::from(is_out);
        let unpublished = self.local_missing.len();
        (self.entries.len() - refused).saturating_sub(unpublished)
    }
}
