//! Encodes a state into checkpoint blocks, in time slices, while the state continues to change.
//!
//! The checkpoint is fuzzy: each part can be newer than the start LSN, but never older. That is correct
//! because a reader applies the records above the start LSN again. Two cases need care:
//! - A hook can finish after its entry was written, and would then be both live and finished. The state
//!   records such seqs during the build, and they are written at the end.
//! - A fence rolls back changes that may already be encoded, so it invalidates the checkpoint.
//!
//! The encoded state is not necessarily durable yet. The file may get its final name only when everything up
//! to [`Builder::end_lsn`] is durable. This module does no I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::format::bytes::Put;
use crate::format::record::{encode_record, record_len};
use crate::format::row::KeyedRow;
use crate::ids::{Lsn, SegmentId, Seq};
use crate::state::tally::{self, Series};
use crate::state::{HookSlot, RecordCursor, State};

use super::block::{BlockHead, Payload, seal};
use super::layout::{self, End, GenerationRef, RANGE_BYTES, SegmentNeed, Start, kind};

/// The approximate number of items to encode between checks whether to yield.
const STEP_ITEMS: usize = if cfg!(test) { 2 } else { 64 };

/// The slot and extent of one segment of the WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentUse {
    /// The number of the segment.
    pub segment: SegmentId,
    /// The salt of this use of its slot.
    pub salt: u64,
    /// The number of the slot that holds the segment.
    pub slot: u32,
    /// The offset at which the segment currently ends.
    pub end: u64,
    /// The LSN of the segment's last group, or `None` for the segment being written.
    pub last_lsn: Option<Lsn>,
}

/// What the caller must do after a call of [`Builder::fill`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filled {
    /// A block is complete. Write the first `bytes` of the buffer, then continue with an empty buffer.
    Block {
        /// The length of the block, including padding.
        bytes: usize,
    },
    /// The time slice is over. Yield, then continue with the same buffer.
    Yield,
    /// The whole state has been read. Call [`Builder::end`], then continue.
    Captured,
    /// All blocks have been produced.
    Done,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Start,
    Hooks(u32),
    Finished(Seq),
    Records(RecordCursor),
    Capture,
    Captured,
    Gone(usize),
    LastRecords,
    End,
    Done,
}

/// A checkpoint being built.
pub struct Builder {
    start: Start,
    salt: u64,
    stage: Stage,
    /// The number of the block being filled. `kind`, `at` and `items` also describe that block.
    number: u32,
    kind: u8,
    at: u32,
    items: u32,
    /// Encoded records. Those from `stream_at` on have not been copied into a block yet.
    stream: Vec<u8>,
    stream_at: usize,
    /// The keyed row that was written last.
    last_row: Option<KeyedRow>,
    gone: Vec<Seq>,
    /// The hourly counts at the end LSN that are still to be written.
    counts: Vec<Arc<Series>>,
    live_in: BTreeSet<SegmentId>,
    end: End,
    fences: u64,
}

impl Builder {
    /// Begins a checkpoint, and makes the state record the hooks that finish during the build. The start LSN
    /// is the durable LSN, so a reader applies the groups now in flight on top of the checkpoint.
    pub fn begin(state: &mut State, salt: u64, mut start: Start) -> Builder {
        start.start_lsn = state.durable();
        start.hooks_expected = state.counts().hooks;
        state.watch_begin();
        Builder {
            start,
            salt,
            stage: Stage::Start,
            number: 0,
            kind: kind::START,
            at: 0,
            items: 0,
            stream: Vec::new(),
            stream_at: 0,
            last_row: None,
            gone: Vec::new(),
            counts: Vec::new(),
            live_in: BTreeSet::new(),
            end: End::default(),
            fences: state.fences(),
        }
    }

    /// A reader applies the records above this LSN on top of the checkpoint.
    pub fn start_lsn(&self) -> Lsn {
        self.start.start_lsn
    }

    /// The newest group that the checkpoint may reflect. Valid once the state has been captured.
    pub fn end_lsn(&self) -> Lsn {
        self.end.end_lsn
    }

    /// Whether the shard was fenced during the build, so that the checkpoint may contain rolled-back state.
    pub fn is_spoilt(&self, state: &State) -> bool {
        state.fences() != self.fences
    }

    /// Continues to fill `block` until it is full, the time slice ends or the checkpoint is complete.
    pub fn fill(
        &mut self,
        state: &mut State,
        block: &mut [u8],
        mut must_yield: impl FnMut() -> bool,
    ) -> Filled {
        loop {
            let next = match self.stage {
                Stage::Captured => return Filled::Captured,
                Stage::Done => return Filled::Done,
                _ => self.step(state, block),
            };
            match next {
                Next::Same => {}
                Next::Full => return self.seal(block),
                Next::Stage(stage) => {
                    self.stage = stage;
                    if self.items > 0 {
                        return self.seal(block);
                    }
                }
            }
            if must_yield() {
                return Filled::Yield;
            }
        }
    }

    /// Supplies the data that is not in the state: the store's segments, slots and synced dedupe generations.
    pub fn end(
        &mut self,
        segments: &[SegmentUse],
        slots: Vec<u32>,
        generations: Vec<GenerationRef>,
    ) {
        assert!(
            matches!(self.stage, Stage::Captured),
            "the end follows the capture"
        );
        self.end.segments = needed(segments, &self.live_in, self.start.start_lsn);
        let listed: BTreeSet<SegmentId> = self.end.segments.iter().map(|s| s.segment).collect();
        assert!(
            self.live_in.is_subset(&listed),
            "a segment with a live hook is gone before the checkpoint that needs it"
        );
        self.end.slots = slots;
        self.end.generations = generations;
        self.stage = Stage::Gone(0);
    }

    /// The contents of the first and last blocks. Complete once [`Builder::end`] has been called.
    pub fn manifest(&self) -> (&Start, &End) {
        (&self.start, &self.end)
    }

    fn step(&mut self, state: &mut State, block: &mut [u8]) -> Next {
        let mut payload = Payload::new(block, self.at as usize);
        let next = match self.stage {
            Stage::Start => {
                self.kind = kind::START;
                self.items = 1;
                if let Some(mut put) = payload.take(layout::start_bytes()) {
                    layout::encode_start(&self.start, &mut put);
                }
                Next::Stage(Stage::Hooks(0))
            }
            Stage::Hooks(from) => self.hooks(state, from, &mut payload),
            Stage::Finished(from) => self.finished(state, from, &mut payload),
            Stage::Records(cursor) => self.records(state, cursor, &mut payload),
            Stage::Capture => self.capture(state),
            Stage::Gone(from) => self.write_gone(from, &mut payload),
            Stage::LastRecords => {
                self.kind = kind::RECORDS;
                if !self.drain_stream(&mut payload) {
                    Next::Full
                } else if let Some(series) = self.counts.pop() {
                    let mut body = Vec::new();
                    series.encode(&mut body);
                    self.push_record(&tally::record(body));
                    Next::Same
                } else {
                    self.stream.resize(layout::end_bytes(&self.end), 0);
                    layout::encode_end(&self.end, &mut Put::new(&mut self.stream));
                    Next::Stage(Stage::End)
                }
            }
            Stage::End => {
                self.kind = kind::END;
                if self.drain_stream(&mut payload) {
                    Next::Stage(Stage::Done)
                } else {
                    Next::Full
                }
            }
            Stage::Captured | Stage::Done => unreachable!("handled by the caller"),
        };
        self.at = payload.at();
        next
    }

    fn hooks(&mut self, state: &mut State, from: u32, payload: &mut Payload<'_>) -> Next {
        self.kind = kind::HOOKS;
        let mut from = from;
        let mut next = Next::Same;
        for _ in 0..STEP_ITEMS {
            let slot = match state.next_hook(from) {
                Ok(Some(slot)) => slot,
                Ok(None) => {
                    next = Next::Stage(Stage::Finished(Seq(0)));
                    from = u32::MAX;
                    break;
                }
                Err(on) => {
                    // Scanning a chunk without live hooks counts as a whole step.
                    from = on;
                    break;
                }
            };
            if !self.write_hook(state, slot, payload) {
                next = Next::Full;
                from = slot.0;
                break;
            }
            from = slot.0 + 1;
        }
        // IMPORTANT: advance the cursor in the same borrow in which the entries were written. A hook that
        // finished in between would not be recorded.
        state.watch_at(from);
        self.stage = Stage::Hooks(from);
        next
    }

    fn write_hook(&mut self, state: &State, slot: HookSlot, payload: &mut Payload<'_>) -> bool {
        let Some(hook) = state.hook(slot) else {
            unreachable!("a live slot holds a hook");
        };
        if hook.rows_open == 0 && hook.holds.is_none() {
            // The hook is only waiting for its group to become durable. That group is above the start LSN, so
            // a reader applies its records anyway.
            return true;
        }
        let Some(mut put) = payload.take(layout::hook_bytes(&hook)) else {
            return false;
        };
        layout::encode_hook(&hook, state.rows(slot).map(|row| state.row(row)), &mut put);
        self.live_in.insert(hook.location.segment);
        self.items += 1;
        self.end.hooks += 1;
        true
    }

    fn finished(&mut self, state: &State, from: Seq, payload: &mut Payload<'_>) -> Next {
        self.kind = kind::FINISHED;
        let mut from = from;
        for _ in 0..STEP_ITEMS {
            let Some((first, last)) = state.finished().next_range(from) else {
                return Next::Stage(Stage::Records(RecordCursor::default()));
            };
            let Some(mut put) = payload.take(RANGE_BYTES) else {
                return Next::Full;
            };
            put.u64(first.0);
            put.u64(last.0);
            self.items += 1;
            self.end.ranges += 1;
            from = last.next();
            self.stage = Stage::Finished(from);
        }
        Next::Same
    }

    fn records(
        &mut self,
        state: &State,
        mut cursor: RecordCursor,
        payload: &mut Payload<'_>,
    ) -> Next {
        self.kind = kind::RECORDS;
        for _ in 0..STEP_ITEMS {
            if !self.drain_stream(payload) {
                return Next::Full;
            }
            if let Some(record) = state.next_record(&mut cursor) {
                self.push_record(&record);
            } else if let Some(row) = state.next_row(self.last_row.as_ref()) {
                self.stream.resize(row.record_bytes(), 0);
                row.encode(&mut self.stream);
                self.last_row = Some(row);
            } else {
                return Next::Stage(Stage::Capture);
            }
            self.stage = Stage::Records(cursor);
        }
        Next::Same
    }

    fn push_record(&mut self, record: &crate::record::Record) {
        let at = self.stream.len();
        self.stream.resize(at + record_len(record), 0);
        encode_record(record, &mut self.stream[at..]);
    }

    /// Moves encoded records into the block. Returns false if the block is full and some remain.
    fn drain_stream(&mut self, payload: &mut Payload<'_>) -> bool {
        let left = self.stream.len() - self.stream_at;
        let bytes = left.min(payload.room());
        if bytes > 0
            && let Some(mut put) = payload.take(bytes)
        {
            put.bytes(&self.stream[self.stream_at..self.stream_at + bytes]);
            self.stream_at += bytes;
            self.items += 1;
        }
        if bytes < left {
            return false;
        }
        self.stream.clear();
        self.stream_at = 0;
        true
    }

    /// Reads the rest of the state without yielding: the hooks that finished after their entry was written,
    /// the metadata records and the end LSN.
    fn capture(&mut self, state: &mut State) -> Next {
        self.gone = state.watch_take();
        self.end.gone = self.gone.len() as u64;
        for record in state.meta().marks() {
            self.push_record(&record);
        }
        self.end.end_lsn = state.applied();
        self.counts = state.tally.snapshot();
        Next::Stage(Stage::Captured)
    }

    fn write_gone(&mut self, from: usize, payload: &mut Payload<'_>) -> Next {
        self.kind = kind::GONE;
        let end = self.gone.len().min(from + STEP_ITEMS * 8);
        for at in from..end {
            let Some(mut put) = payload.take(8) else {
                return Next::Full;
            };
            put.u64(self.gone[at].0);
            self.items += 1;
            self.stage = Stage::Gone(at + 1);
        }
        if end == self.gone.len() {
            Next::Stage(Stage::LastRecords)
        } else {
            Next::Same
        }
    }

    fn seal(&mut self, block: &mut [u8]) -> Filled {
        let head = BlockHead {
            salt: self.salt,
            number: self.number,
            kind: self.kind,
            items: self.items,
            payload_bytes: self.at,
        };
        self.number += 1;
        self.at = 0;
        self.items = 0;
        Filled::Block {
            bytes: seal(&head, block),
        }
    }
}

enum Next {
    Same,
    Full,
    Stage(Stage),
}

/// The segments that a checkpoint needs: those with one of its live hooks, and those with records above its
/// start LSN.
fn needed(
    segments: &[SegmentUse],
    live_in: &BTreeSet<SegmentId>,
    start_lsn: Lsn,
) -> Vec<SegmentNeed> {
    let mut needs: Vec<SegmentNeed> = segments
        .iter()
        .map(|s| SegmentNeed {
            segment: s.segment,
            salt: s.salt,
            slot: s.slot,
            end: s.end,
            has_live: live_in.contains(&s.segment),
            has_tail: s.last_lsn.is_none_or(|last| last > start_lsn),
        })
        .filter(|need| need.has_live || need.has_tail)
        .collect();
    needs.sort_by_key(|need| need.segment);
    needs
}
