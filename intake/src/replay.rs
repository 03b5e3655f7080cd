//! Groups the records that a replay reads into chunks of this node's hooks and counts of skipped
//! records.
//!
//! Chunks are in position order, and none exceeds its limits by more than one record. Every record
//! is in exactly one chunk, as a hook, as progress or as a count. No I/O; runs on the replay's thread.

use bytes::Bytes;

use crate::WantedSinks;
use crate::log::{Chunk, ProgressRecord, ReplayRequest, Replayed, SkippedNewer};
use crate::record::{Kind, Skip, parse, sinks};

/// The maximum number of skipped positions listed per chunk. Further malformed records are only
/// counted. Newer hooks are always listed, so this many of them end the chunk.
const NAMED_MAX: usize = 100;
/// A chunk ends after this many skipped records, so that the reader sees progress.
const SILENT_MAX: usize = 50_000;

/// Builds the chunks of one replay.
pub struct Chunker {
    request: ReplayRequest,
    chunk: Chunk,
    bytes: usize,
    skipped: usize,
}

impl Chunker {
    /// Starts the first chunk.
    pub fn new(request: ReplayRequest) -> Chunker {
        Chunker {
            request,
            chunk: Chunk::default(),
            bytes: 0,
            skipped: 0,
        }
    }

    /// Adds a record. Returns true if the chunk is full and should be sent.
    pub fn add<'a>(
        &mut self,
        position: u64,
        headers: impl Iterator<Item = (&'a str, Option<&'a [u8]>)>,
        value: Option<Bytes>,
    ) -> bool {
        self.chunk.read_below = position + 1;
        let mut wanted = None;
        let headers = headers.inspect(|(name, value)| {
            if *name == sinks::NAME {
                wanted = *value;
            }
        });
        let head = parse(headers, self.request.node.as_bytes());
        let hook = head.and_then(|head| match value {
            Some(value) => Ok((head, value)),
            None => Err(Skip::Malformed("value")),
        });
        match hook {
            Ok((head, value)) if head.kind == Kind::Progress => {
                self.bytes += value.len();
                self.chunk.progress.push(ProgressRecord {
                    position,
                    shard: head.shard,
                    value,
                });
            }
            Ok((head, value)) => {
                self.bytes += value.len();
                self.chunk.records.push(Replayed {
                    position,
                    shard: head.shard,
                    seq: head.seq,
                    id: head.id,
                    incarnation: head.incarnation,
                    value,
                    sinks: WantedSinks::of(wanted.unwrap_or_default()),
                    quarantine: None,
                });
            }
            Err(skip) => self.skip(position, skip),
        }
        self.chunk.records.len() >= self.request.chunk_records.max(1)
            || self.bytes >= self.request.chunk_bytes
            || self.chunk.newer.len() >= NAMED_MAX
            || self.skipped >= SILENT_MAX
    }

    fn skip(&mut self, position: u64, skip: Skip) {
        self.skipped += 1;
        let label = skip.label();
        match self.chunk.skipped.iter_mut().find(|(l, _)| *l == label) {
            Some((_, count)) => *count += 1,
            None => self.chunk.skipped.push((label, 1)),
        }
        match skip {
            Skip::NewerHook { version } => {
                self.chunk.newer.push(SkippedNewer { position, version })
            }
            Skip::Malformed(what) if self.chunk.malformed.len() < NAMED_MAX => {
                self.chunk.malformed.push((position, what));
            }
            _ => {}
        }
    }

    /// Returns the current chunk and starts the next.
    pub fn take(&mut self) -> Chunk {
        self.bytes = 0;
        self.skipped = 0;
        let read_below = self.chunk.read_below;
        std::mem::replace(
            &mut self.chunk,
            Chunk {
                read_below,
                ..Chunk::default()
            },
        )
    }

    /// Returns the last chunk, which reports that everything below `head` was read.
    pub fn finish(&mut self, head: u64) -> Chunk {
        let mut chunk = self.take();
        chunk.read_below = chunk.read_below.max(head);
        chunk
    }
}

const MISSING: &str = "missing";

/// A chunk that stands for positions which the log should hold and does not.
pub fn gap_chunk(gap: std::ops::Range<u64>, why: &'static str) -> Chunk {
    Chunk {
        read_below: gap.end,
        skipped: vec![(MISSING, gap.end - gap.start)],
        malformed: vec![(gap.start, why)],
        ..Chunk::default()
    }
}

/// The first missing position, if this is a [`gap_chunk`].
pub fn gap_start(chunk: &Chunk) -> Option<u64> {
    match chunk.skipped[..] {
        [(MISSING, count)] => Some(chunk.read_below - count),
        _ => None,
    }
}
