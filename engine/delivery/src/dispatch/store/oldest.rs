//! Finds the oldest undelivered hook of each sink, including hooks that wait for a retry.
//!
//! A *row* is the delivery of one hook to one sink. A *slice* is the limited amount of work that a task
//! does before it lets other tasks run.
//!
//! An index by age would cost memory for every row. Instead, each call scans one more slice of the
//! store, and the answer comes from the last complete *pass* over all hooks. It can therefore still
//! name a hook that has been delivered since. Only gauges and the per-minute statistics use it. Runs on
//! the shard's core.

use std::collections::BTreeMap;

use ankusa_wal::SinkNo;

use super::backlog::Backlog;

/// The state of the scan. Each time is that at which a hook was received, in wall-clock
/// milliseconds.
#[derive(Default)]
pub(crate) struct Oldest {
    /// Where the current pass continues.
    from: u32,
    /// The result of the current pass, by sink number.
    so_far_ms: BTreeMap<u16, u64>,
    /// The result of the last complete pass.
    found_ms: BTreeMap<u16, u64>,
}

impl Oldest {
    /// Scans one more slice. Returns the oldest time of the last complete pass, over all sinks.
    pub(crate) fn find(&mut self, backlog: &impl Backlog) -> Option<u64> {
        let next = backlog.scan(self.from, backlog.next_seq(), &mut |row, sink, _| {
            if let Some(received_ms) = backlog.received_ms(row) {
                let least = self.so_far_ms.entry(sink.0).or_insert(received_ms);
                *least = received_ms.min(*least);
            }
        });
        self.from = next.unwrap_or(0);
        if next.is_none() {
            self.found_ms = std::mem::take(&mut self.so_far_ms);
        }
        self.found_ms.values().copied().min()
    }

    /// The oldest time of the last complete pass for one sink.
    pub(crate) fn of_sink(&self, sink: SinkNo) -> Option<u64> {
        self.found_ms.get(&sink.0).copied()
    }
}
