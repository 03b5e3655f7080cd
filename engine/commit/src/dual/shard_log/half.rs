//! The [`LogHalf`] implementation through which a shard's commit task admits and publishes hooks, hands over those
//! that must be carried, and gets the watermark and the offset. The *log half* of a commit is the publish to the
//! intake log, and the *local half* is the write to the WAL.
//!
//! This is on the path of every hook. On success, each record costs one copy into a buffer shared by its group, and
//! no allocation of its own. Runs on the shard's core.
//!
//! A hook's *envelope* is its encoded request. The *head* is the known end of the log, and a record's *floor* is
//! the head at its publish. The offset must stay below the floor of each record that is not durable in the WAL.
//! Each admitted hook counts against `intake.pending` with its size and `ENTRY_BYTES`, the overhead of carrying it.

use std::task::{Context, Poll};

use ankusa_intake::SinksOf;
use ankusa_intake::record::OVERHEAD_BYTES_MAX;
use ankusa_wal::format::envelope;
use ankusa_wal::{HookId, IntakeOffset, LogOffset, Record, Seq, State, Watermark, mutations};
use bytes::Bytes;

use super::super::marks;
use super::super::pending::Kept;
use super::{ENTRY_BYTES, ShardLog, Span};
use crate::claims::{Attached, CarriedClaim};
use crate::group::IntakeRefusal;
use crate::group::driver::{Admitted, LogAnswer, LogHalf};
use crate::group::{Carried, InFlight, Open, OutageShare};

impl LogHalf for ShardLog {
    fn admit(&self, bytes: usize, exact: &dyn Fn() -> usize) -> Result<Admitted, IntakeRefusal> {
        // The log's size limit includes headers and key. Leave room for them, or the log would
        // permanently reject a hook that only just fits.
        let most = self.core.node().settings().max_record_bytes;
        let most = most.saturating_sub(OVERHEAD_BYTES_MAX);
        if bytes > most && exact() > most {
            return Err(IntakeRefusal::RecordTooLarge);
        }
        self.core.admit(bytes as u64 + ENTRY_BYTES)
    }

    fn admit_to_carry(&self, bytes: usize, share: OutageShare) -> Result<Admitted, IntakeRefusal> {
        self.core.admit_to_carry(bytes as u64 + ENTRY_BYTES, share)
    }

    fn unadmit(&self, bytes: usize, admitted: Admitted) {
        self.core.unadmit(bytes as u64 + ENTRY_BYTES, admitted);
    }

    fn free(&self, records: u64, bytes: u64) {
        self.core.free(records, bytes + records * ENTRY_BYTES);
    }

    fn publish(
        &self,
        incarnation: u32,
        bytes: usize,
        copied: Vec<u8>,
        records: &mut dyn Iterator<Item = (Seq, &[u8])>,
        sinks: SinksOf<'_>,
    ) -> LogOffset {
        let floor = self.core.node().head().unwrap_or_default();
        let mut spans = self.spans.borrow_mut();
        spans.clear();
        // `copied` may have the start of the first envelope, which was copied in steps because it is large.
        let mut buffer = copied;
        let mut from = 0;
        for (seq, envelope) in records {
            if buffer.capacity() == 0 {
                buffer.reserve_exact(bytes);
            }
            let have = buffer.len() - from;
            buffer.extend_from_slice(&envelope[have.min(envelope.len())..]);
            let to = from + envelope.len();
            spans.push(Span { seq, from, to });
            from = to;
        }
        if spans.is_empty() {
            return floor;
        }
        let buffer = Bytes::from(buffer);
        let mut records = spans.iter().map(|&Span { seq, from, to }| {
            let value = buffer.slice(from..to);
            let (id, tenant, source) = envelope::peek(&buffer[from..to]);
            self.outgoing(seq, id, incarnation, tenant, source, value)
        });
        self.hand_over(&mut records, sinks);
        floor
    }

    fn poll_answer(&self, cx: &mut Context<'_>) -> Poll<LogAnswer> {
        if let Some(answer) = self.answers.borrow_mut().pop_front() {
            return Poll::Ready(answer);
        }
        let mut waker = self.waker.borrow_mut();
        if !waker.as_ref().is_some_and(|w| w.will_wake(cx.waker())) {
            *waker = Some(cx.waker().clone());
        }
        Poll::Pending
    }

    fn answered(&self, answer: &LogAnswer, in_flight: Option<InFlight>) {
        match in_flight {
            Some(in_flight) => {
                mutations::point("dual.answered");
                self.count(answer, in_flight.started_us);
                self.report_to_breaker(answer, in_flight.is_first_failure);
            }
            None => self.answered_carried(answer),
        }
    }

    fn carry(&self, carried: &Carried<'_>) {
        let mut kept = None;
        carried.item.draft(&mut |draft| {
            let mut bytes = vec![0; envelope::encoded_len(draft)];
            envelope::encode(draft, carried.seq, &mut bytes);
            envelope::assign(&mut bytes, carried.seq, self.writer);
            kept = Some(Kept {
                id: draft.id,
                envelope: Bytes::from(bytes),
                sinks: draft.extra.sinks.into(),
                dedupe_hash: draft.extra.dedupe_hash,
                archive: draft.extra.archive,
                first_us: carried.since_us,
                floor: carried.floor,
                quota_bytes: carried.bytes as u64 + ENTRY_BYTES,
            });
        });
        let Some(mut kept) = kept else { return };
        kept.floor = self.floor_of(carried.seq, carried.floor);
        // A confirmation from before the log lost records does not count. `stale_below` is the first seq after that
        // loss.
        let log = carried.log && carried.seq >= self.stale_below.get();
        let quota_bytes = kept.quota_bytes;
        // After a loss of log records, the republish of all stored hooks may have *parked* this hook while its
        // first publish was in flight. A parked hook is rejected by the log or unreadable, and is tracked outside
        // `pending`. It must not be tracked twice.
        self.parked.forget(carried.seq);
        let mut pending = self.pending.borrow_mut();
        let is_new = pending.carry(carried.seq, kept, carried.local, log);
        drop(pending);
        mutations::point("dual.carried");
        if !is_new {
            self.core.free(1, quota_bytes);
        }
        self.wake_work();
    }

    fn hold(&self, id: HookId, held: CarriedClaim) -> Attached {
        let hold = self.pending.borrow_mut().hold(id, held);
        if hold == Attached::Held {
            self.core.claims().carry(held.claim);
        }
        hold
    }

    fn marks(&self, state: &State, open: Open, next_seq: Seq) -> [Option<Record>; 2] {
        let node = self.core.node();
        // The node's *epoch* increases when the log loses records. No mark may advance until this shard has reset
        // both.
        if self.closed.get() || self.epoch.get() != node.epoch() {
            return [None, None];
        }
        let pending = self.pending.borrow();
        let meta = state.meta();
        let watermark = || -> Option<Watermark> {
            let carried = pending.lowest_unconfirmed();
            let lowest = open.unconfirmed.into_iter().chain(carried).min();
            let stuck = pending.stuck_unconfirmed();
            let new = match self.parked.is_empty() {
                true => marks::watermark(lowest, stuck, next_seq),
                false => {
                    let named = self.parked.named_with(stuck);
                    marks::watermark(lowest, named.into_iter(), next_seq)
                }
            };
            marks::is_ahead(&new, &meta.watermark).then_some(new)
        };
        let offset = || -> Option<IntakeOffset> {
            let in_flight = open.floor.map(|(seq, floor)| self.floor_of(seq, floor));
            let floors = [in_flight, pending.floor()];
            // If another process uses this node ID, the offset must also stay below its unread records.
            let head = node.head()?.min(node.overlap.offset_limit());
            let now = marks::offset(head, floors, meta.offset.hold);
            marks::moved(now, &meta.offset)
        };
        // After a start, the watermark stays until the unconfirmed hooks are queued for a republish, and the offset
        // until recovery has read the log.
        let watermark = self.watermark_on.get().then(watermark).flatten();
        let offset = self.offset_on.get().then(offset).flatten();
        [watermark.map(Record::Watermark), offset.map(Record::Offset)]
    }
}
