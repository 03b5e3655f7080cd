//! Rate limits and tenant backlog quotas.
//!
//! A client address is charged before verification, which limits forged requests too. A source,
//! tenant and node are charged after it, so that forged requests cannot use up their rates.
//!
//! A tenant's *backlog* is its undelivered hooks, and its *quota* limits them. A *lease* counts a new hook in that
//! backlog until the hook is stored, after which the shard counts it. Each core has its own [`Limiter`], and all share
//! the node's [`RateLimits`].

mod addresses;
mod bucket;
mod rules;
#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_commit::group::Item;
use ankusa_limits::budget::{Amount, Lease};
use ankusa_runtime::metrics::{CoreMetrics, LimitScope as Scope, Metric};
use ankusa_wal::Host;

use super::Source;
use super::refusals::LOG_INTERVAL;
pub(crate) use rules::{RateLimits, SourceLimits};

/// `Retry-After` at a backlog quota. The node cannot know when the consumer will catch up.
pub(super) const BACKLOG_RETRY_AFTER_S: u64 = 5;

/// A request exceeded a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limited {
    pub scope: Scope,
    pub retry_after_s: u64,
}

/// Applies the node's limits to the requests of one core.
pub struct Limiter {
    pub node: Arc<RateLimits>,
    pub host: Rc<dyn Host>,
    pub metrics: Rc<CoreMetrics>,
}

impl Limiter {
    /// The body limit of the source's tenant.
    pub(super) fn body_bytes_max(&self, source: &Source) -> Option<u64> {
        self.node.of_source(source, &*self.host).body_bytes_max
    }

    pub(super) fn charge_address(
        &self,
        source: &Source,
        ip: IpAddr,
        amount: Amount,
    ) -> Result<(), Limited> {
        let limits = self.node.of_source(source, &*self.host);
        let Some(addresses) = &limits.addresses else {
            return Ok(());
        };
        let now_ns = self.host.mono_us() * 1_000;
        let (bucket, is_eviction) = addresses.bucket(ip, now_ns);
        if is_eviction {
            self.metrics.inc(Metric::RateLimitEvictions);
        }
        let taken = bucket.take(addresses.rates, amount, now_ns);
        taken.map_err(|wait_ns| self.reject(source, ip, Scope::Ip, seconds(wait_ns)))
    }

    /// Charges one hook to its source, its tenant and the node, or to none of them.
    pub(super) fn charge(&self, source: &Source, ip: IpAddr, bytes: u64) -> Result<(), Limited> {
        let limits = self.node.of_source(source, &*self.host);
        if limits.buckets.is_empty() {
            return Ok(());
        }
        let (hook, now_ns) = (Amount::new(1, bytes), self.host.mono_us() * 1_000);
        for (at, (scope, shared)) in limits.buckets.iter().enumerate() {
            let (rates, bucket) = &**shared;
            if let Err(wait_ns) = bucket.take(*rates, hook, now_ns) {
                for (rates, bucket) in limits.buckets[..at].iter().map(|(_, shared)| &**shared) {
                    bucket.refund(*rates, hook);
                }
                return Err(self.reject(source, ip, *scope, seconds(wait_ns)));
            }
        }
        Ok(())
    }

    /// An empty lease of the tenant's backlog, if it has a quota.
    pub(super) fn backlog(&self, source: &Source) -> Option<Lease> {
        self.node
            .of_source(source, &*self.host)
            .backlog
            .clone()
            .map(Lease::new)
    }

    /// An empty lease of the separate budget for the tenant's mismatches, if the tenant has a quota. A mismatch is a
    /// request that has the dedupe key of another hook, but another body or URL.
    pub(super) fn mismatches(&self, source: &Source) -> Option<Lease> {
        let budget = self.node.of_source(source, &*self.host).mismatches.clone();
        budget.map(Lease::new)
    }

    /// Reserves room for a hook in its tenant's backlog. Returns `None` if there is no quota.
    pub(super) fn reserve(
        &self,
        source: &Source,
        ip: IpAddr,
        hook: &dyn Item,
    ) -> Result<Option<Lease>, Limited> {
        let Some(mut lease) = self.backlog(source) else {
            return Ok(None);
        };
        match lease.take(Amount::new(1, hook.record_bytes() as u64)) {
            true => Ok(Some(lease)),
            false => Err(self.reject(source, ip, Scope::Backlog, BACKLOG_RETRY_AFTER_S)),
        }
    }

    fn reject(&self, source: &Source, client: IpAddr, scope: Scope, retry_after_s: u64) -> Limited {
        self.metrics.rate_limited(scope);
        let (tenant, source) = (source.tenant.escape_ascii(), source.name.escape_ascii());
        ankusa_limits::log_limited!(
            warn, LOG_INTERVAL, %tenant, %source, %client, scope = scope.word(),
            "a request exceeded a limit in rate_limits and got 429"
        );
        Limited {
            scope,
            retry_after_s,
        }
    }
}

fn seconds(wait_ns: u64) -> u64 {
    wait_ns.div_ceil(1_000_000_000)
}
