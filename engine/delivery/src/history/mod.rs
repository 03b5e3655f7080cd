//! The recent delivery attempts and other ends of one shard, in a bounded amount of memory.
//!
//! Recording appends to a chunk and updates no index; lookups are rare and scan. Failed attempts
//! have their own half of the memory, so a busy sink that works cannot evict them. Nothing is kept
//! per waiting hook. Events also go to the [`Feed`] of the history on disk. Runs on the shard's core.

pub(crate) mod arrival;
pub(crate) mod feed;

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::rc::Rc;

use ankusa_wal::{HookId, Seq, SinkNo};

use super::dispatch::AttemptCause;
use super::end::End;

pub use arrival::{Arrival, Fate, ReleasedAs};
pub use feed::{Batch, Fact, Feed, Item, Spares};

/// How much of a response body or an error text is kept.
const TEXT_BYTES_MAX: usize = 256;
/// The unit of eviction, and of scanning between two yields.
const CHUNK_BYTES: usize = 32 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    Delivered,
    Failed(AttemptCause),
    /// A delivery ended without a successful attempt. If it was superseded, the text is the id of the newer hook.
    Ended(End),
    /// The hook has no sink, and the text is `tenant/source`.
    LeftQuarantine(End),
    /// No sink wants the hook. The text is `tenant/source`.
    Skipped,
}

impl EventKind {
    /// The `result` in the history's files and responses.
    pub fn word(self) -> &'static str {
        match self {
            EventKind::Delivered => End::Delivered.word(),
            EventKind::Failed(_) => "failed",
            EventKind::Ended(end) | EventKind::LeftQuarantine(end) => end.word(),
            EventKind::Skipped => End::Filtered.word(),
        }
    }
}

/// An attempt, or another end.
#[derive(Clone, Copy, Debug)]
pub struct Event {
    pub id: HookId,
    pub at_ms: u64,
    pub kind: EventKind,
    pub sink: SinkNo,
    /// How many sinks the hook has. Shows whether the history has the outcomes of all of them.
    pub sinks: u16,
    pub attempt: u16,
    /// The HTTP status; 0 if there was no response.
    pub status: u16,
    pub duration_ms: u32,
    /// Set for an event on a lost host. It occurred at most this long before `at_ms`, and its duration is not known.
    pub within_ms: Option<NonZeroU32>,
    pub body_bytes: u32,
}

impl Event {
    /// How long the attempt took. `None` for another event, and if it is not known.
    pub fn known_duration_ms(&self) -> Option<u32> {
        let is_attempt = matches!(self.kind, EventKind::Delivered | EventKind::Failed(_));
        (is_attempt && self.within_ms.is_none()).then_some(self.duration_ms)
    }

    /// An event without the details of an attempt.
    pub fn new(id: HookId, at_ms: u64, kind: EventKind) -> Event {
        Event {
            id,
            at_ms,
            kind,
            sink: SinkNo(0),
            sinks: 0,
            attempt: 0,
            status: 0,
            duration_ms: 0,
            within_ms: None,
            body_bytes: 0,
        }
    }
}

/// An event with its variable-length fields.
pub struct Entry<'a> {
    pub event: &'a Event,
    /// The dedupe key; empty if there is none.
    pub key: &'a [u8],
    /// The start of the response body if there is a status, otherwise the error text.
    pub text: &'a [u8],
}

/// An event, and the offsets in [`Chunk::text`] of its key, its text and the end.
type Slot = (Event, [u16; 3]);

const _: () = assert!(size_of::<Slot>() == 56);

/// Consecutive events.
#[derive(Clone, Default)]
pub struct Chunk {
    slots: Vec<Slot>,
    text: Vec<u8>,
}

impl Chunk {
    /// The events, newest first.
    pub fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        self.slots.iter().rev().map(|(event, offsets)| {
            let [key, text, end] = offsets.map(usize::from);
            Entry {
                event,
                key: &self.text[key..text],
                text: &self.text[text..end],
            }
        })
    }

    fn bytes(&self) -> usize {
        size_of_val(&self.slots[..]) + self.text.len()
    }
}

#[derive(Default)]
struct Ring {
    full: VecDeque<Rc<Chunk>>,
    open: Chunk,
}

/// The history of one shard. The default is disabled.
#[derive(Default)]
pub struct History {
    /// Finished deliveries, then failed attempts.
    rings: [Ring; 2],
    full_chunks_max: usize,
    since_ms: Option<u64>,
    /// Set if the history is also kept on disk.
    pub feed: Option<Feed>,
}

impl History {
    /// An empty history of `bytes_max`, or of six chunks if that is more. 0 disables it.
    pub fn new(bytes_max: usize, now_ms: u64) -> History {
        History {
            rings: Default::default(),
            // The spare capacity of the open chunk counts as one more.
            full_chunks_max: (bytes_max / 2 / CHUNK_BYTES).max(3) - 2,
            since_ms: (bytes_max > 0).then_some(now_ms),
            feed: None,
        }
    }

    /// The time from which no event is missing; `None` if the history is disabled.
    pub fn since_ms(&self) -> Option<u64> {
        self.since_ms
    }

    pub fn record(&mut self, event: Event, key: &[u8], text: &[u8]) {
        self.record_for(None, event, key, text);
    }

    /// Like [`History::record`], for an event of the stored hook `seq`.
    pub fn record_for(&mut self, seq: Option<Seq>, event: Event, key: &[u8], text: &[u8]) {
        let Some(since_ms) = &mut self.since_ms else {
            return;
        };
        if let Some(feed) = &mut self.feed {
            feed.event(event, seq, key, text);
        }
        let [key, text] = [key, text].map(|bytes| &bytes[..bytes.len().min(TEXT_BYTES_MAX)]);
        let Ring { full, open } =
            &mut self.rings[usize::from(matches!(event.kind, EventKind::Failed(_)))];
        if open.bytes() + size_of::<Slot>() + key.len() + text.len() > CHUNK_BYTES {
            if full.len() == self.full_chunks_max
                && let Some(evicted) = full.pop_front()
                && let Some((newest, _)) = evicted.slots.last()
            {
                *since_ms = (*since_ms).max(newest.at_ms + 1);
            }
            // The copy has no spare capacity, and the open chunk stays in the CPU cache.
            full.push_back(Rc::new(open.clone()));
            open.slots.clear();
            open.text.clear();
        }
        let start = open.text.len();
        open.text.extend_from_slice(key);
        open.text.extend_from_slice(text);
        open.slots.push((
            event,
            [start, start + key.len(), open.text.len()].map(|at| at as u16),
        ));
    }

    /// Removes the events of the hooks `ids`, which must be sorted.
    pub fn forget(&mut self, ids: &[HookId]) {
        let is_kept = |(event, _): &Slot| !ankusa_runtime::element_id::covers(ids, event.id);
        for Ring { full, open } in &mut self.rings {
            open.slots.retain(is_kept);
            for chunk in full
                .iter_mut()
                .filter(|chunk| !chunk.slots.iter().all(is_kept))
            {
                Rc::make_mut(chunk).slots.retain(is_kept);
            }
        }
    }

    /// Notes on disk that a hook was erased.
    pub fn record_erasure(&mut self, id: HookId, at_ms: u64) {
        if let Some(feed) = &mut self.feed {
            feed.erased(id, at_ms);
        }
    }

    /// The chunks with finished deliveries and those with failed attempts, each newest first. The
    /// caller may hold them across an `await`.
    pub fn snapshot(&self) -> [Vec<Rc<Chunk>>; 2] {
        self.rings.each_ref().map(|ring| {
            let full = ring.full.iter().rev().cloned();
            std::iter::once(Rc::new(ring.open.clone()))
                .chain(full)
                .collect()
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn event(at_ms: u64, kind: EventKind) -> Event {
        Event::new(HookId::default(), at_ms, kind)
    }

    #[test]
    fn deliveries_evict_the_oldest_deliveries_and_no_failure() {
        let mut history = History::new(1 << 20, 0);
        history.record(
            event(0, EventKind::Failed(AttemptCause::Tls)),
            b"key",
            &[b'x'; 100_000],
        );
        for at_ms in 1..=30_000 {
            history.record(
                event(at_ms, EventKind::Delivered),
                &at_ms.to_be_bytes(),
                b"ok",
            );
        }
        let [finished, failed] = history.snapshot();
        let bytes: usize = finished.iter().map(|chunk| chunk.bytes()).sum();
        assert!((400_000..1 << 19).contains(&bytes), "{bytes}");
        let keys = finished
            .iter()
            .flat_map(|chunk| chunk.entries())
            .map(|entry| entry.key);
        assert!(
            keys.eq((history.since_ms().unwrap()..=30_000)
                .rev()
                .map(u64::to_be_bytes))
        );
        assert_eq!(
            failed[0].entries().next().unwrap().text,
            [b'x'; TEXT_BYTES_MAX]
        );
    }

    #[test]
    fn a_disabled_history_keeps_nothing() {
        let mut history = History::new(0, 5);
        history.record(event(6, EventKind::Ended(End::Purged)), b"", b"");
        assert_eq!(
            (history.since_ms(), history.snapshot()[0][0].bytes()),
            (None, 0)
        );
    }
}
