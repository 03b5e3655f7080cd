//! Owns the records that a *publisher*, one core's producer for the intake log, has not passed to its librdkafka
//! client yet. They wait until the previous produce request has its result or has stalled, or until they fill a
//! request. No I/O; runs on the publisher's core.
//!
//! A request has *stalled* if the leader has confirmed nothing for much longer than a request usually takes.
//!
//! The client waits for more records before it sends any (`linger.ms`). After each batch, the publisher ends that wait
//! with a *flush*, a blocking call on the thread in `flusher`. While that call runs, the client sends records without
//! waiting.
//!
//! Invariant: no record waits here when the publisher replaces its client. A `Key` identifies a record only for one
//! client, and the new client uses the same keys for other records.

use ankusa_intake::attempts::Key;
use ankusa_intake::log::Outgoing;
use ankusa_intake::record::sinks::SinksOf;

use crate::kafka::batch::{self, Batch, Previous, Waiting};
use crate::kafka::settings::KafkaSettings;
use crate::kafka::stall::StallClock;

pub(super) struct NextRequest {
    batch: Batch,
    /// The size of a full request.
    request_bytes: usize,
    /// The last record of the previous batch, until the client reports on it.
    in_flight: Option<Key>,
    /// When the previous batch went to the client.
    sent_us: u64,
    stall: StallClock,
}

impl NextRequest {
    pub(super) fn new(settings: &KafkaSettings) -> NextRequest {
        NextRequest {
            batch: Batch::default(),
            request_bytes: settings.batch_bytes() as usize,
            in_flight: None,
            sent_us: 0,
            stall: StallClock::new(settings.publish_timeout_ms),
        }
    }

    pub(super) fn push(&mut self, key: Key, record: &Outgoing<'_>, sinks: SinksOf<'_>) {
        self.batch.push(key, record, sinks);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batch.is_empty()
    }

    /// Whether to send the records now. `is_flushing` says whether the flush of the previous batch is still running.
    /// That closure is called only if records are waiting and the previous batch has its result.
    ///
    /// A batch counts as in flight until its flush has returned. Otherwise this could happen:
    ///
    /// 1. The core takes the result of batch 1, but the flush has not returned yet on its own thread.
    /// 2. The core begins to pass batch 2 to the client, one record at a time.
    /// 3. The flush still applies, so the client sends the first records of batch 2 without the rest.
    pub(super) fn is_due(&self, is_flushing: impl FnOnce() -> bool, now_us: u64) -> bool {
        if self.is_empty() {
            return false;
        }
        let previous = match self.in_flight.is_some() || is_flushing() {
            false => Previous::Finished,
            true if self.has_stalled(self.sent_us, now_us) => Previous::Stalled,
            true => Previous::InFlight,
        };
        batch::is_due(self.batch.size(), previous, self.request_bytes)
    }

    /// Removes all records, and passes each to `produce`, which returns whether the client has accepted
    /// it. Returns whether it has accepted any.
    pub(super) fn send(
        &mut self,
        node: &[u8],
        now_us: u64,
        mut produce: impl FnMut(Waiting<'_>) -> bool,
    ) -> bool {
        let mut last_accepted = None;
        self.batch.drain(node, |record| {
            let key = record.key;
            if produce(record) {
                last_accepted = Some(key);
            }
        });
        if let Some(key) = last_accepted {
            self.stall.sent(key, now_us);
            self.in_flight = Some(key);
            self.sent_us = now_us;
        }
        last_accepted.is_some()
    }

    /// Notes the current client's report on a record.
    pub(super) fn reported(&mut self, key: Key, is_confirmed: bool, now_us: u64) {
        self.stall.reported(key, is_confirmed, now_us);
        self.in_flight.take_if(|last| *last == key);
    }

    /// Whether a wait that began at `since_us` has had no confirmation for too long.
    pub(super) fn has_stalled(&self, since_us: u64, now_us: u64) -> bool {
        self.stall.has_stalled(since_us, now_us)
    }

    /// Stops waiting for the previous request, because the results of a replaced client do not arrive here.
    pub(super) fn client_switched(&mut self) {
        assert!(self.is_empty(), "a key would name another record");
        self.in_flight = None;
        self.stall.forget_request();
    }
}
