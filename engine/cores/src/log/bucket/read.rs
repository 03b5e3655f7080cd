//! Replays a range of the intake log in a bucket, and reports the positions that it lacks.
//!
//! Each object is named after the *position*, or number, of its first record. The *floor* is the first position that
//! is kept, and a trim deletes the objects below it. A *marker* is an object without records, which a writer creates
//! at the end of the log before it appends.
//!
//! A marker can hide deleted hooks, so the reader checks the floor whenever it finds one:
//!
//! 1. A slow writer lists the log, and finds that it ends at position 10.
//! 2. Another writer stores hooks at position 10. A later trim raises the floor and deletes that object.
//! 3. The slow writer creates its marker at position 10, because the name is free again.
//! 4. A reader finds that marker. Without the check, it would conclude that position 10 never had a hook.
//!
//! Blocking; each replay runs on a thread of its own.

use ankusa_intake::queue::header_names;
use ankusa_intake::{AskError, Chunk, Chunker, Feed, From, ReplayRequest, gap_chunk};
use ankusa_wal::planted;
use bytes::Bytes;

use super::format::{Invalid, take_record};
use super::prefix::{Prefix, no_thread, path};

/// The limits on the objects that are fetched at once.
const WINDOW_OBJECTS: usize = 32;
const WINDOW_BYTES: u64 = 16 << 20;
/// The limits on a range that is read without a listing, and on each of its objects.
const SHORT_POSITIONS: u64 = 8;
const SHORT_BYTES: u64 = 64 << 10;

struct Reader<'a> {
    prefix: &'a Prefix,
    feed: &'a mut Feed,
    chunker: Chunker,
    /// The next position to read.
    at: u64,
    below: u64,
    /// Why the object at `at` cannot be read.
    cause: Invalid,
}

/// Sends the records from the position in `request` up to `below`, exclusive, to `feed`. The objects below `below`
/// must have been written before this call, because a listing can miss newer ones.
pub(super) fn replay(
    prefix: &Prefix,
    request: ReplayRequest,
    below: u64,
    feed: &mut Feed,
) -> Result<(), AskError> {
    let at = match request.from {
        From::Earliest => prefix.floor()?,
        From::Position(wanted) if wanted > below => {
            return Err(AskError::AboveHead {
                wanted,
                head: below,
            });
        }
        From::Position(position) => position,
    };
    let is_urgent = request.is_urgent;
    let chunker = Chunker::new(request);
    let mut reader = Reader {
        prefix,
        feed,
        chunker,
        at,
        below,
        cause: Invalid::Missing,
    };
    reader.read_short_range(is_urgent)?;
    if reader.at < below {
        reader.read_listed()?;
    }
    reader.skip_to(below)?;
    let last = reader.chunker.finish(below);
    reader.send(last)
}

impl Reader<'_> {
    fn send(&mut self, chunk: Chunk) -> Result<(), AskError> {
        let is_read = self.prefix.system.wait_for(self.feed.push(Ok(chunk)));
        is_read.then_some(()).ok_or(AskError::Closed)
    }

    fn flush(&mut self) -> Result<(), AskError> {
        let chunk = self.chunker.finish(self.at);
        self.send(chunk)
    }

    fn check_floor(&self) -> Result<(), AskError> {
        match self.prefix.floor()? {
            earliest if earliest > self.at => Err(AskError::Truncated {
                wanted: self.at,
                earliest,
            }),
            _ => Ok(()),
        }
    }

    /// Reads a range of at most `SHORT_POSITIONS` without a listing. The number of records in each object gives the
    /// name of the next. Stops at an object that is missing, damaged or large. With `reads_ahead`, all possible
    /// names are requested at once.
    fn read_short_range(&mut self, reads_ahead: bool) -> Result<(), AskError> {
        if self.below > self.at + SHORT_POSITIONS {
            return Ok(());
        }
        let prefix = self.prefix;
        let load = |position: &u64| prefix.load((*position, SHORT_BYTES));
        let positions = Vec::from_iter(self.at..self.below);
        let ahead = if reads_ahead { &positions[..] } else { &[] };
        let mut ahead = prefix
            .system
            .map_in_parallel(ahead, load)
            .map_err(no_thread)?
            .into_iter();
        for position in positions {
            let loaded = match planted!(BucketReadsAheadOutOfOrder) {
                true => ahead.next_back(),
                false => ahead.next(),
            };
            if position == self.at
                && let Ok(body) = loaded.unwrap_or_else(|| load(&position))?
            {
                self.take(vec![(position, Ok(body))])?;
            }
        }
        Ok(())
    }

    fn read_listed(&mut self) -> Result<(), AskError> {
        let mut listed = self.prefix.list(self.prefix.first_name()?.min(self.at))?;
        listed.retain(|(position, _)| *position < self.below);
        let first = listed
            .partition_point(|(position, _)| *position <= self.at)
            .saturating_sub(1);
        let mut rest = &listed[first..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let fitting = rest.iter().take(WINDOW_OBJECTS).take_while(|(_, size)| {
                bytes += size;
                bytes <= WINDOW_BYTES
            });
            let window;
            (window, rest) = rest.split_at(fitting.count().max(1));
            self.read(window)?;
        }
        Ok(())
    }

    fn read(&mut self, window: &[(u64, u64)]) -> Result<(), AskError> {
        let prefix = self.prefix;
        let loaded = prefix
            .system
            .map_in_parallel(window, |object| {
                prefix.load(*object).map(|body| (object.0, body))
            })
            .map_err(no_thread)?;
        self.take(loaded.into_iter().collect::<Result<_, _>>()?)
    }

    fn take(&mut self, loaded: Vec<(u64, Result<Bytes, Invalid>)>) -> Result<(), AskError> {
        // A marker below the floor can have the name of an object whose hooks a trim has deleted; see the header.
        let has_marker = loaded
            .iter()
            .flat_map(|(_, body)| body)
            .any(Bytes::is_empty);
        if has_marker && !planted!(BucketReaderIgnoresFloor) {
            self.check_floor()?;
        }
        for (position, body) in loaded {
            self.skip_to(position)?;
            match body {
                Ok(body) if body.is_empty() => self.at = self.at.max(position + 1),
                Ok(body) => self.add(position, &body)?,
                Err(cause) => self.cause = cause,
            }
        }
        Ok(())
    }

    fn add(&mut self, first: u64, body: &Bytes) -> Result<(), AskError> {
        let (mut rest, mut fields) = (&body[..], Vec::new());
        for position in first..self.below {
            if take_record(&mut rest, &mut fields).is_none() {
                break;
            }
            if position == self.at {
                self.at += 1;
                let headers = header_names().zip(fields[1..].iter().copied().map(Some));
                if self
                    .chunker
                    .add(position, headers, Some(body.slice_ref(fields[0])))
                {
                    self.flush()?;
                }
            }
        }
        Ok(())
    }

    /// Reports the unread positions below `next` as a gap.
    fn skip_to(&mut self, next: u64) -> Result<(), AskError> {
        if self.at < next && !planted!(BucketGapNotReported) {
            self.check_floor()?;
            let why = match std::mem::replace(&mut self.cause, Invalid::Missing) {
                Invalid::Missing => "its object was deleted, for example by a lifecycle rule",
                _ => "its object is damaged or was modified",
            };
            tracing::error!(
                "cannot read {}/{}: {why}",
                self.prefix.describe(),
                path(self.at)
            );
            self.flush()?;
            self.send(gap_chunk(self.at..next, why))?;
        }
        self.at = self.at.max(next);
        Ok(())
    }
}
