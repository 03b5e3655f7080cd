//! Decides which deliveries of a lost host need not be repeated, from the progress records in its intake log.
//!
//! [`Ended`] is the union of those records. [`order`] takes back the deliveries that must be repeated anyway, because an
//! earlier hook of their group is. A replacement and a rescue both use them. No I/O.

pub mod order;

use std::collections::BTreeMap;

use ankusa_intake::ProgressRecord;
use ankusa_intake::record::progress::Progress;
pub use ankusa_intake::record::progress::{DELIVERED, SinkNames};
use ankusa_wal::state::SeqSet;
use ankusa_wal::{Delivery, DeliveryState, Seq, SinkNo, WriterId, mutations};

/// The memory for a range of seqs in a tree.
const RANGE_BYTES: usize = 36;

/// Identifies a hook among all that a node ID has ever had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HookKey {
    /// The shard that has stored it.
    pub shard: u16,
    /// Its writer id, if it has one.
    pub writer: Option<WriterId>,
    /// Its seq.
    pub seq: Seq,
}

impl HookKey {
    /// The hook that a shard has at `seq`.
    pub fn stored(shard: u16, state: &ankusa_wal::State, seq: Seq) -> HookKey {
        HookKey {
            shard,
            writer: state.meta().writer_of(seq),
            seq,
        }
    }
}

/// How a delivery has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct End {
    /// The number under which a store records it, such as [`DELIVERED`].
    pub number: u8,
    /// The time of the newest record with such ends, in Unix milliseconds.
    pub by_ms: u64,
}

impl End {
    /// The record that ends the delivery in a store.
    pub fn delivery(self, seq: Seq, sink: SinkNo, attempts: u16) -> Delivery {
        Delivery {
            seq,
            sink,
            attempts,
            due_ms: self.by_ms,
            state: match self.number {
                DELIVERED => DeliveryState::Delivered,
                _ => DeliveryState::Discarded,
            },
            reason: self.number,
        }
    }
}

#[derive(Clone, Debug)]
struct Entry {
    end: End,
    seqs: SeqSet,
}

/// The entries of one sink, by shard and writer id. There is one for each kind of end.
type OfSink = BTreeMap<(u16, u32), Vec<Entry>>;

/// The deliveries that the progress records of a node name.
#[derive(Clone, Debug)]
pub struct Ended {
    sinks: BTreeMap<SinkNames, OfSink>,
    /// The approximate memory that the ends take.
    bytes: usize,
    bytes_max: usize,
}

fn writer_key(shard: u16, writer: u32) -> (u16, u32) {
    match mutations::is("progress_ignores_writer") {
        true => (shard, 0),
        false => (shard, writer),
    }
}

impl Ended {
    /// When the ends take `bytes_max` of memory, they are forgotten, and their deliveries are repeated.
    pub fn new(bytes_max: usize) -> Ended {
        Ended {
            sinks: BTreeMap::new(),
            bytes: 0,
            bytes_max,
        }
    }

    /// Forgets all ends, so that their deliveries are repeated.
    pub fn clear(&mut self) {
        self.sinks.clear();
        self.bytes = 0;
    }

    /// Whether no record has named a delivery.
    pub fn is_empty(&self) -> bool {
        self.sinks.is_empty()
    }

    /// Adds a record. An invalid one is logged and skipped, which only repeats its deliveries.
    pub fn add(&mut self, record: &ProgressRecord) {
        let progress = match Progress::parse(&record.value) {
            Ok(progress) => progress,
            Err(error) => {
                let position = record.position;
                return tracing::warn!(position, "skipped a progress record: {error}");
            }
        };
        if self.bytes >= self.bytes_max {
            tracing::warn!(
                "the intake log has too many progress records, so the deliveries before position {} are repeated",
                record.position
            );
            self.clear();
        }
        for ends in progress.ends {
            self.bytes += ends.seqs.ranges().count() * RANGE_BYTES;
            let of_sink = self.sinks.entry(ends.names).or_default();
            let entries = (of_sink.entry(writer_key(record.shard, ends.writer))).or_default();
            let end = End {
                number: ends.end,
                by_ms: progress.at_ms,
            };
            match entries.iter_mut().find(|own| own.end.number == end.number) {
                Some(entry) => {
                    entry.end.by_ms = entry.end.by_ms.max(end.by_ms);
                    for (first, last) in ends.seqs.ranges() {
                        entry.seqs.insert_range(first, last);
                    }
                }
                None => entries.push(Entry {
                    end,
                    seqs: ends.seqs,
                }),
            }
        }
    }

    /// The sinks that the records name.
    pub fn sinks(&self) -> impl Iterator<Item = &SinkNames> {
        self.sinks.keys()
    }

    /// Whether a record names a delivery to this sink.
    pub fn has_sink(&self, sink: &SinkNames) -> bool {
        self.sinks.contains_key(sink)
    }

    /// How the delivery of a hook to a sink has ended, if a record names it.
    pub fn of(&self, sink: &SinkNames, hook: HookKey) -> Option<End> {
        let key = writer_key(hook.shard, hook.writer?.get());
        let mut entries = self.sinks.get(sink)?.get(&key)?.iter();
        Some(entries.find(|entry| entry.seqs.contains(hook.seq))?.end)
    }

    /// Forgets that a hook was delivered to a sink, so that it is delivered again.
    pub fn repeat(&mut self, sink: &SinkNames, hook: HookKey) {
        let key = hook
            .writer
            .map(|writer| writer_key(hook.shard, writer.get()));
        let entries = key.and_then(|key| self.sinks.get_mut(sink)?.get_mut(&key));
        for entry in entries.into_iter().flatten() {
            if entry.end.number == DELIVERED {
                entry.seqs.remove(hook.seq);
            }
        }
    }
}
