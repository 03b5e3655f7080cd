//! The leases of one shard's pull sinks, and the requests of consumers that change them.
//!
//! A *row* is the delivery of one hook to one sink. A *slice* is the limited amount of work that a task
//! does before it lets other tasks run.
//!
//! A *row ID* is a row's place in the store's index. When a hook leaves the store, a new hook can get its row IDs, but
//! never its seq.
//!
//! The consumers of a *pull sink* fetch its hooks, which they call *messages*, with a request to
//! *receive*. A consumer that has received a message holds a *lease* on its row, during which no other
//! consumer gets it, and a [`Receipt`] with which it can change the lease, or *delete* the message,
//! which confirms the delivery. A leased row is outside the scheduler, so it uses none of the limits on
//! attempts, and its body is not in memory.
//!
//! Invariant: `Leases` has at most one lease per row, and each has exactly one entry in the index
//! by end time. A lease without one would never expire.
//!
//! It does no I/O and reads no clock. Runs on the shard's core.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ankusa_wal::state::RowId;
use ankusa_wal::{Envelope, HookId, Seq, ShardId, SinkNo};
use siphasher::sip::SipHasher13;

use super::row_key::RowKey;
use crate::dispatch::outcome::AttemptCause;

/// Names one receive of one stored hook. It stays valid across restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    pub shard: ShardId,
    pub seq: Seq,
    /// A hash of the hook's ID. A store that is restored from a backup can give the seq to another hook.
    pub hook: u64,
    /// The low bits of the attempt's number.
    pub attempt: u32,
}

impl Receipt {
    pub const HOOK_BITS: u32 = 40;
    pub const ATTEMPT_BITS: u32 = 10;

    pub fn new(shard: ShardId, seq: Seq, id: HookId, attempt: u32) -> Receipt {
        Receipt {
            shard,
            seq,
            hook: Self::hash(id),
            attempt: attempt % (1 << Self::ATTEMPT_BITS),
        }
    }

    fn hash(id: HookId) -> u64 {
        SipHasher13::new().hash(&id.0) % (1 << Self::HOOK_BITS)
    }

    pub(crate) fn is_of_hook(&self, id: HookId) -> bool {
        self.hook == Self::hash(id) || ankusa_wal::planted!(ReceiptIgnoresHookId)
    }

    pub(crate) fn is_of_attempt(&self, attempt: u32) -> bool {
        self.attempt == attempt % (1 << Self::ATTEMPT_BITS)
    }
}

/// A consumer's request about a message that it has received.
pub struct Settlement {
    pub receipt: Receipt,
    /// The time from now at which the lease ends. `None` deletes the message.
    pub length_ms: Option<u64>,
    /// The status or failure of the consumer's handler, with its body or error text.
    pub response: Option<HandlerResponse>,
}

/// What the consumer reports about the handler to which it has passed a message.
pub struct HandlerResponse {
    /// The handler's status, which can also be a success, or the reason why there was none.
    pub cause: AttemptCause,
    /// The start of the response's body, or the error text.
    pub text: String,
}

impl Settlement {
    /// The result if the message no longer exists. A delete succeeds, because it may be a repeated
    /// one.
    pub fn without_message(&self) -> Result<(), LeaseError> {
        self.length_ms.map_or(Ok(()), |_| Err(LeaseError::Unknown))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
pub enum LeaseError {
    #[error(
        "The receipt handle is not valid for this queue, or its message has left the queue or was received again."
    )]
    Unknown,
    #[error("A lease must end within 12 hours of the receive.")]
    TooLong,
    #[error("The node cannot record the change now. Repeat the request.")]
    Busy,
}

/// What the history records of a hook, besides its ID.
#[derive(Default)]
pub struct Summary {
    /// The dedupe key, or empty if the hook has none.
    pub key: Box<[u8]>,
    pub body_bytes: u32,
}

impl Summary {
    pub fn of(hook: &Envelope<'_>) -> Summary {
        Summary {
            key: hook.dedupe_key.unwrap_or_default().into(),
            body_bytes: hook.body.len() as u32,
        }
    }
}

/// Tells the dispatcher that a consumer has received a message.
pub struct Grant {
    pub length_ms: u64,
    /// Counts the lease among those of its sink until it is dropped.
    pub token: Arc<()>,
    pub summary: Summary,
}

/// The attempt that began with a receive, and lasts until its lease ends.
pub(crate) struct LeasedAttempt {
    /// Which attempt of its row it is, from 1.
    pub(crate) number: u32,
    pub(crate) summary: Summary,
}

pub(crate) struct Lease {
    pub(crate) seq: Seq,
    /// The beginning and the end of the lease, on the monotonic clock.
    pub(crate) since_ms: u64,
    pub(crate) until_ms: u64,
    /// The attempt that fails if the lease expires. A *resumed* lease has none: one that was found in the store
    /// after a restart, or that a consumer has extended after it expired.
    pub(crate) attempt: Option<LeasedAttempt>,
    /// Counts the lease among those of its sink until it is dropped.
    pub(crate) _token: Arc<()>,
}

#[derive(Default)]
pub(crate) struct Leases {
    by_sink: BTreeMap<SinkNo, BTreeMap<RowId, Lease>>,
    /// The leases by the time of their end.
    ends: BTreeSet<(u64, SinkNo, RowId)>,
    /// The sinks whose leases are being cancelled, a slice at a time, each with the row at which to
    /// continue.
    cancelled: BTreeMap<SinkNo, RowId>,
    /// The deleted messages that the store may still show as undelivered, because the record of the
    /// delete waits for a commit group. They must not be handed to a consumer again.
    deleted: BTreeSet<RowKey>,
}

impl Leases {
    pub(crate) fn count(&self) -> u32 {
        self.ends.len() as u32
    }

    pub(crate) fn count_of(&self, sink: SinkNo) -> u32 {
        self.by_sink.get(&sink).map_or(0, |rows| rows.len() as u32)
    }

    /// The lease of a row. Row IDs are reused, so the seq must match too.
    pub(crate) fn get(&self, sink: SinkNo, row: RowId, seq: Seq) -> Option<&Lease> {
        self.by_sink
            .get(&sink)?
            .get(&row)
            .filter(|lease| lease.seq == seq)
    }

    pub(crate) fn insert(&mut self, sink: SinkNo, row: RowId, lease: Lease) {
        self.remove(sink, row);
        self.ends.insert((lease.until_ms, sink, row));
        self.by_sink.entry(sink).or_default().insert(row, lease);
    }

    pub(crate) fn remove(&mut self, sink: SinkNo, row: RowId) -> Option<Lease> {
        let lease = self.by_sink.get_mut(&sink)?.remove(&row)?;
        self.ends.remove(&(lease.until_ms, sink, row));
        Some(lease)
    }

    pub(crate) fn note_deleted(&mut self, row: RowKey) {
        self.deleted.insert(row);
    }

    pub(crate) fn is_deleted(&self, row: RowKey) -> bool {
        self.deleted.contains(&row)
    }

    /// Forgets the deletes that the store has applied, from the lowest key up to the first that it has not.
    pub(crate) fn forget_applied_deletes(&mut self, is_applied: impl Fn(RowKey) -> bool) {
        while self.deleted.first().is_some_and(|row| is_applied(*row)) {
            self.deleted.pop_first();
        }
    }

    /// Ends the sink's leases early, after `sink retry` or when it is no longer a pull sink.
    /// [`Leases::pop_ended`] returns them without their attempts, so those do not count as failed.
    pub(crate) fn cancel(&mut self, sink: SinkNo) {
        if self.count_of(sink) > 0 {
            self.cancelled.insert(sink, RowId(0));
        }
    }

    pub(crate) fn next_end_ms(&self) -> Option<u64> {
        self.ends.first().map(|(until_ms, ..)| *until_ms)
    }

    /// Removes and returns one lease that was cancelled or has expired.
    pub(crate) fn pop_ended(&mut self, now_ms: u64) -> Option<(SinkNo, RowId, Lease)> {
        while let Some((sink, from)) = self.cancelled.pop_first() {
            if let Some((&row, _)) = self.by_sink.get(&sink)?.range(from..).next() {
                self.cancelled.insert(sink, RowId(row.0 + 1));
                let lease = self.remove(sink, row)?;
                return Some((
                    sink,
                    row,
                    Lease {
                        attempt: None,
                        ..lease
                    },
                ));
            }
        }
        let &(_, sink, row) = self.ends.first().filter(|end| end.0 <= now_ms)?;
        Some((sink, row, self.remove(sink, row)?))
    }
}
