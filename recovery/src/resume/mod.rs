//! Decides which deliveries of a lost host need not be repeated, from the progress records in its intake log.
//!
//! [`Ended`] is the union of those records. [`order`] takes back the deliveries that must be repeated anyway, because an
//! earlier hook of their group is. A replacement and a rescue both use them. No I/O.

pub mod order;
mod ranges;

use std::collections::BTreeMap;

use ankusa_intake::ProgressRecord;
pub use ankusa_intake::record::progress::{DELIVERED, SinkNames};
use ankusa_intake::record::progress::{ERASED, Progress};
use ankusa_wal::state::SeqSet;
use ankusa_wal::{Delivery, DeliveryState, Seq, SinkNo, WriterId, planted};

use self::ranges::Ranges;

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
    /// The time of its progress record, in Unix milliseconds.
    pub by_ms: u64,
    /// It has not ended before this time.
    pub since_ms: u64,
    /// The incarnation of the host that has ended it.
    incarnation: u32,
    /// A later host has purged or erased a delivery to the same sink. It may have begun to repeat the hook's group
    /// because of that delivery.
    precedes_removal: bool,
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

/// The ends at one sink of the hooks that one writer has stored in one shard.
#[derive(Clone, Debug, Default)]
struct OfWriter {
    /// By the incarnation that has ended them. The values are indexes of [`Ended::ends`].
    ranges: BTreeMap<u32, Ranges>,
    /// The hooks that are delivered again.
    repeated: SeqSet,
}

#[derive(Clone, Debug, Default)]
struct OfSink {
    /// By shard and writer id.
    writers: BTreeMap<(u16, u32), OfWriter>,
    /// The highest incarnation that has purged or erased a delivery.
    removed_in: u32,
}

/// The deliveries that the progress records of a node name.
#[derive(Clone, Debug)]
pub struct Ended {
    sinks: BTreeMap<SinkNames, OfSink>,
    ends: Vec<End>,
    /// The highest incarnation of any record.
    incarnation: u32,
    /// The approximate memory that the ends take.
    bytes: usize,
    bytes_max: usize,
    has_only_erasures: bool,
}

fn writer_key(shard: u16, writer: u32) -> (u16, u32) {
    match planted!(ProgressIgnoresWriter) {
        true => (shard, 0),
        false => (shard, writer),
    }
}

impl Ended {
    /// When the ends take `bytes_max` of memory, they are forgotten, and their deliveries are repeated.
    pub fn new(bytes_max: usize) -> Ended {
        Ended {
            sinks: BTreeMap::new(),
            ends: Vec::new(),
            incarnation: 0,
            bytes: 0,
            bytes_max,
            has_only_erasures: false,
        }
    }

    /// Like [`Ended::new`], but it ignores every end except an erasure.
    pub fn of_erasures(bytes_max: usize) -> Ended {
        Ended {
            has_only_erasures: true,
            ..Ended::new(bytes_max)
        }
    }

    /// Forgets all ends, so that their deliveries are repeated.
    pub fn clear(&mut self) {
        self.sinks.clear();
        self.ends.clear();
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
        self.incarnation = self.incarnation.max(progress.incarnation);
        let incarnation = match planted!(ProgressJoinsHosts) {
            true => 0,
            false => progress.incarnation,
        };
        for ends in progress.ends {
            if self.has_only_erasures && ends.end != ERASED {
                continue;
            }
            let end = End {
                number: ends.end,
                by_ms: progress.at_ms,
                since_ms: progress.since_ms,
                incarnation,
                precedes_removal: false,
            };
            if self.ends.last() != Some(&end) {
                self.ends.push(end);
                self.bytes += size_of::<End>();
            }
            let of_sink = self.sinks.entry(ends.names).or_default();
            if end.number != DELIVERED {
                of_sink.removed_in = of_sink.removed_in.max(incarnation);
            }
            let of_writer = of_sink.writers.entry(writer_key(record.shard, ends.writer));
            let ranges = of_writer
                .or_default()
                .ranges
                .entry(incarnation)
                .or_default();
            for (first, last) in ends.seqs.ranges() {
                self.bytes += RANGE_BYTES * ranges.fill(first, last, self.ends.len() as u32 - 1);
            }
        }
    }

    /// The highest incarnation that has written a record. A replacement must take a higher one.
    pub fn incarnation(&self) -> u32 {
        self.incarnation
    }

    /// The sinks that the records name.
    pub fn sinks(&self) -> impl Iterator<Item = &SinkNames> {
        self.sinks.keys()
    }

    /// Whether a record names a delivery to this sink.
    pub fn has_sink(&self, sink: &SinkNames) -> bool {
        self.sinks.contains_key(sink)
    }

    /// How the delivery of a hook to a sink has ended, according to the last host whose records name it.
    pub fn of(&self, sink: &SinkNames, hook: HookKey) -> Option<End> {
        let of_sink = self.sinks.get(sink)?;
        let of_writer = (of_sink.writers).get(&writer_key(hook.shard, hook.writer?.get()))?;
        let mut newest_first = of_writer.ranges.values().rev();
        let end = self.ends[newest_first.find_map(|ranges| ranges.get(hook.seq))? as usize];
        (!of_writer.repeated.contains(hook.seq)).then_some(End {
            precedes_removal: end.incarnation < of_sink.removed_in,
            ..end
        })
    }

    /// Forgets that a hook was delivered to a sink, so that it is delivered again.
    pub fn repeat(&mut self, sink: &SinkNames, hook: HookKey) {
        let key = hook
            .writer
            .map(|writer| writer_key(hook.shard, writer.get()));
        if let Some(of_writer) = key.and_then(|key| self.sinks.get_mut(sink)?.writers.get_mut(&key))
        {
            of_writer.repeated.insert(hook.seq);
        }
    }
}
