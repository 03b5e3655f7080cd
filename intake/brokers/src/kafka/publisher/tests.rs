//! Tests when a publisher sends a batch or replaces its client, and how the new one takes over.
//! There is no broker, and the tests supply the time.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::task::{Context, Wake, Waker};

use ankusa_intake::attempts::{DEADLINE, Key};
use ankusa_intake::log::{Answer, Class, Outgoing, Publisher, Readiness};
use bytes::Bytes;

use super::next_request::NextRequest;
use super::{FULL, HELD_RECORDS_MAX, KafkaPublisher, Shared};
use crate::kafka::keeper::{self, BlockingJob};
use crate::kafka::raw::RawClient;
use crate::kafka::settings::{KafkaSettings, Sasl, SaslMechanism};

/// Settings without brokers, so that the client produces no events after its initial ones.
pub(super) fn settings(sasl: Option<Sasl>) -> KafkaSettings {
    KafkaSettings {
        brokers: Vec::new(),
        topic: "topic".to_owned(),
        node: "node".to_owned(),
        // Long enough that the library's own clock never expires a record.
        publish_timeout_ms: 300_000,
        max_record_bytes: 1_000_000,
        tls: None,
        sasl,
        sasl_extensions: Vec::new(),
        compression: Default::default(),
        memory_bytes: None,
        learned: Default::default(),
    }
}

pub(super) struct Rig {
    pub(super) publisher: KafkaPublisher,
    pub(super) jobs: Receiver<BlockingJob>,
    pub(super) ready: Arc<AtomicU8>,
    pub(super) files: Arc<AtomicU64>,
}

pub(super) fn rig() -> Rig {
    let (jobs, kept) = sync_channel(8);
    let ready = Arc::new(AtomicU8::new(Readiness::NoLeader as u8));
    let (files, wake) = (Arc::default(), Arc::default());
    let client = RawClient::new(&settings(None), "old", Arc::clone(&wake)).unwrap();
    let shared = Shared {
        core: 0,
        jobs,
        ready: Arc::clone(&ready),
        files_changed: Arc::clone(&files),
        throttle_ms: Arc::default(),
        wake,
    };
    Rig {
        publisher: KafkaPublisher::new(shared, client, 0, &settings(None)).unwrap(),
        jobs: kept,
        ready,
        files,
    }
}

fn record(token: u64) -> Outgoing<'static> {
    Outgoing {
        kind: ankusa_intake::Kind::Hook,
        token,
        shard: 0,
        seq: token,
        id: [0; 16],
        incarnation: 1,
        tenant: b"default",
        source: b"demo",
        value: Bytes::from_static(b"value"),
    }
}

impl Rig {
    /// Publishes one record per token, all with the same deadline.
    pub(super) fn publish(&self, tokens: std::ops::Range<u64>, now_us: u64, deadline_us: u64) {
        let mut records = tokens.map(record);
        self.publisher
            .publish(&mut records, &|_, _| {}, now_us, deadline_us);
    }

    pub(super) fn raise_fatal_error(&self) {
        let client = self.publisher.clients.borrow().client();
        client.raise_fatal_error();
    }

    pub(super) fn poll(&self) -> Vec<Answer> {
        let mut out = Vec::new();
        let mut cx = Context::from_waker(Waker::noop());
        let _ = self.publisher.poll_answers(&mut cx, &mut out);
        out
    }

    /// Lets one publish per second time out. Returns the seconds until the client is replaced, if
    /// it is.
    fn fails_until_replaced(&self, from_s: u64, seconds: u64) -> Option<u64> {
        for second in from_s..from_s + seconds {
            let now_us = second * 1_000_000;
            self.publish(second..second + 1, now_us, now_us + 500_000);
            let mut out = Vec::new();
            self.publisher.tick(now_us + 600_000, &mut out);
            assert!(matches!(out[..], [Answer::Failed { failure, .. }]
                if failure.class == Class::Unavailable));
            if self.is_replaced(now_us + 700_000) {
                return Some(second - from_s);
            }
        }
        None
    }

    /// If a new client was requested, creates it, lets it take over and returns true.
    fn is_replaced(&self, now_us: u64) -> bool {
        let requested = self
            .jobs
            .try_iter()
            .find(|c| matches!(c, BlockingJob::CreateClient { .. }));
        let Some(job) = requested else { return false };
        let before = self.publisher.rebuilds();
        keeper::run(&settings(None), job);
        self.publisher.tick(now_us, &mut Vec::new());
        assert_eq!(self.publisher.rebuilds(), before + 1);
        true
    }
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Release);
    }
}

/// An OAUTHBEARER client queues a token request when it is created. Unless the takeover wakes the
/// task, that queue never empties and no confirmation is ever seen.
#[test]
fn a_client_that_takes_over_with_a_queued_event_is_polled() {
    let Rig {
        publisher,
        jobs,
        files,
        ..
    } = rig();
    let mut out = Vec::new();
    files.fetch_add(1, Ordering::AcqRel);
    publisher.tick(0, &mut out);
    let by_token = settings(Some(Sasl {
        mechanism: SaslMechanism::Oauthbearer,
        username: String::new(),
        password: "token".to_owned(),
        token_file: None,
    }));
    keeper::run(&by_token, jobs.try_recv().unwrap());

    let woken = Arc::new(Woken::default());
    let waker = Waker::from(Arc::clone(&woken));
    let mut cx = Context::from_waker(&waker);
    assert!(publisher.poll_answers(&mut cx, &mut out).is_pending());
    woken.0.store(false, Ordering::Release);
    publisher.tick(0, &mut out);
    assert_eq!(publisher.rebuilds(), 1);
    assert!(woken.0.load(Ordering::Acquire), "the task is not woken");
    assert!(publisher.poll_answers(&mut cx, &mut out).is_pending());
    assert!(publisher.wants_token.get(), "its event is not read");
}

#[test]
fn a_client_that_fails_for_a_minute_although_there_is_a_leader_is_replaced() {
    let rig = rig();
    assert_eq!(rig.fails_until_replaced(1, 90), None, "there is no leader");
    // Failures from long ago do not count.
    rig.ready.store(Readiness::Up as u8, Ordering::Release);
    assert_eq!(rig.fails_until_replaced(200, 59), None);
    assert_eq!(rig.fails_until_replaced(259, 10), Some(1));
    // The new client also gets a full minute.
    assert_eq!(rig.fails_until_replaced(261, 59), None);
}

#[test]
fn a_client_with_a_fatal_error_is_replaced_at_once() {
    let rig = rig();
    rig.raise_fatal_error();
    assert_eq!(rig.poll(), []);
    rig.publisher.tick(1, &mut Vec::new());
    assert!(rig.is_replaced(2));
    rig.poll();
    rig.publisher.tick(3, &mut Vec::new());
    assert!(!rig.is_replaced(4), "the new one is sound");
}

/// If a certificate renewal failed the hooks in flight, three such groups would open the breaker.
#[test]
fn a_client_whose_files_have_changed_keeps_its_records() {
    let rig = rig();
    rig.publish(1..4, 0, 2_000_000);
    rig.files.fetch_add(1, Ordering::AcqRel);
    let mut out = Vec::new();
    rig.publisher.tick(1, &mut out);
    let job = rig
        .jobs
        .try_iter()
        .find(|c| matches!(c, BlockingJob::CreateClient { .. }));
    keeper::run(&settings(None), job.unwrap());
    rig.publisher.tick(2, &mut out);
    assert_eq!((rig.publisher.rebuilds(), out.len()), (1, 0));
    assert_eq!(rig.publisher.outstanding().0, 3);
    rig.publish(4..5, 3, 3_000_000);
    rig.publisher.tick(2_000_001, &mut out);
    let due =
        |answer: &Answer| matches!(answer, Answer::Failed { failure, .. } if *failure == DEADLINE);
    assert_eq!((out.len(), out.iter().all(due)), (3, true));
    assert_eq!(
        rig.publisher.outstanding().0,
        1,
        "the previous client is closed"
    );
    let is_close = |job: &BlockingJob| matches!(job, BlockingJob::CloseClient(_));
    assert!(rig.jobs.try_iter().any(|job| is_close(&job)));
}

#[test]
fn records_wait_for_the_previous_batch_until_it_stalls() {
    let rig = rig();
    let is_waiting = || !rig.publisher.next_request.borrow().is_empty();
    rig.publish(1..3, 0, 2_000_000);
    assert!(!is_waiting());
    rig.publish(3..5, 10, 2_000_000);
    rig.publisher.tick(99_999, &mut Vec::new());
    assert!(is_waiting());
    assert_eq!(rig.publisher.outstanding().0, 4);
    rig.publisher.tick(100_000, &mut Vec::new());
    assert!(!is_waiting());
}

#[test]
fn a_waiting_record_that_times_out_and_is_then_rejected_gets_one_result() {
    let rig = rig();
    rig.publish(1..2, 0, 2_000_000);
    rig.publish(2..3, 0, 10);
    let mut out = Vec::new();
    rig.publisher.tick(10, &mut out);
    let timeout = Answer::Failed {
        token: 2,
        failure: DEADLINE,
    };
    assert_eq!(out, [timeout]);
    rig.raise_fatal_error();
    rig.publisher.tick(100_000, &mut out);
    assert!(rig.publisher.next_request.borrow().is_empty());
    out.extend(rig.poll());
    out.retain(|answer| matches!(answer, Answer::Failed { token: 2, .. }));
    assert_eq!(out, [timeout]);
}

#[test]
fn the_payload_of_a_waiting_record_is_freed_when_its_client_is_closed() {
    for is_replaced in [false, true] {
        let rig = rig();
        rig.publish(1..2, 0, 10);
        let value = Bytes::from(vec![1; 100]);
        let mut records = std::iter::once(Outgoing {
            kind: ankusa_intake::Kind::Hook,
            value: value.clone(),
            ..record(2)
        });
        rig.publisher.publish(&mut records, &|_, _| {}, 0, 10);
        if is_replaced {
            rig.files.fetch_add(1, Ordering::AcqRel);
            rig.publisher.tick(1, &mut Vec::new());
            assert!(rig.is_replaced(2));
        }
        drop(rig.publisher);
        for job in rig.jobs.try_iter() {
            keeper::run(&settings(None), job);
        }
        assert!(value.is_unique(), "replaced: {is_replaced}");
    }
}

#[test]
fn what_does_not_fit_into_the_queue_is_unavailable_at_once() {
    let rig = rig();
    let most = HELD_RECORDS_MAX as u64;
    rig.publish(0..most + 2, 0, 1_000_000);
    let full = |token| Answer::Failed {
        token,
        failure: FULL,
    };
    assert_eq!(rig.poll(), [full(most), full(most + 1)]);
    assert_eq!(rig.publisher.outstanding().0, HELD_RECORDS_MAX);
}

#[test]
#[should_panic(expected = "a key would name another record")]
fn clients_cannot_switch_while_a_record_waits() {
    let mut next_request = NextRequest::new(&settings(None));
    next_request.push(Key(1), &record(1), &|_, _| {});
    next_request.client_switched();
}

#[test]
#[should_panic(expected = "a payload goes to the client once")]
fn a_payload_cannot_go_to_the_client_twice() {
    let rig = rig();
    let mut clients = rig.publisher.clients.borrow_mut();
    let key = clients.add(&record(1), 0, 0, 1).unwrap();
    assert!(clients.produce(key, 0, b"node", &[]).is_ok());
    let _ = clients.produce(key, 0, b"node", &[]);
}

/// With fewer acknowledgements, a confirmed record would be lost with its leader.
#[test]
fn a_producer_waits_for_all_in_sync_replicas() {
    let settings = settings(None);
    let config = settings.producer("core", settings.compression);
    assert_eq!(config.get("acks"), Some("all"));
}
