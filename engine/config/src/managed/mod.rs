//! The catalog of the sources that are managed over the admin API.
//!
//! The catalog belongs to the node: all copies of its [`Config`] share it, and a reload keeps it.
//! Cores cache what they build from it, so a hook for a known source takes no lock.

mod definition;
mod file;
pub mod form;
mod pauses;
#[cfg(test)]
mod tests;
mod written;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard};

pub use definition::{InvalidSource, ManagedSource};
pub use file::{SECRET_POINTERS, WrittenSource, as_written, read_sources, secrets_of};
pub use written::{differences, redact_literals};

use ankusa_ring::lock;

use super::Config;
use super::key::Key;
use super::values::Reader;

pub(super) const KEYS: &[Key] = &[
    Key::word("source_store.type", &["static", "persistent"], "`persistent` allows [managed sources](../guides/tenants.md#managed-sources) to be created, changed and deleted over the admin API. Under `static`, existing ones keep working and are read-only.").or("static").live(),
];

/// By `tenant/name`.
type Entries = BTreeMap<String, Arc<ManagedSource>>;

#[derive(Default)]
struct Catalog {
    entries: RwLock<Entries>,
    /// The number of entries, readable without the lock.
    count: AtomicUsize,
    longest_ttl_s: AtomicU32,
    is_loaded: AtomicBool,
    pauses: pauses::Pauses,
    /// The keys of the stored sources that cannot be decrypted. Their requests get 503, and their hooks wait.
    locked: Mutex<BTreeSet<String>>,
}

/// `source_store.*`, and the node's managed sources.
#[derive(Clone, Default)]
pub struct ManagedSources {
    pub is_writable: bool,
    catalog: Arc<Catalog>,
}

impl PartialEq for ManagedSources {
    fn eq(&self, other: &ManagedSources) -> bool {
        self.is_writable == other.is_writable
    }
}

impl std::fmt::Debug for ManagedSources {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} managed sources", self.count())
    }
}

/// The top-level keys of a managed source. Its tenant is part of its URL.
pub fn keys() -> Vec<&'static str> {
    let mut keys = super::table::children("sources.*");
    keys.retain(|key| *key != "tenant");
    keys
}

/// The key of a source in the catalog and in the store, and its path below `http.prefix`.
pub fn key(tenant: &str, name: &str) -> String {
    format!("{tenant}/{name}")
}

impl ManagedSources {
    pub(super) fn read(root: &Reader<'_>) -> ManagedSources {
        ManagedSources {
            is_writable: root.text("source_store.type") == "persistent",
            catalog: Arc::default(),
        }
    }

    /// Takes over the catalog of the configuration that a reload replaces.
    pub fn inherit(&mut self, old: &ManagedSources) {
        self.catalog = Arc::clone(&old.catalog);
    }

    fn entries(&self) -> RwLockReadGuard<'_, Entries> {
        self.catalog
            .entries
            .read()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub fn pauses(&self) -> &pauses::Pauses {
        &self.catalog.pauses
    }

    /// Records a stored source that cannot be decrypted, until [`ManagedSources::set`] replaces it.
    pub fn lock(&self, key: String) {
        lock(&self.catalog.locked).insert(key);
    }

    pub fn is_locked(&self, tenant: &[u8], name: &[u8]) -> bool {
        let key = [tenant, name].join(&b'/');
        str::from_utf8(&key).is_ok_and(|key| lock(&self.catalog.locked).contains(key))
    }

    /// The [`key`] of each locked source.
    pub fn locked(&self) -> BTreeSet<String> {
        lock(&self.catalog.locked).clone()
    }

    pub fn count(&self) -> usize {
        self.catalog.count.load(Ordering::Acquire)
    }

    /// The stored revision, even if the file hides it. [`Config::source`] returns the source in effect.
    pub fn get(&self, tenant: &str, name: &str) -> Option<Arc<ManagedSource>> {
        if self.count() == 0 {
            return None;
        }
        self.entries().get(&key(tenant, name)).cloned()
    }

    pub fn all(&self) -> Vec<Arc<ManagedSource>> {
        self.entries().values().cloned().collect()
    }

    /// Up to `limit` sources of a tenant whose names sort after `after`.
    pub fn page(&self, tenant: &str, after: &str, limit: usize) -> Vec<Arc<ManagedSource>> {
        self.entries()
            .range((Bound::Excluded(key(tenant, after)), Bound::Unbounded))
            .map(|(_, source)| Arc::clone(source))
            .take_while(|source| source.tenant() == tenant)
            .take(limit)
            .collect()
    }

    /// Up to `limit` sources of all tenants whose [`key`] sorts after `after`.
    pub fn page_of_all(&self, after: &str, limit: usize) -> Vec<Arc<ManagedSource>> {
        let entries = self.entries();
        let later = entries.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        later
            .map(|(_, source)| Arc::clone(source))
            .take(limit)
            .collect()
    }

    /// Adds or replaces a source, or removes it if `source` is `None`.
    pub fn set(&self, key: String, source: Option<Arc<ManagedSource>>) {
        let catalog = &self.catalog;
        lock(&catalog.locked).remove(&key);
        let mut entries = catalog
            .entries
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        match source {
            Some(source) => {
                catalog
                    .longest_ttl_s
                    .fetch_max(source.ttl_seconds(), Ordering::Relaxed);
                if let Some(old) = entries.get(&key) {
                    (source.counts).inherit(&old.counts, [&source.source, &old.source]);
                }
                entries.insert(key, source)
            }
            None => entries.remove(&key),
        };
        catalog.count.store(entries.len(), Ordering::Release);
    }

    /// Whether the stored sources have been read since the node started.
    pub fn is_loaded(&self) -> bool {
        self.catalog.is_loaded.load(Ordering::Acquire)
    }

    pub fn set_loaded(&self) {
        self.catalog.is_loaded.store(true, Ordering::Release);
    }
}

impl Config {
    /// Whether a source of the file receives the requests for `tenant/name`.
    pub fn file_has_path(&self, tenant: &str, name: &str) -> bool {
        let takes_path = |endpoint: &super::SourceConfig| {
            endpoint.sub_paths
                && !(endpoint.yields_sub_paths && self.managed.get(tenant, name).is_some())
        };
        let is_sub_path = self.http.routing == super::Routing::Path
            && self
                .sources
                .iter()
                .any(|own| own.name == tenant && takes_path(own));
        is_sub_path || self.source(tenant, name).is_some_and(|s| !s.is_managed())
    }

    /// The longest dedupe TTL of the file's sources and of all managed sources since startup.
    pub fn longest_ttl_seconds(&self) -> u32 {
        let managed = self.managed.catalog.longest_ttl_s.load(Ordering::Relaxed);
        let dedupes = self
            .sources
            .iter()
            .filter_map(|source| source.dedupe.as_ref());
        dedupes
            .map(|dedupe| dedupe.ttl_seconds)
            .fold(managed, u32::max)
    }

    /// Whether another tenant may need the quarantine. With managed sources, one can be added at any time.
    pub fn shares_quarantine(&self, tenant: &str) -> bool {
        let entries = self.managed.entries();
        let mut ends = entries
            .values()
            .next()
            .into_iter()
            .chain(entries.values().next_back());
        let mut in_file = self.sources.iter().filter(|source| source.tenant != tenant);
        self.managed.is_writable && tenant != "default"
            || ends.any(|source| source.tenant() != tenant)
            || in_file.any(|source| source.on_verify_failure == crate::OnVerifyFailure::Quarantine)
    }

    /// Whether any source quarantines the hooks that fail verification.
    pub fn may_quarantine(&self) -> bool {
        let managed = self.managed.all();
        let in_file = self.sources.iter().map(|source| &source.on_verify_failure);
        let mut actions = in_file.chain(managed.iter().map(|source| source.on_verify_failure()));
        actions.any(|action| *action == crate::OnVerifyFailure::Quarantine)
    }
}
