//! The node's rate limits: the configuration, the overrides and the buckets.
//!
//! A core looks up the limits of a source on its first request after a change and caches them in the
//! source. Other requests take no lock.
//!
//! An *override* is a tenant's limit that was set through the admin API, and it takes precedence over the file. A
//! *bucket* holds the tokens of one rate limit, and all cores share it.

use std::cell::{Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ankusa_config::rate_limits::{RateLimit, RateLimitsConfig};
use ankusa_limits::budget::{Amount, Budget, Budgets, Resource, prune};
use ankusa_runtime::metrics::LimitScope as Scope;
use ankusa_wal::Host;

use super::addresses::Addresses;
use super::bucket::{Bucket, Rates};
use crate::ingest::Source;

/// The limits that apply to one source.
#[derive(Default)]
pub(super) struct Resolved {
    version: u64,
    pub(super) addresses: Option<Arc<Addresses>>,
    pub(super) buckets: Vec<(Scope, Arc<(Rates, Bucket)>)>,
    pub(super) backlog: Option<Arc<Budget>>,
    pub(super) mismatches: Option<Arc<Budget>>,
    pub(super) body_bytes_max: Option<u64>,
}

/// One core's cache of the limits of a source.
#[derive(Default)]
pub(crate) struct SourceLimits(RefCell<Resolved>);

#[derive(Default)]
struct Rules {
    config: RateLimitsConfig,
    overrides: BTreeMap<String, RateLimit>,
    addresses: Option<Arc<Addresses>>,
    /// The shared buckets: a source's under `tenant/source`, a tenant's under `tenant`, and the node's under the
    /// empty name.
    buckets: HashMap<String, Arc<(Rates, Bucket)>>,
}

impl Rules {
    fn of_tenant(&self, tenant: &str) -> (RateLimit, &'static str) {
        let candidates = [
            (self.overrides.get(tenant), "override"),
            (self.config.tenants.get(tenant), "config"),
            (self.config.default.as_ref(), "default"),
        ];
        let found = candidates
            .into_iter()
            .find_map(|(limit, origin)| Some((*limit?, origin)));
        found.unwrap_or((RateLimit::default(), "none"))
    }

    /// Returns the bucket with this name. It keeps its level as long as its rates do not change, and is otherwise
    /// replaced with a full one.
    fn bucket(&mut self, name: String, rates: Rates, now_ns: u64) -> Arc<(Rates, Bucket)> {
        if let Some(same) = self.buckets.get(&name).filter(|known| known.0 == rates) {
            return Arc::clone(same);
        }
        prune(&mut self.buckets, |(_, bucket)| {
            bucket.full_at_ns() <= now_ns
        });
        let new = Arc::new((rates, Bucket::default()));
        self.buckets.insert(name, Arc::clone(&new));
        new
    }
}

/// The rate limits of a node, shared by its cores.
pub struct RateLimits {
    budgets: Arc<Budgets>,
    rules: Mutex<Rules>,
    /// Incremented under the lock with each change. 0 until any limit is set.
    version: AtomicU64,
}

impl RateLimits {
    pub fn new(budgets: Arc<Budgets>, config: &RateLimitsConfig) -> Arc<RateLimits> {
        let limits = RateLimits {
            budgets,
            rules: Mutex::default(),
            version: AtomicU64::new(0),
        };
        limits.configure(config);
        Arc::new(limits)
    }

    /// Applies a configuration to all cores.
    pub fn configure(&self, config: &RateLimitsConfig) {
        let mut rules = self.rules();
        if rules.config == *config {
            return;
        }
        if rules.config.per_ip != config.per_ip {
            let rates = config.per_ip.as_ref().and_then(Rates::of);
            rules.addresses = rates.map(|rates| Arc::new(Addresses::new(rates)));
        }
        rules.config.clone_from(config);
        self.version.fetch_add(1, Ordering::SeqCst);
    }

    /// Sets or removes a tenant's override on all cores, and refills the tenant's bucket.
    pub fn set_override(&self, tenant: &str, limit: Option<RateLimit>) {
        let mut rules = self.rules();
        match limit {
            Some(limit) => rules.overrides.insert(tenant.into(), limit),
            None => rules.overrides.remove(tenant),
        };
        rules.buckets.remove(tenant);
        self.version.fetch_add(1, Ordering::SeqCst);
    }

    /// The limits of a tenant and their origin: `override`, `config`, `default` or `none`.
    pub fn of_tenant(&self, tenant: &str) -> (RateLimit, &'static str) {
        self.rules().of_tenant(tenant)
    }

    /// The first `count` tenants after `after` that have an override or an entry in the file.
    pub fn tenants(&self, after: &str, count: usize) -> Vec<String> {
        let rules = self.rules();
        let names: BTreeSet<&String> = [&rules.overrides, &rules.config.tenants]
            .into_iter()
            .flat_map(|map| {
                map.range::<str, _>((Excluded(after), Unbounded))
                    .take(count)
            })
            .map(|(name, _)| name)
            .collect();
        names.into_iter().take(count).cloned().collect()
    }

    /// The undelivered hooks of a tenant on all shards.
    pub fn backlog(&self, tenant: &str) -> Arc<Budget> {
        self.budgets
            .get(Resource::TenantBacklog(tenant.as_bytes().into()))
    }

    #[inline]
    pub(super) fn of_source<'a>(&self, source: &'a Source, host: &dyn Host) -> Ref<'a, Resolved> {
        let cache = &source.limits.0;
        if cache.borrow().version != self.version.load(Ordering::SeqCst) {
            cache.replace(self.resolve(source, host.mono_us() * 1_000));
        }
        cache.borrow()
    }

    #[cold]
    fn resolve(&self, source: &Source, now_ns: u64) -> Resolved {
        let tenant = String::from_utf8_lossy(&source.tenant);
        let name = String::from_utf8_lossy(&source.name);
        let mut rules = self.rules();
        let (of_tenant, _) = rules.of_tenant(&tenant);
        let sources = &rules.config.sources;
        let of_source = sources.get(&*name).or(sources.get("default")).copied();
        let mut buckets = Vec::new();
        for (scope, key, limit) in [
            (Scope::Source, format!("{tenant}/{name}"), of_source),
            (Scope::Tenant, tenant.to_string(), Some(of_tenant)),
            (Scope::Node, String::new(), rules.config.node),
        ] {
            if let Some(rates) = limit.as_ref().and_then(Rates::of) {
                buckets.push((scope, rules.bucket(key, rates, now_ns)));
            }
        }
        let quota = Amount::new(
            of_tenant.max_queue.unwrap_or(u64::MAX),
            of_tenant.max_queue_bytes.unwrap_or(u64::MAX),
        );
        let backlog = (quota != Amount::UNLIMITED).then(|| self.backlog(&tenant));
        Resolved {
            version: self.version.load(Ordering::SeqCst),
            addresses: rules.addresses.clone(),
            buckets,
            mismatches: (backlog.as_ref())
                .map(|_| {
                    self.budgets
                        .get(Resource::TenantMismatches(tenant.as_bytes().into()))
                })
                .inspect(|budget| budget.set_limit(quota)),
            backlog: backlog.inspect(|budget| budget.set_limit(quota)),
            body_bytes_max: of_tenant.max_body_bytes,
        }
    }

    fn rules(&self) -> MutexGuard<'_, Rules> {
        self.rules.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
