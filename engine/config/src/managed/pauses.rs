//! The pauses that were set over the admin API. They override a sink's `paused` setting.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ankusa_wal::SinkName;

/// Sinks are named `tenant/source/sink`.
#[derive(Default)]
pub struct Pauses {
    sinks: Mutex<Sinks>,
    is_held: AtomicBool,
}

#[derive(Default)]
struct Sinks {
    stored: BTreeMap<String, bool>,
    /// Paused on this node, but not in the settings log yet.
    pending: BTreeSet<String>,
}

impl Pauses {
    fn sinks(&self) -> MutexGuard<'_, Sinks> {
        self.sinks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The value that overrides the sink's setting, if any.
    pub fn of(&self, name: &SinkName) -> Option<bool> {
        let sinks = self.sinks();
        let key = [&*name.tenant, &*name.source, &*name.name].join(&b'/');
        let key = str::from_utf8(&key).ok()?;
        let pending = sinks.pending.contains(key).then_some(true);
        pending.or_else(|| sinks.stored.get(key).copied())
    }

    pub fn stored(&self, sink: &str) -> Option<bool> {
        self.sinks().stored.get(sink).copied()
    }

    pub fn all(&self) -> BTreeMap<String, bool> {
        self.sinks().stored.clone()
    }

    pub fn set(&self, sink: &str, paused: Option<bool>) {
        match paused {
            Some(paused) => self.sinks().stored.insert(sink.into(), paused),
            None => self.sinks().stored.remove(sink),
        };
    }

    pub fn pending(&self) -> BTreeSet<String> {
        self.sinks().pending.clone()
    }

    pub fn set_pending(&self, sink: &str, is_pending: bool) {
        match is_pending {
            true => self.sinks().pending.insert(sink.into()),
            false => self.sinks().pending.remove(sink),
        };
    }

    /// Whether the managed sources may be outdated, so that nothing is delivered for them.
    pub fn is_held(&self) -> bool {
        self.is_held.load(Ordering::SeqCst)
    }

    pub fn set_held(&self, is_held: bool) {
        self.is_held.store(is_held, Ordering::SeqCst);
    }
}
