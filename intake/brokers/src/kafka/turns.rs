//! Holds back the records that the idempotent librdkafka client of an ordered sink cannot send yet. An ordered sink
//! must keep the records of each key in order.
//!
//! Such a client starts no batch for a partition that has five unconfirmed records. If a batch is due meanwhile,
//! librdkafka 2.12 polls without sleeping, which takes one CPU per broker. Records therefore wait here instead. This
//! only saves CPU time, and is not needed to keep the records of a key in order.
//!
//! A *turn* is the right to pass one record to the client. Any thread may take one, and the client's polling thread
//! releases it with the record's result, its *report*.

use std::collections::{HashMap, VecDeque};
use std::ptr::{null, null_mut};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ankusa_ring::lock;
use rdkafka::bindings::rd_kafka_msg_partitioner_murmur2;
use tokio::sync::oneshot;

use crate::producer::Message;

/// The client's `linger.ms`.
pub(super) const LINGER: Duration = Duration::from_millis(2);
/// How long after a batch's first record another may still join it. This is less than `LINGER`, because a later record
/// could miss the batch.
const JOIN_TIME: Duration = Duration::from_micros(1_500);
const UNCONFIRMED_MAX: usize = 5;
/// The client's `batch.size`, less the header of a request.
const BATCH_BYTES: usize = 990_000;
/// Upper bounds on what the encoding adds to a record and to a header.
const RECORD_OVERHEAD: usize = 100;
const HEADER_OVERHEAD: usize = 8;

/// The records that the client has for one partition. Pure.
#[derive(Default)]
struct Load {
    unconfirmed: usize,
    /// When the latest batch got its first record, and its size.
    began: Option<Instant>,
    bytes: usize,
}

impl Load {
    /// Adds a record if the client can send it without waiting for a confirmation.
    fn admit(&mut self, bytes: usize, now: Instant) -> bool {
        let age = self.began.map_or(LINGER, |began| now - began);
        if self.unconfirmed >= UNCONFIRMED_MAX {
            if age >= JOIN_TIME || self.bytes + bytes > BATCH_BYTES {
                return false;
            }
        } else if age >= LINGER {
            self.began = Some(now);
            self.bytes = 0;
        }
        self.unconfirmed += 1;
        self.bytes += bytes;
        true
    }
}

struct Waiting {
    bytes: usize,
    sender: oneshot::Sender<Turn>,
}

#[derive(Default)]
struct Partition {
    load: Load,
    /// The records that wait for a turn. The concurrency limits of the sinks bound its length.
    queue: VecDeque<Waiting>,
}

/// A record's place in the client, which it holds until its report. The default is for a record whose partition is
/// unknown, and limits nothing.
#[derive(Default)]
pub(super) struct Turn(Option<Arc<Mutex<Partition>>>);

impl Turn {
    /// Fails the records that wait for this partition, because this one has timed out. If they went to the client now,
    /// they would get a whole new timeout, and could be stored after their deliveries have failed and been retried.
    pub(super) fn fail_waiting(&self) {
        if let Some(shared) = &self.0 {
            lock(shared).queue.clear();
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let Some(shared) = &self.0 else { return };
        let mut admitted = Vec::new();
        let mut partition = lock(shared);
        let Partition { load, queue } = &mut *partition;
        load.unconfirmed -= 1;
        if load.unconfirmed < UNCONFIRMED_MAX && !queue.is_empty() {
            let now = Instant::now();
            load.began = None;
            queue.retain(|waiting| !waiting.sender.is_closed());
            while queue
                .front()
                .is_some_and(|next| load.admit(next.bytes, now))
            {
                admitted.extend(queue.pop_front());
            }
        }
        // Unlock before sending. If a receiver has just timed out, its turn is dropped in `send`, which takes the lock.
        drop(partition);
        for waiting in admitted {
            let _ = waiting.sender.send(Turn(Some(Arc::clone(shared))));
        }
    }
}

/// The partitions of each topic.
#[derive(Default)]
pub(super) struct Turns(Mutex<HashMap<String, Partitions>>);

type Partitions = Vec<Arc<Mutex<Partition>>>;

impl Turns {
    pub(super) fn set_partitions(&self, topic: String, count: usize) {
        let mut topics = lock(&self.0);
        topics
            .entry(topic)
            .or_default()
            .resize_with(count, Arc::default);
    }

    /// `None` if the record must wait.
    pub(super) fn try_take(&self, message: &Message<'_>) -> Option<Turn> {
        let Some(shared) = self.partition_of(message) else {
            return Some(Turn::default());
        };
        let is_admitted = lock(&shared).admit(size_of_record(message));
        is_admitted.then(|| Turn(Some(shared)))
    }

    /// `None` if a record ahead of this one has timed out.
    pub(super) async fn take(&self, message: &Message<'_>) -> Option<Turn> {
        match self.partition_of(message) {
            Some(shared) => request(&shared, size_of_record(message)).await.ok(),
            None => Some(Turn::default()),
        }
    }

    fn partition_of(&self, message: &Message<'_>) -> Option<Arc<Mutex<Partition>>> {
        let key = message.key.as_deref()?;
        let topics = lock(&self.0);
        let partitions = topics.get(&*message.destination)?;
        let count = i32::try_from(partitions.len())
            .ok()
            .filter(|count| *count > 0)?;
        partitions
            .get(partition_of_key(key, count) as usize)
            .cloned()
    }
}

/// The partition that the client chooses for a key.
#[expect(unsafe_code, reason = "rust-rdkafka does not wrap the partitioner")]
pub(super) fn partition_of_key(key: &[u8], count: i32) -> i32 {
    assert!(count > 0, "a topic has a partition");
    let (key, length) = (key.as_ptr().cast(), key.len());
    // SAFETY: this partitioner reads only the key, and divides by the count.
    unsafe { rd_kafka_msg_partitioner_murmur2(null(), key, length, count, null_mut(), null_mut()) }
}

impl Partition {
    fn admit(&mut self, bytes: usize) -> bool {
        self.queue.is_empty() && self.load.admit(bytes, Instant::now())
    }
}

fn request(shared: &Arc<Mutex<Partition>>, bytes: usize) -> oneshot::Receiver<Turn> {
    let (sender, turn) = oneshot::channel();
    let mut partition = lock(shared);
    if partition.admit(bytes) {
        let is_sent = sender.send(Turn(Some(Arc::clone(shared)))).is_ok();
        assert!(is_sent, "this function holds the receiver");
    } else {
        assert!(partition.load.unconfirmed > 0, "a report will end the wait");
        partition.queue.push_back(Waiting { bytes, sender });
    }
    turn
}

fn size_of_record(message: &Message<'_>) -> usize {
    let headers = message
        .headers()
        .map(|(name, value)| name.len() + value.len() + HEADER_OVERHEAD);
    let key_bytes = message.key.as_deref().map_or(0, <[u8]>::len);
    RECORD_OVERHEAD + key_bytes + message.value.len() + headers.sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::{Arc, BATCH_BYTES, Duration, Instant, LINGER, Load, lock, oneshot, request};

    #[test]
    fn beyond_five_records_only_those_of_the_open_batch_are_admitted() {
        let start = Instant::now();
        for (bytes, interval, expected) in [
            (10_000, Duration::ZERO, 99),
            (10_000, Duration::from_micros(100), 15),
            (10_000, LINGER, 5),
            (2_000_000, Duration::ZERO, 5),
        ] {
            let mut load = Load::default();
            let admitted = (0..200).filter(|number| load.admit(bytes, start + interval * *number));
            assert_eq!(admitted.count(), expected, "{bytes} {interval:?}");
        }
    }

    #[test]
    fn a_timeout_fails_the_waiting_records_and_admits_later_ones() {
        let shared = Arc::default();
        let mut sent = Vec::from_iter((0..5).map(|_| request(&shared, BATCH_BYTES)));
        let mut waiting = request(&shared, 10_000);
        sent[0]
            .try_recv()
            .expect("the first has a turn")
            .fail_waiting();
        assert!(matches!(
            waiting.try_recv(),
            Err(oneshot::error::TryRecvError::Closed)
        ));
        assert!(request(&shared, 10_000).try_recv().is_ok());
    }

    #[test]
    fn a_report_admits_the_next_batch_without_the_records_that_have_timed_out() {
        let shared = Arc::default();
        let mut sent = Vec::from_iter((0..5).map(|_| request(&shared, BATCH_BYTES)));
        drop(request(&shared, BATCH_BYTES));
        let waiting = Vec::from_iter((0..150).map(|_| request(&shared, 10_000)));
        let admitted = || waiting.iter().take_while(|turn| !turn.is_empty()).count();
        assert_eq!(admitted(), 0);
        sent.clear();
        assert_eq!(admitted(), 99);
        drop(waiting);
        let partition = lock(&shared);
        assert!(partition.queue.is_empty() && partition.load.unconfirmed == 0);
    }
}
