//! The ways in which a hook or a delivery ends. `Dispatch::end` records them.
//!
//! The node drops an event by itself only on a complete input and a definite answer. A missing part, a
//! body of another shape or a peer that did not answer must lead to a delivery or a dead letter.

use ankusa_wal::{Delivery, DeliveryState, HookId, Seq, SinkNo, planted};

/// The numbers are stored and must never be reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum End {
    /// The sink confirmed the hook.
    Delivered = 0,
    /// A filter did not match.
    Filtered = 1,
    /// `debounce` delivers a newer hook instead.
    Superseded = 2,
    /// A pull queue had no consumer for `discard_after_ms`.
    Discarded = 3,
    /// The hook was in quarantine for `quarantine.retention_days`.
    Expired = 4,
    /// An operator deleted a dead letter or a quarantined hook.
    Purged = 5,
    /// An operator erased the hook.
    Erased = 6,
    /// Another node has a copy and delivers it.
    HandedOver = 7,
    /// A replay or a release has stored the hook again, or its elements.
    Moved = 8,
    /// An existing handler has rejected a test hook, or the only attempt of an unsigned one has failed.
    Tested = 9,
    /// An operator deleted a delivery that the sink was not owed: one that they had cancelled, or a mismatch.
    PurgedCancelled = 10,
}

const _: () = assert!(End::Delivered as u8 == ankusa_intake::record::progress::DELIVERED);
const _: () = assert!(End::Erased as u8 == ankusa_intake::record::progress::ERASED);

/// What ends.
#[derive(Clone, Copy)]
pub enum Ending<'a> {
    /// A waiting delivery or a dead letter.
    Delivery {
        seq: Seq,
        sink: SinkNo,
        attempts: u16,
        /// The newer hook, for [`End::Superseded`].
        by: Option<HookId>,
    },
    /// A delivery that is never stored, because the sink does not want the hook.
    Unwanted { id: HookId, sink: SinkNo },
    /// A hook without deliveries: no sink wants it, or it has been deleted from quarantine.
    Hook {
        id: HookId,
        tenant: &'a [u8],
        source: &'a [u8],
        dedupe_key: &'a [u8],
        body_bytes: u32,
    },
}

impl Ending<'_> {
    pub fn delivery(seq: Seq, sink: SinkNo, attempts: u16) -> Self {
        Ending::Delivery {
            seq,
            sink,
            attempts,
            by: None,
        }
    }
}

impl End {
    /// Its number in the hourly counts.
    pub fn counter(self) -> u8 {
        ankusa_wal::state::tally::ENDED + self as u8
    }

    /// The name in the history and in the `state` filter.
    pub fn word(self) -> &'static str {
        match self {
            End::Delivered => "delivered",
            End::Filtered => "skipped",
            End::Superseded => "superseded",
            End::Discarded | End::Tested => "discarded",
            End::Expired => "expired",
            End::Purged | End::PurgedCancelled => "purged",
            End::Erased => "erased",
            End::HandedOver => "handed_over",
            End::Moved => "moved",
        }
    }

    /// The record that finishes a delivery. Use it directly only for [`End::Moved`], which is committed
    /// with other records and has no entry in the history.
    pub fn delivery(self, seq: Seq, sink: SinkNo, attempts: u16, at_ms: u64) -> Delivery {
        Delivery {
            seq,
            sink,
            attempts,
            due_ms: at_ms,
            state: match self {
                End::Delivered => DeliveryState::Delivered,
                _ => DeliveryState::Discarded,
            },
            reason: if planted!(EndWithoutCause) {
                0
            } else {
                self as u8
            },
        }
    }
}
