//! A shard's part of the dual commit. It publishes the shard's hooks to the intake log, keeps the carried ones in
//! the *pending set*, and computes the watermark and the offset. A carried hook's claim is promoted only when both
//! *halves* of its commit, the WAL write and the publish, are complete.
//!
//! A *probe* of the breaker is a publish that tests whether the intake log works again.
//!
//! The shard's commit task calls it through [`LogHalf`]. The other methods serve the *reconciler*, which retries
//! missing halves, and the *feeder*, which queues stored hooks that may be missing from the log. All run on the
//! shard's core. It does no disk I/O, so it is not generic over the disk.
//!
//! The *epoch* increases whenever the log is found to have lost records. Confirmations and positions from an
//! earlier epoch must not be used. A *parked* hook is one that the log rejects permanently or that cannot be read,
//! and that is tracked outside the pending set. The *pending limits* are those of `intake.pending`. A hook's
//! *envelope* is its encoded request, which is the same in the WAL and in the log.

mod answered;
mod half;
mod parked;
mod progress;
mod quarantine;
mod stuck_warnings;

use std::cell::{Cell, Ref, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use ankusa_intake::record::OVERHEAD_BYTES_MAX;
use ankusa_intake::{Answering, Kind, Outgoing, SinksOf};
use ankusa_wal::format::envelope;
use ankusa_wal::state::RowState;
use ankusa_wal::{HookId, LogOffset, Seq, ShardId, State, WriterId, mutations, planted};
use bytes::Bytes;

use self::parked::Parked;
use super::core_log::{ANOTHER_LOG, CoreLog, Token};
use super::node_log::PendingSums;
use super::pending::{Entry, Kept, PendingSet, Progress};
use super::progress::ShardProgress;
use super::reconciler::{Actions, Reconciler, Stuck};
use crate::claims::{Attached, CarriedClaim};
use crate::dual::Half;
use crate::group::driver::{LogAnswer, LogHalf};
use crate::group::log_half::name_sinks;

pub(super) use parked::RepublishState;

/// The memory overhead charged per carried record, for its entry and its index nodes.
pub(super) const ENTRY_BYTES: u64 = 512;

/// The commit state of a hook with a missing half.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Halves {
    /// The hook's seq.
    pub seq: Seq,
    /// `both_pending`, `half_local` or `half_log`.
    pub state: &'static str,
    /// The hook is past the reconcile deadline, or the log rejects it permanently.
    pub stuck: bool,
    /// How long the hook has been incomplete, in milliseconds.
    pub age_ms: u64,
}

/// Statistics on a shard's incomplete hooks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardFacts {
    /// The number of hooks with a missing half.
    pub carried: u64,
    /// How many of the carried hooks are stuck.
    pub stuck: u64,
    /// The bytes that carried hooks count against the pending limit.
    pub(crate) carried_bytes: u64,
    /// The age of the oldest carried hook, in milliseconds.
    pub oldest_ms: u64,
    /// The number of hooks that could not be read for a republish.
    pub unreadable: u64,
}

/// Where a record's envelope lies in the buffer that the records of one publish share.
#[derive(Clone, Copy)]
struct Span {
    seq: Seq,
    from: usize,
    to: usize,
}

/// The log half of one shard.
pub struct ShardLog {
    id: ShardId,
    writer: WriterId,
    core: Rc<CoreLog>,
    pending: RefCell<PendingSet>,
    reconciler: RefCell<Reconciler>,
    answers: RefCell<VecDeque<LogAnswer>>,
    /// Wakes the shard's commit task.
    waker: RefCell<Option<Waker>>,
    /// Wakes the shard's reconciler task.
    work_waker: RefCell<Option<Waker>>,
    work_due: Cell<bool>,
    flushed_us: Cell<u64>,
    flush_due: Cell<bool>,
    /// Scratch space for one publish call: each record's range in the shared buffer.
    spans: RefCell<Vec<Span>>,
    /// The watermark may advance, because every hook that may be missing from the log has been
    /// queued for a republish.
    watermark_on: Cell<bool>,
    /// The offset may advance, because recovery has read the log.
    offset_on: Cell<bool>,
    /// The log epoch that the stored watermark and offset refer to.
    pub(super) epoch: Cell<u64>,
    /// The epoch in which the shard was opened.
    opened_in: u64,
    /// Seqs below this were assigned before the log last lost records. Their original confirmations are invalid,
    /// and so are the log positions that were noted at their publish.
    stale_below: Cell<Seq>,
    parked: Parked,
    progress: RefCell<ShardProgress>,
    /// The quarantined requests that wait for the result of their publish.
    quarantined: RefCell<BTreeMap<Seq, Answering<bool>>>,
    closed: Cell<bool>,
}

impl ShardLog {
    /// Creates the state of a shard, and registers it with the log of its core.
    pub fn new(id: ShardId, writer: WriterId, core: Rc<CoreLog>) -> Rc<ShardLog> {
        let shard = Rc::new(ShardLog {
            id,
            writer,
            epoch: Cell::new(core.node().epoch()),
            opened_in: core.node().epoch(),
            core,
            pending: RefCell::default(),
            reconciler: RefCell::default(),
            answers: RefCell::default(),
            waker: RefCell::new(None),
            work_waker: RefCell::new(None),
            work_due: Cell::new(false),
            flushed_us: Cell::new(0),
            flush_due: Cell::new(false),
            spans: RefCell::default(),
            watermark_on: Cell::new(false),
            offset_on: Cell::new(false),
            stale_below: Cell::new(Seq(0)),
            parked: Parked::default(),
            progress: RefCell::default(),
            quarantined: RefCell::default(),
            closed: Cell::new(false),
        });
        shard.core.attach(&shard);
        shard
    }

    /// The id of the shard.
    pub fn id(&self) -> ShardId {
        self.id
    }

    /// The log state that this shard shares with the others on its core.
    pub fn core(&self) -> &Rc<CoreLog> {
        &self.core
    }

    /// Records that recovery has read the log up to position `below`. A later confirmation at a lower position
    /// shows that the log lost records.
    pub fn has_read_below(&self, below: u64) {
        // If the epoch has changed, the position refers to the log as it was before the loss.
        if self.is_in(self.core.node().epoch()) {
            self.core.has_read_below(below);
        }
    }

    /// Lets the offset advance, once recovery has read the log. Until this call it keeps its stored value.
    pub fn offset_may_move(&self) {
        self.offset_on.set(true);
    }

    /// The commit state of a hook in the pending set, or `None` for any other hook.
    pub fn halves(&self, id: HookId) -> Option<Halves> {
        let pending = self.pending.borrow();
        let (seq, entry) = pending.by_id(id)?;
        let age_us = self.now_us().saturating_sub(entry.kept.first_us);
        Some(Halves {
            seq,
            state: entry.done().word(),
            stuck: entry.is_stuck(),
            age_ms: age_us / 1000,
        })
    }

    /// The current statistics on incomplete hooks, including those that are parked.
    pub fn facts(&self) -> ShardFacts {
        let pending = self.pending.borrow();
        let parked = self.parked.refused();
        ShardFacts {
            carried: (pending.len() + parked) as u64,
            stuck: (pending.stuck() + parked) as u64,
            carried_bytes: pending.quota_bytes(),
            oldest_ms: self.oldest_ms(&pending, self.now_us()),
            unreadable: self.parked.unreadable() as u64,
        }
    }

    fn oldest_ms(&self, pending: &PendingSet, now_us: u64) -> u64 {
        let oldest = pending
            .oldest_us()
            .into_iter()
            .chain(self.parked.since_us());
        let oldest = oldest.min();
        oldest.map_or(0, |since_us| now_us.saturating_sub(since_us) / 1000)
    }

    pub(super) fn now_us(&self) -> u64 {
        self.core.host().mono_us()
    }

    pub(super) fn pending(&self) -> Ref<'_, PendingSet> {
        self.pending.borrow()
    }

    /// The sinks of the pending hooks.
    pub fn pending_sinks(&self) -> Vec<ankusa_wal::SinkNo> {
        self.pending().sinks().collect()
    }

    /// Ends the tasks of this shard.
    pub fn close(&self) {
        self.closed.set(true);
        self.wake_work();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.get()
    }

    /// Queues a publish result for the commit task. The caller must then call `ShardLog::wake`.
    pub fn receive(&self, answer: LogAnswer) {
        if answer.seq == progress::SEQ {
            return self.answered_progress(&answer);
        }
        if !self.answered_quarantined(&answer) {
            self.answers.borrow_mut().push_back(answer);
        }
    }

    pub(super) fn wake(&self) {
        if !self.answers.borrow().is_empty()
            && let Some(waker) = self.waker.borrow_mut().take()
        {
            waker.wake();
        }
    }

    pub(super) fn wake_work(&self) {
        self.work_due.set(true);
        if let Some(waker) = self.work_waker.borrow_mut().take() {
            waker.wake();
        }
    }

    /// Ready when the reconciler task has been woken.
    pub(super) fn poll_work(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.work_due.replace(false) {
            return Poll::Ready(());
        }
        *self.work_waker.borrow_mut() = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Whether the shard's stored watermark and offset belong to `epoch`. After a loss of records, that is true
    /// only once their reset is durable.
    pub fn is_in(&self, epoch: u64) -> bool {
        self.epoch.get() == epoch
    }

    /// The epoch in which the shard was opened, which was before startup read the log.
    pub fn opened_in(&self) -> u64 {
        self.opened_in
    }

    /// Returns true once per flush interval, when the watermark and offset must be written even if
    /// the shard is idle.
    pub(super) fn take_flush(&self) -> bool {
        self.flush_due.replace(false)
    }

    pub(super) fn tick(&self, now_us: u64) {
        self.tick_progress(now_us);
        let settings = self.core.node().settings();
        if now_us.saturating_sub(self.flushed_us.get()) >= settings.offset_flush_us {
            self.flushed_us.set(now_us);
            self.flush_due.set(true);
        }
        let is_behind = self.epoch.get() != self.core.epoch();
        if self.flush_due.get() || is_behind || !self.pending.borrow().is_empty() {
            self.wake_work();
        }
    }

    /// Adds this shard's counts to `sums`. Returns how many of its records can serve as the probe of a half-open
    /// breaker.
    pub(super) fn add_to(&self, sums: &mut PendingSums, now_us: u64) -> u64 {
        let pending = self.pending.borrow();
        let parked = self.parked.refused();
        sums.carried += (pending.len() + parked) as u64;
        sums.stuck += (pending.stuck() + parked) as u64;
        sums.oldest_ms = sums.oldest_ms.max(self.oldest_ms(&pending, now_us));
        sums.doubtful += pending.doubtful() as u64;
        pending.probes() as u64
    }

    /// Asks the reconciler for its next actions, and logs a hook that is past its deadline.
    pub(super) fn decide(&self) -> Actions {
        let settings = self.core.node().settings();
        let actions = self.reconciler.borrow_mut().decide(
            &mut self.pending.borrow_mut(),
            self.now_us(),
            settings.reconcile_deadline_us,
            settings.group_bytes_max,
        );
        let late = self.pending.borrow().late();
        if let Some(seq) = late {
            self.warn_of_stuck(seq, Stuck::Late, "past intake.reconcile_deadline_ms");
        }
        actions
    }

    /// Starts one more publish attempt for each of these carried records.
    pub(super) fn republish(&self, seqs: &[Seq], state: &State) {
        let pending = self.pending.borrow();
        let found = seqs.iter().filter_map(|seq| {
            let entry = pending.get(*seq)?;
            Some((*seq, entry.kept.envelope.clone()))
        });
        let records: Vec<(Seq, Bytes)> = found.collect();
        drop(pending);
        let mut records = records.iter().map(|(seq, value)| {
            let (id, tenant, source) = envelope::peek(value);
            let incarnation = state.meta().incarnation_of(*seq).unwrap_or(0);
            self.outgoing(*seq, id, incarnation, tenant, source, value.clone())
        });
        self.hand_over(&mut records, &|record, out| {
            let (seq, pending) = (Seq(record.seq), self.pending.borrow());
            match pending.get(seq).map(|entry| &entry.kept.sinks) {
                Some(sinks) if !sinks.is_empty() => name_sinks(state, sinks.iter().copied(), out),
                // The feeder queues a hook without its sinks, so take its unfinished deliveries from the index.
                _ => {
                    let rows = state
                        .slot_of_seq(seq)
                        .into_iter()
                        .flat_map(|slot| state.rows(slot));
                    let rows = rows.map(|row| state.row(row));
                    let unfinished = rows.filter(|row| row.state != RowState::Finished);
                    name_sinks(state, unfinished.map(|row| row.sink), out);
                }
            }
        });
        mutations::point("dual.republished");
    }

    /// The record to publish. `incarnation` is a number that each restore of the store increases. The token comes
    /// back with the result, and identifies the attempt.
    fn outgoing<'a>(
        &self,
        seq: Seq,
        id: HookId,
        incarnation: u32,
        tenant: &'a [u8],
        source: &'a [u8],
        value: Bytes,
    ) -> Outgoing<'a> {
        let token = Token {
            shard: self.id.0,
            epoch: Token::epoch_of(self.core.epoch()),
            seq: seq.0,
        };
        Outgoing {
            kind: Kind::Hook,
            token: token.pack(),
            shard: self.id.0,
            seq: seq.0,
            id: id.0,
            incarnation,
            tenant: if tenant.is_empty() {
                b"default"
            } else {
                tenant
            },
            source,
            value,
        }
    }

    /// Starts the publish of `records`. Each record also names the sinks of its hook, so that a replacement host
    /// with an outdated configuration does not skip one. A progress record that is waiting follows them.
    fn hand_over(&self, records: &mut dyn Iterator<Item = Outgoing<'_>>, sinks: SinksOf<'_>) {
        let (now_us, settings) = (self.now_us(), self.core.node().settings());
        // Omit the names of the sinks if they would make the record too large, because the log would then reject it
        // permanently.
        let if_they_fit = |record: &Outgoing<'_>, out: &mut Vec<u8>| {
            if record.kind != Kind::Hook {
                return;
            }
            let before = out.len();
            sinks(record, out);
            let bytes = record.value.len() + OVERHEAD_BYTES_MAX + out.len() - before;
            if bytes > settings.max_record_bytes {
                out.truncate(before);
            }
        };
        let deadline_us = now_us + settings.publish_timeout_us;
        let publisher = self.core.publisher();
        match self.take_progress() {
            None => publisher.publish(records, &if_they_fit, now_us, deadline_us),
            Some(progress) => {
                let records = &mut records.chain([progress]);
                publisher.publish(records, &if_they_fit, now_us, deadline_us);
            }
        }
        mutations::point("dual.published");
    }

    /// Handles the end of a local write of `seqs`. Those not in `durable` are queued again.
    pub(super) fn wrote(&self, seqs: &[Seq], durable: &[Seq]) {
        for seq in seqs {
            if !durable.contains(seq) {
                self.pending.borrow_mut().put_back(*seq);
                continue;
            }
            let progress = self.pending.borrow_mut().landed(*seq);
            if !matches!(progress, Progress::Unknown) {
                self.core.observer().reconciled(Half::Local);
            }
            self.progressed(progress);
        }
        let settings = self.core.node().settings();
        let (now_us, most_us) = (self.now_us(), settings.probe_us);
        let mut reconciler = self.reconciler.borrow_mut();
        reconciler.wrote(!durable.is_empty(), now_us, most_us);
        drop(reconciler);
        self.wake_work();
    }

    /// If both halves are now complete, promotes the claim and frees the record's pending capacity.
    fn progressed(&self, progress: Progress) {
        let Progress::Complete(entry) = progress else {
            return;
        };
        self.promote(entry.claim());
        mutations::point("dual.completed");
        self.free_pending_share(&entry);
    }

    /// Returns the entry's share of the pending limits, if it has one.
    fn free_pending_share(&self, entry: &Entry) {
        if entry.kept.quota_bytes > 0 {
            self.core.free(1, entry.kept.quota_bytes);
        }
    }

    fn promote(&self, held: Option<CarriedClaim>) {
        if let Some(held) = held {
            let now_s = (self.core.host().steady_ms() / 1000) as u32;
            // This has no effect if another hook has taken the key meanwhile.
            self.core.claims().promote(held.claim, held.expiry_s, now_s);
        }
    }

    /// Frees the claims in Redis of hooks that have become stuck, so that another node can accept the provider's
    /// retry. This node keeps its own claims and answers retries with `intake_pending`, because a second hook would
    /// only get stuck as well.
    pub(super) fn release_fleet(&self, claims: &[CarriedClaim]) {
        for held in claims {
            // The claim of a hook that the feeder has queued may be promoted. Make it pending again, so that no
            // retry is acknowledged as a duplicate of a hook with one copy.
            self.core.claims().carry(held.claim);
            self.core.claims().release_fleet(held.claim);
        }
    }

    /// Queues a locally durable hook for a republish. Returns false if the pending limits are
    /// reached, unless `even_without_room` is set, in which case the hook is queued without being
    /// counted.
    ///
    /// If the hook becomes stuck, its claim `held` returns to pending. A retry must not be answered
    /// as a duplicate while the hook is stored in only one place.
    pub(super) fn feed(
        &self,
        seq: Seq,
        mut kept: Kept,
        held: Option<CarriedClaim>,
        even_without_room: bool,
    ) -> bool {
        if self.pending.borrow().get(seq).is_some() {
            return true;
        }
        let (node, bytes) = (self.core.node(), kept.envelope.len() as u64 + ENTRY_BYTES);
        kept.quota_bytes = match self.core.lease.take(&node.limits, bytes) {
            true => bytes,
            false if even_without_room => 0,
            false => return false,
        };
        let refused = self.parked.forget(seq);
        kept.first_us = refused.map_or(kept.first_us, |refused| refused.since_us);
        let id = kept.id;
        let mut pending = self.pending.borrow_mut();
        pending.carry(seq, kept, true, false);
        if let Some(held) = held {
            pending.hold(id, held);
        }
        if refused.is_some() {
            // The hook was parked as rejected. Its claim in Redis is already freed, and it must remain an exception
            // of the watermark.
            pending.stick(seq);
            pending.was_refused(seq);
        }
        drop(pending);
        self.wake_work();
        true
    }

    /// Handles a loss of log records. Discards the confirmations of seqs below `next_seq`, and
    /// stops the watermark until all stored hooks have been queued for a republish.
    pub fn freeze(&self, next_seq: Seq) {
        self.watermark_on.set(false);
        self.stale_below.set(next_seq);
        self.pending.borrow_mut().log_went_back();
        // Also discard confirmations that the commit task has not processed yet.
        let mut answers = self.answers.borrow_mut();
        answers.retain(|answer| !answer.is_late);
        for answer in answers.iter_mut().filter(|answer| answer.result.is_ok()) {
            answer.result = Err(ANOTHER_LOG);
        }
    }

    /// The lowest position that the record of `seq` can have, if the log's known end was `head` at its publish. A
    /// head from before the log lost records is meaningless, so the bound is then 0.
    fn floor_of(&self, seq: Seq, head: LogOffset) -> LogOffset {
        match seq < self.stale_below.get() {
            true => LogOffset(0),
            false => head,
        }
    }

    /// Lets the watermark advance, once every hook not known to be in the log in `epoch` is queued
    /// for a republish. Does nothing if the log has lost records since, because all hooks are then
    /// queued again.
    pub(super) fn watermark_may_move(&self, epoch: u64) {
        if self.core.node().epoch() == epoch {
            self.watermark_on.set(true);
        }
    }
}

/// Attaches an incomplete hook's claim to its carried record. `half` is true if one half has succeeded. Only a
/// deliberate bug of the mutation tests looks at that argument.
pub fn settle_carried(log: &dyn LogHalf, id: HookId, held: CarriedClaim, half: bool) -> Attached {
    if half && planted!(PromoteOnOneHalf) {
        return Attached::Completed;
    }
    log.hold(id, held)
}
