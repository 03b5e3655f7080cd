//! Records the ids of erased hooks in the backup store, and applies them on this node. Without that
//! record, a backup, the intake log or a node that was down would bring an erased hook back.
//!
//! Each object is a set of ids. Objects are merged by writing their union before deleting them, so
//! concurrent writers lose no id.
//!
//! The thread `fleet-erasures` reads the list, and removes the listed hooks from the shards. The list is in the shared
//! prefix if `fleet.shared` is set, and otherwise in the node's own. It only grows.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ankusa_events::erase::{self, EraseError};
use ankusa_ring::lock;
use ankusa_runtime::erased::ErasedIds;
use ankusa_runtime::objects::StoreError;
use ankusa_runtime::system::Signal;
use ankusa_wal::HookId;
use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::keys::Invalid;
use super::place::{Place, SHARED};
use super::{Fleet, Timeout};

const DIR: &str = "erasures";
/// Above this number, the objects are merged into one, so that a starting node has few to read.
const OBJECTS_MAX: usize = 64;
/// How often a shared list is read, and the delay after a failure, in heartbeats.
const POLL_HEARTBEATS: u32 = 3;
/// How often a node reads a list that only it writes.
const OWN_POLL_INTERVAL: Duration = Duration::from_secs(86_400);

/// Why the list of erased hooks cannot be read, written or applied.
#[derive(Debug, thiserror::Error)]
pub enum ErasuresError {
    /// A request to the backup store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The object at this location cannot be verified or decoded.
    #[error("{0} cannot be used: {1}")]
    Invalid(String, Invalid),
    /// A core or a thread of the fleet did not answer in time.
    #[error(transparent)]
    Timeout(#[from] Timeout),
    /// The listed hooks could not be removed from this node's shards.
    #[error("cannot remove the hooks from the store: {0}")]
    Apply(#[from] Box<EraseError>),
}

#[derive(Serialize, Deserialize)]
struct Object {
    ids: Vec<String>,
}

#[derive(Default)]
pub struct Service {
    ids: Arc<ErasedIds>,
    /// The objects whose ids are in `ids`.
    read: Mutex<BTreeSet<String>>,
    was_tried: AtomicBool,
    error: Mutex<Option<String>>,
    wake: Signal,
}

/// Reads the fleet's erasures without applying them.
pub(super) fn verify(place: &Place) -> Result<(), ErasuresError> {
    Service::default().load(place, SHARED).map(drop)
}

impl Service {
    pub(super) fn new(ids: Arc<ErasedIds>) -> Service {
        Service {
            ids,
            ..Service::default()
        }
    }

    pub(super) fn ids(&self) -> Arc<[HookId]> {
        self.ids.all()
    }

    /// Reports that the node delivers although the first read of the list has not ended.
    pub(super) fn report_late(&self) {
        let mut error = lock(&self.error);
        if !self.was_tried() {
            *error = Some(Timeout.to_string());
        }
    }

    /// Why erased hooks may still be stored on this node.
    pub fn error(&self) -> Option<String> {
        lock(&self.error).clone()
    }

    /// Whether the first attempt to read and apply the list has ended.
    pub(super) fn was_tried(&self) -> bool {
        self.was_tried.load(Ordering::SeqCst)
    }

    pub(super) fn wake(&self) {
        self.wake.set();
    }

    fn add(&self, name: &str, ids: &[HookId]) {
        let mut read = lock(&self.read);
        self.ids.extend(ids);
        read.insert(name.into());
    }

    /// Adds the ids of the objects in a prefix, and returns their names. An invalid object does not
    /// hide the others.
    fn load(&self, place: &Place, prefix: &str) -> Result<Vec<String>, ErasuresError> {
        let objects = place.objects(prefix);
        'listing: loop {
            let (names, mut invalid) = (objects.list(DIR)?, None);
            for name in &names {
                let path = format!("{DIR}/{name}");
                if lock(&self.read).contains(name) {
                    continue;
                }
                let Some(bytes) = objects.get(&path)? else {
                    // The object was deleted after the listing, probably because it was merged into a new one. If the
                    // listing has changed, start again to find that object.
                    if objects.list(DIR)? == names {
                        continue;
                    }
                    continue 'listing;
                };
                let ids = place.keys.open(&path, &bytes).and_then(|object: Object| {
                    let ids = object.ids.iter().map(|id| HookId::parse(id));
                    ids.collect::<Option<Vec<_>>>().ok_or(Invalid::Newer)
                });
                match ids {
                    Ok(ids) => self.add(name, &ids),
                    Err(why) => invalid = Some((objects.describe(&path), why)),
                }
            }
            return invalid.map_or(Ok(names), |(at, why)| Err(ErasuresError::Invalid(at, why)));
        }
    }

    /// Stores sorted ids and returns the object's name. All nodes choose the same name for a request.
    fn store(&self, place: &Place, prefix: &str, ids: &[HookId]) -> Result<String, StoreError> {
        let object = Object {
            ids: ids.iter().map(HookId::to_string).collect(),
        };
        let hash = digest(&SHA256, object.ids.concat().as_bytes());
        let name = format!("{}-{}", hex::encode(&hash.as_ref()[..16]), place.keys.id());
        let path = format!("{DIR}/{name}");
        if !ankusa_wal::planted!(ErasureNotRecorded) {
            (place.objects(prefix)).create(&path, &place.keys.sign(&path, &object))?;
        }
        self.add(&name, ids);
        Ok(name)
    }

    /// Replaces the objects `names`, which have been loaded, if there are many or another key has signed
    /// one. Also writes the ids again if the store has lost all objects.
    fn merge(&self, place: &Place, prefix: &str, names: &[String]) -> Result<(), StoreError> {
        let is_current = names.iter().all(|name| name.ends_with(place.keys.id()));
        if self.ids().is_empty() || ((1..=OBJECTS_MAX).contains(&names.len()) && is_current) {
            return Ok(());
        }
        let (union, objects) = (
            self.store(place, prefix, &self.ids())?,
            place.objects(prefix),
        );
        let mut merged = names.iter().filter(|name| **name != union);
        merged.try_for_each(|name| objects.remove(&format!("{DIR}/{name}")))
    }
}

impl Fleet {
    fn erasure_prefix(&self) -> &str {
        if self.is_shared { SHARED } else { &self.id }
    }

    /// Durably records an erasure of sorted ids. Blocking.
    pub fn record_erasure(&self, ids: &[HookId]) -> Result<(), ErasuresError> {
        let place = self.place();
        self.check_store(&place)?;
        self.erasures.store(&place, self.erasure_prefix(), ids)?;
        self.erasures.wake();
        Ok(())
    }

    /// Reads the erasures that can concern the hooks of `node`, whether or not it has had `fleet.shared`.
    /// Blocking.
    pub(super) fn load_erasures_of(&self, node: &str) -> Result<(), ErasuresError> {
        let loaded = [SHARED, node].map(|prefix| self.load_optional_erasures(prefix));
        loaded.into_iter().collect()
    }

    fn load_optional_erasures(&self, prefix: &str) -> Result<(), ErasuresError> {
        match self.erasures.load(&self.place(), prefix) {
            Err(ErasuresError::Store(error)) if error.is_denied() => Ok(()),
            // The shared prefix may belong to a fleet that this node is not part of, and that signs with another key.
            Err(ErasuresError::Invalid(..)) if prefix == SHARED && !self.is_shared => Ok(()),
            loaded => loaded.map(drop),
        }
    }
}

/// Follows the list until the process ends.
pub(super) fn run(fleet: &Fleet) {
    fleet.wait_until_open();
    let (service, prefix) = (&fleet.erasures, fleet.erasure_prefix());
    let (mut applied, mut is_first, mut known) = (Arc::default(), true, None);
    loop {
        let place = fleet.place();
        let read = || {
            if fleet.is_shared {
                fleet.check_store(&place)?;
            }
            // The first round also reads the list in the other prefix, because the node may once have run with the
            // other value of `fleet.shared`.
            let other = if fleet.is_shared { &fleet.id } else { SHARED };
            let earlier = match is_first {
                true => fleet.load_optional_erasures(other),
                false => Ok(()),
            };
            earlier.and(service.load(&place, prefix))
        };
        let names = read();
        is_first &= names.is_err();
        // Apply only the IDs that the previous round knew. The admin request that made a new erasure then removes its
        // hooks itself, and can report their number.
        let result = apply(fleet, known.unwrap_or_else(|| service.ids()), &mut applied).and(names);
        known = result.is_ok().then(|| service.ids());
        service.was_tried.store(true, Ordering::SeqCst);
        let error = result.as_ref().err().map(ToString::to_string);
        if let (None, Some(error)) = (service.error(), &error) {
            tracing::warn!("cannot apply the list of erased hooks: {error}");
        }
        *lock(&service.error) = error;
        let is_done = result.is_ok_and(|names| {
            let merge = || {
                fleet
                    .check_store(&place)
                    .and_then(|()| service.merge(&place, prefix, &names))
            };
            !fleet.is_leader() || merge().is_ok()
        });
        service.wake.wait(
            &fleet.system,
            match is_done && !fleet.is_shared {
                true => OWN_POLL_INTERVAL,
                false => fleet.sharing().heartbeat * POLL_HEARTBEATS,
            },
        );
    }
}

/// Removes from the shards those of the erased hooks that are not in `applied` yet.
fn apply(
    fleet: &Fleet,
    ids: Arc<[HookId]>,
    applied: &mut Arc<[HookId]>,
) -> Result<(), ErasuresError> {
    if ids.len() > applied.len() {
        // Both lists are sorted, and the list only grows.
        let mut old = applied.iter().peekable();
        let new = ids.iter().filter(|id| old.next_if_eq(id).is_none());
        let new: Arc<[HookId]> = new.copied().collect();
        let removed = fleet.on_core(Duration::MAX, move |core| {
            Box::pin(async move { erase::remove(&core, Some(new)).await })
        });
        if let hooks @ 1.. = removed?.map_err(Box::new)?.len() {
            tracing::info!(hooks, "removed hooks that the backup store lists as erased");
        }
        *applied = ids;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn place(root: &std::path::Path, keys: &str) -> Place {
        let config = ankusa_config::testing::for_test(&format!(
            "backup: {{ enabled: true, signing_key: [{keys}], store: {{ type: local, root: {root:?} }} }}"
        ));
        Place::open(&Default::default(), &config).unwrap()
    }

    #[test]
    fn merging_keeps_every_id_and_outlasts_a_key_rotation_and_an_emptied_store() {
        let dir = tempfile::tempdir().unwrap();
        let (old, new) = ("an-old-key-of-some-length", "a-new-key-of-some-length");
        let ids: Vec<_> = (0..=OBJECTS_MAX as u8).map(|n| HookId([n; 16])).collect();
        let [with_old, with_both, with_new] =
            [old, &format!("{new}, {old}"), new].map(|keys| place(dir.path(), keys));
        for id in &ids {
            Service::default().store(&with_old, SHARED, &[*id]).unwrap();
        }
        let unknown_key = Service::default().load(&with_new, SHARED);
        assert!(matches!(
            unknown_key,
            Err(ErasuresError::Invalid(_, Invalid::UnknownKey))
        ));
        for (place, objects) in [(with_old, ids.len()), (with_both, 1), (with_new, 1)] {
            let service = Service::default();
            let names = service.load(&place, SHARED).unwrap();
            assert_eq!((names.len(), &*service.ids()), (objects, &ids[..]));
            service.merge(&place, SHARED, &names).unwrap();
        }

        let (service, place) = (Service::default(), place(dir.path(), new));
        service.load(&place, SHARED).unwrap();
        std::fs::remove_dir_all(dir.path().join(SHARED)).unwrap();
        service.merge(&place, SHARED, &[]).unwrap();
        let other = Service::default();
        other.load(&place, SHARED).unwrap();
        assert_eq!(*other.ids(), ids);
    }
}
