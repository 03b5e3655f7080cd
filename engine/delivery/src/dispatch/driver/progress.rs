//! Reports the ends of deliveries that a replacement must not repeat, and records in the history those that a lost host
//! has reported. Runs on the shard's core.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use ankusa_wal::{HookId, Seq, SinkNo, planted};

use super::{Dispatch, Dispatcher};
use crate::dispatch::store::backlog::Backlog;
use crate::end::End;
use crate::history::{Event, EventKind};
use crate::sinks::NamedSink;

/// Receives the seq, the sink and the end of a delivery, before the store applies that end.
pub(super) type ReportEnd = Box<dyn Fn(Seq, SinkNo, End)>;

/// A delivery that has ended on a host that was lost afterwards.
pub struct EarlierEnd<'a> {
    pub id: HookId,
    pub sink: SinkNo,
    /// How many sinks the hook has.
    pub sinks: u16,
    /// The number of its [`End`].
    pub end: u8,
    /// It has ended at some time in this period.
    pub period_ms: RangeInclusive<u64>,
    pub dedupe_key: &'a [u8],
    pub body_bytes: u32,
}

impl<B: Backlog + 'static> Dispatch<B> {
    /// Calls `report` for each end that still holds after the loss of this host.
    pub fn report_ends(&self, report: impl Fn(Seq, SinkNo, End) + 'static) {
        self.inner.report_end.get_or_init(|| Box::new(report));
    }

    /// Adds a delivery of a lost host to the history. The details of its attempts are not known.
    pub fn record_earlier_end(&self, earlier: &EarlierEnd<'_>) {
        let is = |end: End| earlier.end == end as u8;
        let kind = match () {
            () if is(End::Delivered) => EventKind::Delivered,
            () if is(End::Purged) || is(End::PurgedCancelled) => EventKind::Ended(End::Purged),
            () => return,
        };
        let at_ms = *earlier.period_ms.end();
        // The ID starts with the time of receipt.
        let received_ms = (u128::from_be_bytes(earlier.id.0) >> 80) as u64;
        let within_ms = at_ms.saturating_sub(received_ms.max(*earlier.period_ms.start()));
        let event = Event {
            within_ms: NonZeroU32::new(within_ms.clamp(1, u32::MAX.into()) as u32),
            sink: earlier.sink,
            sinks: earlier.sinks,
            attempt: u16::from(kind == EventKind::Delivered),
            body_bytes: earlier.body_bytes,
            ..Event::new(earlier.id, at_ms, kind)
        };
        self.inner.record_event(event, earlier.dedupe_key, &[]);
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    #[inline]
    pub(super) fn report_end(&self, seq: Seq, sink: SinkNo, end: End) {
        let Some(report) = self.report_end.get() else {
            return;
        };
        let outlives_host = match end {
            End::Delivered => self.is_off_host(sink),
            End::Purged | End::PurgedCancelled | End::Erased => true,
            // The hook that continues the delivery may exist only on this host.
            End::Moved | End::HandedOver | End::Superseded => {
                planted!(ProgressCoversSuccessors)
            }
            // The node's own settings have decided these, and a replacement decides again.
            End::Filtered | End::Discarded | End::Expired | End::Tested => false,
        };
        if outlives_host {
            report(seq, sink, end);
        }
    }

    /// Whether the sink is known to keep its hooks somewhere else than on this host.
    fn is_off_host(&self, sink: SinkNo) -> bool {
        let plans = self.plans.borrow();
        let sink = plans
            .plan(sink)
            .and_then(|plan| plan.target.as_named_sink());
        sink.is_some_and(NamedSink::is_off_host)
    }
}
