//! The node-wide limits of the quarantine: a rate for each source, a total size, and each tenant's share of that.
//!
//! Each core reports the usage of its own shards, and replaces its previous report when that changes. All cores share
//! this state, but only requests that failed verification touch it, so its locks never delay a verified hook.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use ankusa_config::QuarantineConfig;
use ankusa_ring::lock;
use ankusa_runtime::names::SourceId;
use ankusa_runtime::{Rate, TokenBucket, is_within_share};

/// Takes a token for one hook from a source's bucket. Returns false if the bucket has none left.
pub(super) fn admit(bucket: &TokenBucket, now_ns: u64, config: &QuarantineConfig) -> bool {
    let rate = Rate {
        token_ns: (1_000_000_000 / config.rate) as f64,
        burst: config.burst,
    };
    // A reload can have changed the rate or the burst.
    bucket.clamp(rate, now_ns);
    bucket.take(rate, 1, now_ns).is_ok()
}

/// A number of hooks and their stored size.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// The number of quarantined hooks.
    pub hooks: u64,
    /// The size of their records in the WAL, which includes the headers.
    pub bytes: u64,
}

/// How much of the quarantine each source uses.
pub type UsageBySource = BTreeMap<SourceId, Usage>;

impl Usage {
    /// Adds the hooks and the bytes of `other`.
    pub fn add(&mut self, other: Usage) {
        self.hooks += other.hooks;
        self.bytes += other.bytes;
    }
}

/// The state that all cores share.
pub struct QuarantineLimits {
    started: Instant,
    hooks: AtomicU64,
    bytes: AtomicU64,
    tenants: Mutex<HashMap<String, Usage>>,
    /// The rate limit of each source, by `tenant/source`. A core locks the map once per source and then keeps the
    /// bucket.
    buckets: Mutex<HashMap<Vec<u8>, Arc<TokenBucket>>>,
}

impl Default for QuarantineLimits {
    fn default() -> Self {
        QuarantineLimits {
            started: Instant::now(),
            hooks: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            tenants: Mutex::default(),
            buckets: Mutex::default(),
        }
    }
}

impl QuarantineLimits {
    pub(super) fn now_ns(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }

    pub(super) fn bucket(&self, source: &[u8]) -> Arc<TokenBucket> {
        let mut buckets = self.buckets.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(buckets.entry(source.into()).or_default())
    }

    pub(super) fn total(&self) -> Usage {
        Usage {
            hooks: self.hooks.load(Relaxed),
            bytes: self.bytes.load(Relaxed),
        }
    }

    /// Counts one more hook of this size, unless that exceeds a limit.
    pub(super) fn reserve(&self, bytes: u64, config: &QuarantineConfig) -> bool {
        let add = |total: &AtomicU64, amount: u64, limit: u64| {
            let add = |used: u64| Some(used + amount).filter(|sum| *sum <= limit);
            total.try_update(Relaxed, Relaxed, add).is_ok()
        };
        if !add(&self.bytes, bytes, config.max_bytes) {
            return false;
        }
        let fits = add(&self.hooks, 1, config.max_hooks);
        if !fits {
            self.bytes.fetch_sub(bytes, Relaxed);
        }
        fits
    }

    /// Whether one more hook of this size is within the tenant's share, which is half of the room that the other
    /// tenants leave. A tenant's first hook always is.
    pub(super) fn has_share(&self, tenant: &str, bytes: u64, config: &QuarantineConfig) -> bool {
        let fits = |own: u64, more: u64, total: &AtomicU64, limit| {
            is_within_share(own + more, total.load(Relaxed).saturating_sub(own), limit)
        };
        lock(&self.tenants).get(tenant).is_none_or(|own| {
            fits(own.hooks, 1, &self.hooks, config.max_hooks)
                && fits(own.bytes, bytes, &self.bytes, config.max_bytes)
        })
    }

    /// Subtracts `old` from the usage of each tenant, and adds `new`.
    pub(super) fn replace_sources(&self, old: &UsageBySource, new: &UsageBySource) {
        let mut tenants = lock(&self.tenants);
        for (SourceId { tenant, .. }, usage) in new {
            tenants.entry(tenant.clone()).or_default().add(*usage);
        }
        for (SourceId { tenant, .. }, usage) in old {
            if let Some(own) = tenants.get_mut(tenant) {
                (own.hooks, own.bytes) = (own.hooks - usage.hooks, own.bytes - usage.bytes);
                if own.hooks == 0 {
                    tenants.remove(tenant);
                }
            }
        }
    }

    /// Replaces one core's previous report, `old`, with `new` in the node's totals.
    pub(super) fn replace(&self, old: Usage, new: Usage) {
        self.hooks
            .fetch_add(new.hooks.wrapping_sub(old.hooks), Relaxed);
        self.bytes
            .fetch_add(new.bytes.wrapping_sub(old.bytes), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_admits_the_burst_and_then_the_rate() {
        let config =
            ankusa_config::testing::for_test("quarantine: { rate: 20, burst: 100 }").quarantine;
        let bucket = TokenBucket::default();
        let admitted = |second: u64| {
            (0..1000)
                .filter(|_| admit(&bucket, second * 1_000_000_000, &config))
                .count()
        };
        assert_eq!([0, 1, 3, 60].map(admitted), [100, 20, 40, 100]);
    }
}
