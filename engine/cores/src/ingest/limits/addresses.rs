//! The token buckets that limit the rate of each client address, in a lock-free table of fixed size.
//!
//! An address hashes to a set of entries. A bucket is full when its client has sent nothing recently. A new address
//! replaces the entry whose bucket is closest to full, so a flood of new addresses does not make the node forget the
//! busiest clients.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use ankusa_net::server::client_network;

use super::bucket::{Bucket, Rates};

/// The number of sets. Together they have 131,072 entries of 24 bytes, which is 3 MiB.
const SETS: usize = 1 << 14;
const ENTRIES_PER_SET: usize = 8;

#[derive(Default)]
struct Entry {
    hash: AtomicU64,
    bucket: Bucket,
}

pub(super) struct Addresses {
    pub(super) rates: Rates,
    sets: Box<[[Entry; ENTRIES_PER_SET]]>,
    /// Randomly keyed, so that a client cannot choose its set.
    hasher: RandomState,
}

impl Addresses {
    pub(super) fn new(rates: Rates) -> Addresses {
        Addresses {
            rates,
            sets: (0..SETS).map(|_| Default::default()).collect(),
            hasher: RandomState::new(),
        }
    }

    /// Returns the bucket of `ip`, and whether it replaced a bucket that was not full.
    pub(super) fn bucket(&self, ip: IpAddr, now_ns: u64) -> (&Bucket, bool) {
        let hash = self.hasher.hash_one(client_network(ip));
        let set = &self.sets[hash as usize % SETS];
        if let Some(entry) = set.iter().find(|entry| entry.hash.load(Relaxed) == hash) {
            return (&entry.bucket, false);
        }
        let fullest = set.iter().min_by_key(|entry| entry.bucket.full_at_ns());
        let entry = fullest.unwrap_or(&set[0]);
        // If two cores race here, a few requests of a new address are not counted.
        let is_eviction =
            entry.hash.swap(hash, Relaxed) != hash && entry.bucket.full_at_ns() > now_ns;
        if is_eviction {
            entry.bucket.fill();
        }
        (&entry.bucket, is_eviction)
    }
}
