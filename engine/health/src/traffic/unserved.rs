//! The requests and handshakes of the last hour that ended before their source was known.
//!
//! The counts are kept in *slots* of five minutes, and old slots are dropped whole. This file does no I/O, and runs on
//! core 0.

use std::collections::VecDeque;

use ankusa_cores::ingest::UnservedCounts;

use super::history::{SLOT_MS, WINDOW_MS};

#[derive(Debug, Default)]
pub(super) struct UnservedHistory {
    /// The start and the counts of each slot, oldest first.
    slots: VecDeque<(u64, UnservedCounts)>,
}

impl UnservedHistory {
    pub(super) fn record(&mut self, now_ms: u64, counts: &UnservedCounts) {
        self.slots
            .retain(|(start_ms, _)| now_ms < start_ms + WINDOW_MS);
        let start_ms = now_ms - now_ms % SLOT_MS;
        match self.slots.back_mut() {
            Some((last_ms, sum)) if *last_ms == start_ms => sum.add(counts),
            _ => self.slots.push_back((start_ms, *counts)),
        }
    }

    pub(super) fn window(&self) -> UnservedCounts {
        let mut sum = UnservedCounts::default();
        self.slots.iter().for_each(|(_, counts)| sum.add(counts));
        sum
    }
}
