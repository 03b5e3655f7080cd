//! Passes the dedupe keys that a core reads from its shards at startup to their *owners*, the cores that the keys'
//! hashes select. A *row* is one stored key with its hook and its expiry.
//!
//! No request may claim a key until every core has sent all its rows, or a duplicate could be missed. Runs on each
//! core, for that core's router. Only the count of keys in transit is shared, because the receiving core lowers it.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;

use ankusa_wal::{HookId, planted};

use super::{ClaimMessage, ClaimRouter};
use crate::claims::{KeyHash, StoredKey};

/// A core stops reading while this many of its keys wait for other cores. They take about 5 MiB. The limit of a core's
/// message queue does not bound them, because it counts messages, and one message has many keys.
pub(super) const KEYS_IN_TRANSIT_MAX: usize = 128 << 10;

/// Stored keys for another core. They count as in transit until the block is dropped.
pub struct KeyBlock {
    keys: Vec<StoredKey>,
    in_transit: Arc<AtomicUsize>,
}

impl KeyBlock {
    fn new(keys: Vec<StoredKey>, in_transit: &Arc<AtomicUsize>) -> KeyBlock {
        in_transit.fetch_add(keys.len(), Relaxed);
        KeyBlock {
            keys,
            in_transit: Arc::clone(in_transit),
        }
    }

    pub fn keys(&self) -> &[StoredKey] {
        &self.keys
    }
}

impl Drop for KeyBlock {
    fn drop(&mut self) {
        let before = self.in_transit.fetch_sub(self.keys.len(), Relaxed);
        debug_assert!(before >= self.keys.len(), "the keys were counted");
    }
}

/// Calls [`ClaimRouter::receive_keys`] on another core, in order with the other messages.
pub(super) type SendKeys = Box<dyn Fn(usize, KeyBlock)>;

impl ClaimRouter {
    /// Sets the function that sends blocks of restored keys to the cores that own them.
    pub fn with_send_keys(mut self, send_keys: SendKeys) -> ClaimRouter {
        self.send_keys = Some(send_keys);
        self
    }

    /// Limits the remaining TTL of restored rows. A row that was written while the clock was ahead would
    /// otherwise hold its key too long.
    pub fn set_ttl_max(&self, ttl_max_s: u32) {
        self.ttl_max_s.set(ttl_max_s);
    }

    /// Passes a durable row read at startup to the core that owns its key.
    pub fn restore(&self, key: KeyHash, id: HookId, expiry_s: u32, now_s: u32) {
        let latest_s = now_s.saturating_add(self.ttl_max_s.get());
        let message = ClaimMessage::Row(key, id, expiry_s.min(latest_s));
        self.settle(key, now_s, message);
    }

    /// Like [`ClaimRouter::restore`] for each key, with one message to each core.
    pub fn restore_all(&self, keys: impl Iterator<Item = StoredKey>, now_s: u32) {
        let Some(send_keys) = &self.send_keys else {
            return keys.for_each(|(key, id, expiry_s)| self.restore(key, id, expiry_s, now_s));
        };
        let latest_s = now_s.saturating_add(self.ttl_max_s.get());
        let share = keys.size_hint().1.unwrap_or(0) / self.cores;
        let mut by_owner = Vec::new();
        by_owner.resize_with(self.cores, || Vec::with_capacity(share + share / 8));
        for (key, id, expiry_s) in keys {
            by_owner[key.owner(self.cores)].push((key, id, expiry_s.min(latest_s)));
        }
        for (owner, keys) in by_owner.into_iter().enumerate() {
            if owner == usize::from(self.core) {
                self.receive_keys(&keys, now_s);
            } else if !keys.is_empty() && !planted!(StartDropsKeysOfOtherCores) {
                send_keys(owner, KeyBlock::new(keys, &self.keys_in_transit));
            }
        }
    }

    /// Whether the caller must wait for the other cores before it restores more keys.
    pub fn must_pause_restore(&self) -> bool {
        self.keys_in_transit.load(Relaxed) >= KEYS_IN_TRANSIT_MAX
    }

    /// Takes stored keys that this core owns.
    pub fn receive_keys(&self, keys: &[StoredKey], now_s: u32) {
        if let Some(loader) = &mut *self.loader.borrow_mut() {
            let mut claims = self.claims.borrow_mut();
            return keys
                .iter()
                .for_each(|key| loader.push(&mut claims, *key, now_s));
        }
        for &(key, id, expiry_s) in keys {
            self.receive(ClaimMessage::Row(key, id, expiry_s), now_s);
        }
    }

    /// Prepares for about `keys` keys of one shard. From now until all cores have read their rows, restored keys are
    /// loaded in batches. The batches of several shards are *mixed*, and must be sorted by age, because a full table
    /// evicts from its front.
    pub fn begin_restore(&self, keys: usize) {
        // With several cores, the index is rebuilt when all rows have arrived, so reserving now would not help.
        if self.cores == 1 {
            self.claims.borrow_mut().rows.reserve(keys);
        }
        if !self.has_all_rows() {
            let mut loader = self.loader.borrow_mut();
            let has_other_shards = loader.is_some();
            let loader = loader.get_or_insert_default();
            if has_other_shards && !loader.is_mixed {
                loader.flush(&mut self.claims.borrow_mut());
                loader.is_mixed = true;
            }
        }
    }

    /// Notes that all keys of one shard have been read. A single core indexes them now. Several cores wait until all of
    /// them are done.
    pub fn end_restore(&self) {
        if self.cores == 1 {
            self.flush_restored();
        }
    }

    /// Loads the restored keys that are still in a batch.
    pub(crate) fn flush_restored(&self) {
        if let Some(loader) = &mut *self.loader.borrow_mut() {
            loader.flush(&mut self.claims.borrow_mut());
        }
    }

    /// Tells every core, this one included, that this core has read all its rows.
    pub fn rows_done(&self) {
        for core in 0..self.cores {
            let message = ClaimMessage::RowsDone(self.core);
            if core == usize::from(self.core) {
                self.receive(message, 0);
            } else {
                (self.send)(core, message);
            }
        }
    }

    /// Whether every core has read all its rows. Before that, a claim could miss a duplicate.
    pub fn has_all_rows(&self) -> bool {
        self.rows_done.borrow().iter().all(|done| *done)
    }

    /// Completes when every core has read all its rows. Only one task may wait.
    pub async fn wait_for_all_rows(&self) {
        poll_fn(|cx| {
            if self.has_all_rows() {
                return Poll::Ready(());
            }
            self.rows_waker.set(Some(cx.waker().clone()));
            Poll::Pending
        })
        .await;
    }
}
