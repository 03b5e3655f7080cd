//! Collects the events of one shard for the history on disk.
//!
//! The core only copies a few fields into a batch. `ankusa_events::history` takes the batch several times
//! a second, and its threads encode and write it.

use std::collections::VecDeque;
use std::sync::Mutex;

use ankusa_runtime::names::SourceId;
use ankusa_wal::{HookId, Seq};

use super::{Event, EventKind, TEXT_BYTES_MAX};
use crate::history::arrival::{Arrival, Fate, ReleasedAs};

/// The limit on items in a batch. Further ones are dropped.
const ITEMS_MAX: usize = 1 << 18;
/// The limit on the memory of spare batches.
const SPARE_BYTES_MAX: usize = 4 << 20;
/// The limit on remembered ranges of seqs.
const RUNS_MAX: usize = 1024;

/// What an item reports.
#[derive(Clone, Copy, Debug)]
pub enum Fact {
    /// The texts are the tenant, the source and [`Arrival::details`].
    Arrival { fate: Fate, body_bytes: Option<u64> },
    /// The last two texts are the dedupe key and the event's text. `is_known` means that the hook's
    /// arrival was reported, so that its key and size need not be repeated.
    Event { event: Event, is_known: bool },
    /// The first three texts are [`Arrival::tags`].
    Tags,
    /// The hook has left the quarantine. The texts are the tenant and the source.
    Released { at_ms: u64, form: ReleasedAs },
    /// An operator erased the hook. There are no texts.
    Erased { at_ms: u64 },
}

/// One fact about a hook.
pub struct Item {
    pub id: HookId,
    pub fact: Fact,
    start: u32,
    lengths: [u16; 4],
}

/// The items of one shard, in the order in which they occurred.
#[derive(Default)]
pub struct Batch {
    pub items: Vec<Item>,
    text: Vec<u8>,
    /// Items that did not fit.
    pub dropped: u64,
}

impl Batch {
    #[inline]
    pub fn push(&mut self, id: HookId, fact: Fact, texts: [&[u8]; 4]) {
        if self.items.len() >= ITEMS_MAX && !matches!(fact, Fact::Erased { .. }) {
            self.dropped += 1;
            return;
        }
        let start = self.text.len() as u32;
        let lengths = texts.map(|text| text.len().min(TEXT_BYTES_MAX) as u16);
        for (text, length) in texts.into_iter().zip(lengths) {
            self.text.extend_from_slice(&text[..usize::from(length)]);
        }
        self.items.push(Item {
            id,
            fact,
            start,
            lengths,
        });
    }

    #[inline]
    pub fn texts(&self, item: &Item) -> [&[u8]; 4] {
        let mut end = item.start as usize;
        item.lengths.map(|length| {
            end += usize::from(length);
            &self.text[end - usize::from(length)..end]
        })
    }

    pub fn memory_bytes(&self) -> usize {
        self.items.capacity() * size_of::<Item>() + self.text.capacity()
    }
}

/// Empty batches for reuse, so that a busy core does not allocate and fault in new memory for each.
#[derive(Default)]
pub struct Spares(Mutex<Vec<Batch>>);

impl Spares {
    /// Keeps the memory of a written batch, up to a limit.
    pub fn put(&self, mut batch: Batch) {
        batch.items.clear();
        batch.text.clear();
        batch.dropped = 0;
        if let Ok(mut spares) = self.0.lock() {
            let kept_bytes: usize = spares.iter().map(Batch::memory_bytes).sum();
            if kept_bytes + batch.memory_bytes() <= SPARE_BYTES_MAX {
                spares.push(batch);
            }
        }
    }

    /// Does not wait for the lock.
    fn get(&self) -> Option<Batch> {
        self.0.try_lock().ok()?.pop()
    }
}

/// The open batch of a shard.
#[derive(Default)]
pub struct Feed {
    batch: Batch,
    /// Ascending, inclusive ranges of the seqs whose arrival was reported. Hooks from a restart, a
    /// recovery or a replay are not among them.
    runs: VecDeque<(Seq, Seq)>,
}

impl Feed {
    pub fn arrival(&mut self, arrival: &Arrival<'_>) {
        let (fate, body_bytes, [first, second]) =
            (arrival.fate, arrival.body_bytes, arrival.details);
        if let Fate::Accepted { seq, .. } = fate {
            self.remember(seq);
        }
        let texts = [arrival.tenant, arrival.source, first, second];
        self.batch
            .push(arrival.id, Fact::Arrival { fate, body_bytes }, texts);
        let [group, batch, decider] = arrival.tags;
        if !(group.is_empty() && batch.is_empty() && decider.is_empty()) {
            self.batch
                .push(arrival.id, Fact::Tags, [group, batch, decider, &[]]);
        }
    }

    pub(super) fn event(&mut self, event: Event, seq: Option<Seq>, key: &[u8], text: &[u8]) {
        let (is_known, key, text) = match event.kind {
            // The arrival shows that the hook has no sink.
            EventKind::Skipped => return,
            EventKind::Delivered if seq.is_some_and(|seq| self.knows(seq)) => {
                (true, &[][..], &[][..])
            }
            // The response to a successful delivery is not kept on disk.
            EventKind::Delivered => (false, key, &[][..]),
            _ => (false, key, text),
        };
        self.batch.push(
            event.id,
            Fact::Event { event, is_known },
            [&[], &[], key, text],
        );
    }

    pub fn released(&mut self, id: HookId, names: &SourceId, at_ms: u64, form: ReleasedAs) {
        let texts = [names.tenant.as_bytes(), names.source.as_bytes(), &[], &[]];
        self.batch.push(id, Fact::Released { at_ms, form }, texts);
    }

    pub(super) fn erased(&mut self, id: HookId, at_ms: u64) {
        self.batch.push(id, Fact::Erased { at_ms }, [&[]; 4]);
    }

    /// Returns the batch, unless it is empty. Continues with a spare one, or else with a new one that
    /// has room for as many items.
    pub fn take(&mut self, spares: &Spares) -> Option<Batch> {
        let (items, text) = (self.batch.items.len(), self.batch.text.len());
        let new = || Batch {
            items: Vec::with_capacity(items + items / 4),
            text: Vec::with_capacity(text + text / 4),
            dropped: 0,
        };
        (items > 0).then(|| std::mem::replace(&mut self.batch, spares.get().unwrap_or_else(new)))
    }

    fn remember(&mut self, seq: Seq) {
        match self.runs.back_mut() {
            Some((_, last)) if last.next() == seq => *last = seq,
            Some((_, last)) if *last >= seq => {}
            _ => {
                if self.runs.len() == RUNS_MAX {
                    self.runs.pop_front();
                }
                self.runs.push_back((seq, seq));
            }
        }
    }

    fn knows(&self, seq: Seq) -> bool {
        let at = self.runs.partition_point(|(_, last)| *last < seq);
        self.runs.get(at).is_some_and(|(first, _)| *first <= seq)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_reused_batch_has_only_its_new_items() {
        let (mut feed, spares) = (Feed::default(), Spares::default());
        let mut addresses = Vec::new();
        for key in [b"one", b"two", b"six"] {
            let fact = Fact::Erased { at_ms: 0 };
            feed.batch
                .push(HookId::default(), fact, [key; 4].map(|key| &key[..]));
            let mut batch = feed.take(&spares).unwrap();
            assert_eq!((batch.items.len(), batch.dropped), (1, 0));
            assert_eq!(batch.texts(&batch.items[0]), [key; 4]);
            addresses.push(batch.items.as_ptr());
            batch.dropped = 1;
            spares.put(batch);
        }
        assert_eq!(addresses[0], addresses[2]);
    }

    #[test]
    fn a_batch_above_the_limit_is_not_kept() {
        let (mut batch, spares) = (Batch::default(), Spares::default());
        batch.text.reserve(SPARE_BYTES_MAX + 1);
        spares.put(batch);
        assert!(spares.get().is_none());
    }
}
