//! Drives a publisher from an ordinary thread, and collects its results by token.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::thread::Thread;
use std::time::{Duration, Instant};

use ankusa_intake::{
    Answer, AskError, Asked, Chunk, Failure, From, IntakeLog, Outgoing, Publisher, ReplayRequest,
    wait_for,
};
use bytes::Bytes;

/// The timeout of every wait in a case.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

pub const NODE: &str = "node-a";

/// The operations that the cases need from an adapter. Each harness has a fresh log.
pub trait Harness {
    /// The partition count. A log with one partition ignores partition numbers.
    const PARTITIONS: u32 = 8;
    /// Whether the log stores a republished record only once.
    const DEDUPLICATES: bool = false;
    /// Whether the server leaves other nodes' records out of a replay.
    const FILTERS_BY_NODE: bool = false;
    /// The setting that limits the size of a record.
    const SIZE_SETTING: &str = "max.message.bytes";
    type Publisher: Publisher;
    fn log(&self) -> &dyn IntakeLog;
    fn publisher(&self, partition: u32, node: &str) -> Self::Publisher;
    /// Appends as another writer of the topic would.
    fn append_raw(&self, partition: u32, headers: &[(&str, &[u8])], value: &[u8]);
    /// Removes the records below `position`, as retention would.
    fn drop_below(&self, partition: u32, position: u64);
    /// Deletes the log and recreates it under the same name.
    fn recreate(&self);
}

/// Polls until `condition` holds.
#[track_caller]
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let reached = ankusa_harness::poll(WAIT_TIMEOUT, || condition().then_some(()));
    assert!(reached.is_some(), "timed out waiting for {what}");
}

/// Repeats a request while it times out, as it may on an overloaded machine.
pub fn ask<T>(request: impl Fn() -> Asked<T>) -> Result<T, AskError> {
    retry(|| wait_for(request()))
}

fn retry<T>(attempt: impl Fn() -> Result<T, AskError>) -> Result<T, AskError> {
    let answer = ankusa_harness::poll(WAIT_TIMEOUT, || match attempt() {
        Err(AskError::Unreachable(_)) => None,
        answer => Some(answer),
    });
    answer.unwrap_or_else(attempt)
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

pub struct Driver<P> {
    pub publisher: P,
    /// The sinks that later records name.
    pub sinks: &'static [u8],
    /// The kind of later records.
    pub kind: ankusa_intake::Kind,
    start: Instant,
    pub answers: BTreeMap<u64, Vec<Answer>>,
}

impl<P: Publisher> Driver<P> {
    pub fn new(publisher: P) -> Driver<P> {
        Driver {
            publisher,
            sinks: b"",
            kind: ankusa_intake::Kind::Hook,
            start: Instant::now(),
            answers: BTreeMap::new(),
        }
    }

    pub fn now_us(&self) -> u64 {
        self.start.elapsed().as_micros() as u64
    }

    /// Publishes one group for shard 1, with seqs from `first`. Each record's token is its seq.
    pub fn publish(&self, first: u64, values: &[Bytes], timeout_us: u64) {
        let now = self.now_us();
        let mut records = values.iter().zip(first..).map(|(value, seq)| Outgoing {
            kind: self.kind,
            token: seq,
            shard: 1,
            seq,
            id: id(seq),
            incarnation: 9,
            tenant: b"default",
            source: b"github",
            value: value.clone(),
        });
        let sinks = |_: &Outgoing<'_>, out: &mut Vec<u8>| out.extend(self.sinks);
        (self.publisher).publish(&mut records, &sinks, now, now + timeout_us);
    }

    /// Polls and ticks the publisher until `enough` is true. Panics after the timeout.
    pub fn until(&mut self, what: &str, enough: impl Fn(&BTreeMap<u64, Vec<Answer>>) -> bool) {
        let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
        let mut cx = Context::from_waker(&waker);
        let begun = Instant::now();
        loop {
            let mut out = Vec::new();
            let _ = self.publisher.poll_answers(&mut cx, &mut out);
            self.publisher.tick(self.now_us(), &mut out);
            for answer in out {
                let token = match answer {
                    Answer::Confirmed { token, .. } | Answer::Failed { token, .. } => token,
                };
                self.answers.entry(token).or_default().push(answer);
            }
            if enough(&self.answers) {
                return;
            }
            assert!(
                begun.elapsed() < WAIT_TIMEOUT,
                "no {what}: {:?}",
                self.answers
            );
            std::thread::park_timeout(Duration::from_millis(20));
        }
    }

    /// Publishes a group and returns the first result of each record.
    pub fn commit(&mut self, first: u64, values: &[Bytes]) -> Vec<Answer> {
        self.publish(first, values, WAIT_TIMEOUT.as_micros() as u64);
        let tokens: Vec<u64> = (first..first + values.len() as u64).collect();
        self.until("answer", |got| tokens.iter().all(|t| got.contains_key(t)));
        tokens.iter().map(|t| self.answers[t][0]).collect()
    }

    /// Publishes a group and retries failed records, as a node does. Returns their positions.
    pub fn commit_all(&mut self, first: u64, values: &[Bytes]) -> Vec<u64> {
        let answers = self.commit(first, values);
        let answers = answers.into_iter().zip(first..).zip(values);
        let mut again = |(answer, seq): (Answer, u64), value: &Bytes| match position(answer) {
            Some(at) => at,
            None => self.commit_one(seq, value),
        };
        answers.map(|(one, value)| again(one, value)).collect()
    }

    /// Publishes a record under the same seq until it is confirmed, and returns its position.
    pub fn commit_one(&mut self, seq: u64, value: &[u8]) -> u64 {
        let mut confirmed = None;
        eventually("a confirmation", || {
            self.answers.remove(&seq);
            confirmed = position(self.commit(seq, &[Bytes::copy_from_slice(value)])[0]);
            confirmed.is_some()
        });
        confirmed.unwrap()
    }

    /// Publishes a new record with a deadline of two seconds, and returns its first answer.
    pub fn attempt(&mut self) -> Answer {
        let seq = self.answers.last_key_value().map_or(0, |(seq, _)| seq + 1);
        self.publish(seq, &[Bytes::from(vec![1; 10_000])], 2_000_000);
        self.until("answer", |got| got.contains_key(&seq));
        self.answers[&seq][0]
    }

    /// Publishes new records until one is confirmed.
    pub fn until_confirmed(&mut self) {
        eventually("a confirmation", || position(self.attempt()).is_some());
    }

    /// Publishes a new record that must not be confirmed.
    pub fn failure(&mut self) -> Failure {
        match self.attempt() {
            Answer::Failed { failure, .. } => failure,
            confirmed => panic!("{confirmed:?}"),
        }
    }

    /// Asserts that partition 0 has every confirmed record at the reported position.
    pub fn check_log(&self, log: &dyn IntakeLog) {
        let below = ask(|| log.confirmed_head(0)).unwrap();
        let (chunks, _) =
            retry(|| read_back_to(log, NODE, 0, From::Earliest, Some(below))).unwrap();
        let records = chunks.iter().flat_map(|chunk| &chunk.records);
        let held: BTreeMap<_, _> = records.map(|r| (r.position, r.seq)).collect();
        for (seq, answers) in &self.answers {
            for at in answers.iter().copied().filter_map(position) {
                assert_eq!(held.get(&at), Some(seq), "a confirmed record is missing");
            }
        }
    }
}

/// An id made from a seq.
pub fn id(seq: u64) -> [u8; 16] {
    let mut id = [7; 16];
    id[..8].copy_from_slice(&seq.to_be_bytes());
    id
}

pub fn position(answer: Answer) -> Option<u64> {
    match answer {
        Answer::Confirmed { confirm, .. } => confirm.position,
        Answer::Failed { .. } => None,
    }
}

/// Reads all chunks of a replay.
pub fn read_back(
    log: &dyn IntakeLog,
    node: &str,
    partition: u32,
    from: From,
) -> Result<(Vec<Chunk>, ReplaySummary), AskError> {
    retry(|| read_back_to(log, node, partition, from, None))
}

/// Like [`read_back`], optionally up to a confirmed head, as startup does.
pub fn read_back_to(
    log: &dyn IntakeLog,
    node: &str,
    partition: u32,
    from: From,
    below: Option<u64>,
) -> Result<(Vec<Chunk>, ReplaySummary), AskError> {
    let mut replay = log.replay(ReplayRequest {
        node: node.to_owned(),
        partition,
        from,
        below,
        chunk_records: 100,
        chunk_bytes: 4 << 20,
        is_urgent: false,
    });
    let mut chunks = Vec::new();
    let mut summary = ReplaySummary::default();
    while let Some(chunk) = wait_for(replay.next()) {
        let chunk = chunk?;
        summary.add(&chunk);
        chunks.push(chunk);
    }
    Ok((chunks, summary))
}

/// Counts over a whole replay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplaySummary {
    /// The number of the node's hooks.
    pub records: u64,
    /// The number of skipped records, except those of other nodes.
    pub skipped: u64,
    /// The number of records of other nodes.
    pub other_nodes: u64,
    /// Everything below this position was read.
    pub read_below: u64,
}

impl ReplaySummary {
    /// Adds the counts of one chunk.
    pub fn add(&mut self, chunk: &Chunk) {
        self.records += chunk.records.len() as u64;
        self.read_below = self.read_below.max(chunk.read_below);
        for (label, count) in &chunk.skipped {
            match *label {
                "other_node" => self.other_nodes += count,
                _ => self.skipped += count,
            }
        }
    }
}
