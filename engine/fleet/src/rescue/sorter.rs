//! Puts the copies of all shards of the other node in the order of their receipt.
//!
//! A pass reads one shard at a time, so the copies wait in a scratch file. The chunks of that file are the runs of a
//! [`Merge`].
//!
//! A *copy* is a hook that a rescue takes over, with its unfinished deliveries. The merge reads a chunk again when its
//! oldest copy is the next, which limits the memory. Runs on the thread `fleet-rescue`, and blocks.

use std::io;
use std::ops::Range;

use ankusa_runtime::merge::{Merge, Next};
use ankusa_runtime::system::Size;
use ankusa_wal::format::envelope;
use ankusa_wal::state::RowState;
use serde::{Deserialize, Serialize};

use super::RescueError;
use super::record::{Place, Step};
use super::scratch::Scratch;
use super::store::Copy;

/// A chunk ends with the copy that reaches this size.
pub(super) const CHUNK_BYTES: Size<usize> = Size {
    real: 256 << 10,
    small: 2 << 10,
};
/// The limit on the copies in memory, in chunks.
const MERGED_CHUNKS: usize = 64;

/// The line of JSON that precedes an envelope in the file.
#[derive(Serialize, Deserialize)]
struct Head {
    step: Step,
    envelope_bytes: usize,
    deliveries: Vec<UnfinishedDelivery>,
    needs_archive: bool,
    quarantine: Option<Vec<u8>>,
}

#[derive(Serialize, Deserialize)]
struct UnfinishedDelivery {
    sink: Box<[u8]>,
    attempts: u16,
    #[serde(with = "StoredState")]
    state: RowState,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "RowState")]
enum StoredState {
    Due { due_ms: u64 },
    Failed { at_s: u32, reason: u8 },
    Mismatch { at_s: u32 },
    Finished,
}

pub(super) struct Sorter {
    chunk_bytes: usize,
    /// The chunk that is not in the file yet.
    open: Vec<u8>,
    /// The byte ranges of the other chunks in the file.
    chunks: Vec<Range<u64>>,
    merge: Merge<Place, usize, Copy>,
}

fn place_of(step: Step, envelope: &[u8]) -> Place {
    let is_merged = !ankusa_wal::planted!(RescueShardByShard);
    let id = if is_merged {
        envelope::peek(envelope).0.0
    } else {
        [0; 16]
    };
    Place { id, step }
}

impl Sorter {
    pub(super) fn new(chunk_bytes: usize) -> Sorter {
        Sorter {
            chunk_bytes,
            open: Vec::new(),
            chunks: Vec::new(),
            merge: Merge::new(chunk_bytes * MERGED_CHUNKS),
        }
    }

    /// Adds a copy, unless it is at or before the place `done`. Returns false if the disk has no room for more. The caller
    /// must then take all copies before it adds another.
    pub(super) fn add(
        &mut self,
        scratch: &mut Scratch,
        step: Step,
        copy: Copy,
        done: Option<Place>,
    ) -> Result<bool, RescueError> {
        let place = place_of(step, &copy.envelope);
        if Some(place) <= done {
            return Ok(true);
        }
        let unfinished = |(sink, attempts, state)| UnfinishedDelivery {
            sink,
            attempts,
            state,
        };
        let head = Head {
            step,
            envelope_bytes: copy.envelope.len(),
            deliveries: copy.deliveries.into_iter().map(unfinished).collect(),
            needs_archive: copy.needs_archive,
            quarantine: copy.quarantine,
        };
        serde_json::to_writer(&mut self.open, &head).map_err(|e| RescueError::Scratch(e.into()))?;
        self.open.push(b'\n');
        self.open.extend(copy.envelope);
        self.merge.add_run(self.chunks.len(), place);
        if self.open.len() >= self.chunk_bytes {
            let Some(chunk) = scratch.add_chunk(&self.open)? else {
                return Ok(false);
            };
            self.chunks.push(chunk);
            self.open.clear();
        }
        Ok(true)
    }

    /// Takes the oldest copy. After the last, the sorter is like a new one.
    pub(super) fn next(
        &mut self,
        scratch: &mut Scratch,
    ) -> Result<Option<(Place, Copy)>, RescueError> {
        loop {
            match self.merge.pop() {
                Some(Next::Item { key, item }) => return Ok(Some((key, item))),
                Some(Next::Read { run, from }) => {
                    let chunk = match self.chunks.get(run) {
                        Some(chunk) => scratch.read_chunk(chunk)?,
                        None => self.open.clone(),
                    };
                    self.merge_chunk(run, &chunk, from)
                        .map_err(RescueError::Scratch)?;
                }
                None => {
                    *self = Sorter::new(self.chunk_bytes);
                    return scratch.clear_chunks().map(|()| None);
                }
            }
        }
    }

    fn merge_chunk(&mut self, run: usize, mut chunk: &[u8], from: Place) -> io::Result<()> {
        while let Some(end) = chunk.iter().position(|byte| *byte == b'\n') {
            let head: Head = serde_json::from_slice(&chunk[..end])?;
            let envelope;
            (envelope, chunk) = (chunk[end + 1..].split_at_checked(head.envelope_bytes))
                .ok_or(io::ErrorKind::UnexpectedEof)?;
            let place = place_of(head.step, envelope);
            if place >= from {
                let unfinished = head.deliveries.into_iter();
                self.merge.add(run, place, end + envelope.len(), || Copy {
                    envelope: envelope.to_vec(),
                    deliveries: unfinished
                        .map(|own| (own.sink, own.attempts, own.state))
                        .collect(),
                    needs_archive: head.needs_archive,
                    quarantine: head.quarantine,
                    group: None,
                });
            }
        }
        Ok(())
    }
}
