//! Owns the current librdkafka client of a *publisher*, one core's producer for the intake log, and the client that it
//! has replaced. Each client has its *attempts*. An attempt is one publish of one record, with its payload and
//! deadline. Runs on the publisher's core. Creating and closing a client blocks, so a background thread, the *keeper*,
//! does that.
//!
//! Invariant: a payload outlives the client's use of it. The client does not copy a payload, and may read
//! it until it has reported on the record, which can be long after the attempt's deadline:
//!
//! 1. The client queues a record, and its broker stops reading.
//! 2. The deadline passes. The attempt fails, and the caller drops its reference to the payload.
//! 3. The broker continues, and the client writes the payload to the socket.
//!
//! Only the client's *report*, its result for the record, therefore frees a payload. A replaced client takes its
//! attempts with it.

use std::sync::Arc;
use std::sync::mpsc::SyncSender;

use ankusa_intake::attempts::{Attempts, Key};
use ankusa_intake::log::{Answer, Class, Failure, Outgoing};
use atomic_waker::AtomicWaker;

use super::health::Reason;
use crate::kafka::codes::failure_of;
use crate::kafka::keeper::{BlockingJob, Replacement, RetiredClient};
use crate::kafka::raw::{ClientEvent, RawClient, Report};

/// Limits on the attempts for the current client, whether or not it has them yet.
pub(in crate::kafka) const HELD_RECORDS_MAX: usize = 50_000;
const HELD_BYTES_MAX: usize = 256 << 20;
/// Reports taken from a client per poll, so that other tasks get the core.
const DRAIN_MAX: usize = 1024;

pub(super) const REPLACED: Failure = Failure {
    class: Class::Unavailable,
    reason: "the client was replaced",
};

/// A record that the client has not accepted.
pub(super) struct Refused {
    pub(super) code: i32,
    /// `None` if the attempt has already timed out.
    pub(super) answer: Option<Answer>,
}

pub(super) struct ClientRotation {
    /// `None` only during the drop, which must not destroy a client on the core.
    client: Option<Arc<RawClient>>,
    attempts: Attempts,
    /// The previous client, while its attempts may still be confirmed.
    draining: Option<RetiredClient>,
    replacement: Replacement,
    switches: u64,
    jobs: SyncSender<BlockingJob>,
}

impl ClientRotation {
    pub(super) fn new(client: RawClient, jobs: SyncSender<BlockingJob>) -> ClientRotation {
        ClientRotation {
            client: Some(Arc::new(client)),
            attempts: Attempts::default(),
            draining: None,
            replacement: Replacement::default(),
            switches: 0,
            jobs,
        }
    }

    /// The current client, for work on another thread.
    pub(super) fn client(&self) -> Arc<RawClient> {
        Arc::clone(current(&self.client))
    }

    /// Starts an attempt, unless a limit is reached. `floor` is the known end of the partition, so the record cannot
    /// get a lower position unless the log has lost records.
    pub(super) fn add(
        &mut self,
        record: &Outgoing<'_>,
        floor: u64,
        now_us: u64,
        deadline_us: u64,
    ) -> Option<Key> {
        let (records, bytes) = self.attempts.held();
        let value = &record.value;
        let fits =
            records < HELD_RECORDS_MAX && bytes.saturating_add(value.len()) <= HELD_BYTES_MAX;
        fits.then(|| (self.attempts).add(record.token, floor, now_us, deadline_us, value.clone()))
    }

    /// Passes the payload of an attempt to the current client, with this record key and these headers.
    pub(super) fn produce(
        &mut self,
        key: Key,
        partition: i32,
        record_key: &[u8],
        headers: &[&[u8]],
    ) -> Result<(), Refused> {
        let client = current(&self.client);
        let Some(payload) = self.attempts.lend(key) else {
            panic!("a payload goes to the client once, before it is freed");
        };
        #[expect(unsafe_code, reason = "the payload is not copied")]
        // SAFETY: `attempts` keeps the payload until the one report for `key` is settled. If the client is
        // retired first, `attempts` moves with it. `Bytes` never moves or changes its data.
        let queued = unsafe { client.produce(partition, record_key, headers, payload, key.0) };
        queued.map_err(|code| Refused {
            code,
            answer: self.attempts.settle(key, Err(failure_of(code))),
        })
    }

    /// Takes the current client's events, and settles the attempt of each report. Returns true if more
    /// may be queued.
    pub(super) fn drain(
        &mut self,
        mut on_report: impl FnMut(&Report, Option<Answer>),
        on_event: impl FnMut(ClientEvent),
    ) -> bool {
        let each = |report| on_report(&report, settle(&mut self.attempts, &report));
        current(&self.client).drain(DRAIN_MAX, each, on_event)
    }

    /// Like [`ClientRotation::drain`], for the previous client. Only its results are of interest.
    pub(super) fn drain_previous(&mut self, mut on_answer: impl FnMut(Option<Answer>)) -> bool {
        let Some(RetiredClient { client, attempts }) = &mut self.draining else {
            return false;
        };
        let each = |report| on_answer(settle(attempts, &report));
        client.drain(DRAIN_MAX, each, |_| ())
    }

    /// When the current client's oldest attempt without a result was started.
    pub(super) fn oldest_open_us(&self) -> Option<u64> {
        self.attempts.oldest_open_us()
    }

    /// Fails the current client's attempts whose deadline has passed.
    pub(super) fn expire(&mut self, now_us: u64, out: &mut Vec<Answer>) {
        self.attempts.expire(now_us, out);
    }

    /// Fails the previous client's attempts whose deadline has passed, and closes it once all its attempts have a
    /// result.
    pub(super) fn close_drained(&mut self, now_us: u64, out: &mut Vec<Answer>) {
        if let Some(previous) = &mut self.draining {
            previous.attempts.expire(now_us, out);
        }
        let is_drained =
            |previous: &mut RetiredClient| previous.attempts.oldest_open_us().is_none();
        if let Some(previous) = self.draining.take_if(is_drained) {
            previous.close(&self.jobs);
        }
    }

    /// Asks the keeper for a new client. Returns false if one is already requested or its queue is full.
    pub(super) fn request_client(&self, core: u16, wake: &Arc<AtomicWaker>) -> bool {
        self.replacement.request(&self.jobs, core, wake)
    }

    pub(super) fn take_new_client(&self) -> Option<RawClient> {
        self.replacement.take()
    }

    /// Makes `client` the current one. The old client must have received all its attempts, because only its reports
    /// free their payloads.
    ///
    /// The attempts of a *broken* client, which has had a fatal error or keeps failing, fail at once. A client that is
    /// only outdated, for example by a new certificate, may finish them. Failing them would refuse every hook in
    /// flight, and three such commit groups would open the breaker. Only one old client is kept, so an earlier one is
    /// then closed.
    pub(super) fn switch(&mut self, client: RawClient, reason: Reason, out: &mut Vec<Answer>) {
        let old = self.retire();
        self.client = Some(Arc::new(client));
        self.switches += 1;
        let closing = match reason {
            Reason::Broken => old,
            Reason::Outdated => std::mem::replace(&mut self.draining, old),
        };
        if let Some(mut closing) = closing {
            closing.attempts.give_up(REPLACED, out);
            closing.close(&self.jobs);
        }
    }

    fn retire(&mut self) -> Option<RetiredClient> {
        Some(RetiredClient {
            client: self.client.take()?,
            attempts: std::mem::take(&mut self.attempts),
        })
    }

    pub(super) fn switches(&self) -> u64 {
        self.switches
    }

    /// The number and total size of the payloads that are kept for both clients.
    pub(super) fn held(&self) -> (usize, usize) {
        let (records, bytes) = self.attempts.held();
        let previous = self.draining.as_ref().map(|own| own.attempts.held());
        let (more_records, more_bytes) = previous.unwrap_or_default();
        (records + more_records, bytes + more_bytes)
    }
}

impl Drop for ClientRotation {
    fn drop(&mut self) {
        for client in [self.draining.take(), self.retire()].into_iter().flatten() {
            client.close(&self.jobs);
        }
    }
}

fn current(client: &Option<Arc<RawClient>>) -> &Arc<RawClient> {
    client.as_ref().expect("only the drop leaves no client")
}

fn settle(attempts: &mut Attempts, report: &Report) -> Option<Answer> {
    let outcome = match report.code {
        0 => Ok(report.position),
        code => Err(failure_of(code)),
    };
    attempts.settle(Key(report.opaque), outcome)
}
