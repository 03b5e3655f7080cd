//! Label values that come from the configuration file and from managed sources.
//!
//! Each set has a fixed number of slots, so cells never move. A reload can fill a spare slot.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{OnceLock, PoisonError};

use ankusa_ring::lock;

use super::{Registry, SourceSinkLabel};
use crate::names::SinkId;

/// Sources, and sinks, that reloads can add before further ones count as `other`.
pub(super) const SPARE_SLOTS: usize = 256;

/// The managed sources, and the managed sinks, that get their own series.
pub(super) const MANAGED_SLOTS: usize = 500;

/// An append-only set of label values. Slot 0 is `other`.
pub(super) struct Slots<T> {
    slots: Box<[OnceLock<T>]>,
    /// The number of slots that are still reserved for managed sources.
    reserved: AtomicUsize,
}

impl<T: Clone + PartialEq> Slots<T> {
    /// A set that contains `other` and has room for `count` values plus the spare slots.
    pub(super) fn new(other: T, count: usize) -> Slots<T> {
        let free = (0..count + SPARE_SLOTS + MANAGED_SLOTS).map(|_| OnceLock::new());
        Slots {
            slots: [OnceLock::from(other)].into_iter().chain(free).collect(),
            reserved: MANAGED_SLOTS.into(),
        }
    }

    /// The number of slots, used or not.
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// The number of slots in use. They come first.
    pub(super) fn used(&self) -> usize {
        self.slots.partition_point(|slot| slot.get().is_some())
    }

    pub(super) fn get(&self, slot: usize) -> Option<&T> {
        self.slots.get(slot)?.get()
    }

    /// The values, in slot order.
    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.slots.iter().map_while(OnceLock::get)
    }

    /// The slot of `value`, which is added if it is new. Returns 0 if the set is full.
    pub(super) fn insert(&self, value: &T) -> u32 {
        let holds = |slot: &OnceLock<T>| slot.get_or_init(|| value.clone()) == value;
        let open = &self.slots[..self.len() - self.reserved.load(Ordering::Relaxed)];
        open.iter().position(holds).unwrap_or(0) as u32
    }

    /// Adds a new value in a reserved slot, if one is left. Only one thread may call this.
    fn insert_reserved(&self, value: &T) -> Option<u32> {
        let left = self.reserved.load(Ordering::Relaxed).checked_sub(1)?;
        if self.values().any(|known| known == value) {
            return None;
        }
        self.reserved.store(left, Ordering::Relaxed);
        Some(self.insert(value))
    }
}

impl Registry {
    /// Gives a source of the configuration file, and its sinks, their own series.
    pub fn add_source<'a>(
        &self,
        tenant: &str,
        source: &str,
        sinks: impl IntoIterator<Item = &'a str>,
    ) {
        self.sources.insert(&source.to_owned());
        for sink in sinks {
            self.sinks.insert(&sink.to_owned());
            let slot = self.source_sinks.insert(&[source, sink].map(String::from));
            if slot > 0 {
                let key = SinkId::owned(tenant, source, sink);
                self.source_sink_labels
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .insert(key, SourceSinkLabel(slot));
            }
        }
    }

    /// Gives a managed source and its sinks their own series, with the source `tenant/source`.
    pub fn add_managed<'a>(
        &self,
        tenant: &str,
        source: &str,
        sinks: impl IntoIterator<Item = &'a str>,
    ) {
        let id = format!("{tenant}/{source}");
        self.sources.insert_reserved(&id);
        for sink in sinks {
            if let Some(slot) = self
                .source_sinks
                .insert_reserved(&[id.clone(), sink.into()])
            {
                let key = SinkId::owned(tenant, source, sink);
                // A source of the file hides the managed source of the same name.
                lock(&self.source_sink_labels)
                    .entry(key)
                    .or_insert(SourceSinkLabel(slot));
            }
        }
    }

    /// The label of the sink with this tenant, source and name; `other` if it has none.
    /// Takes a lock, so callers keep the result.
    pub fn source_sink(&self, names: &SinkId) -> SourceSinkLabel {
        let labels = self.source_sink_labels.lock();
        let labels = labels.unwrap_or_else(PoisonError::into_inner);
        labels.get(names).copied().unwrap_or_default()
    }

    /// The labels in use, `other` included.
    pub fn source_sinks(&self) -> impl Iterator<Item = SourceSinkLabel> {
        (0..self.source_sinks.values().count() as u32).map(SourceSinkLabel)
    }
}
