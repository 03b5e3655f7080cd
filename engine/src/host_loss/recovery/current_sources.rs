//! The current source configuration as recovery needs it: each source's sink names, and dedupe key hashing.
//!
//! It is built when a recovery starts. Runs on a shard core and offline.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_recovery::internal::SinkFilter;
use ankusa_recovery::{CurrentSource, CurrentSources};
use ankusa_wal::{DedupeRow, HookId, Host};

use crate::config::routing::RoutingConfig;
use crate::config::{Config, ManagedSources};
use crate::cores::node_state::ErasedIds;
use crate::dedupe::claims::{ClaimRouter, KeyHash};
use crate::dedupe::dedupe_hash;
use crate::routing;

/// Receives dedupe rows that have become durable.
pub type Remember = Box<dyn Fn(&[DedupeRow])>;

/// Tenant and name.
type SourceName = (Box<[u8]>, Box<[u8]>);

/// The sources of the configuration file and the managed sources.
pub struct ConfiguredSources {
    sources: HashMap<SourceName, (CurrentSource, Option<Arc<RoutingConfig>>)>,
    managed: ManagedSources,
    archive: bool,
    hash_key: [u8; 16],
    host: Rc<dyn Host>,
    remember: Remember,
    pub(super) erased: Arc<ErasedIds>,
}

impl ConfiguredSources {
    /// Builds the table from `config`. `remember` receives the recovered dedupe keys, so that retries are
    /// recognized as duplicates.
    pub fn new(
        config: &Config,
        hash_key: [u8; 16],
        host: Rc<dyn Host>,
        remember: Remember,
    ) -> ConfiguredSources {
        let sources = config.sources.iter().map(|source| {
            let key = (
                source.tenant.as_bytes().into(),
                source.name.as_bytes().into(),
            );
            let sinks = source.sinks.iter().map(|sink| sink.name.as_bytes().into());
            let current = CurrentSource {
                sinks: sinks.collect(),
                archive: config.archive.enabled,
            };
            (key, (current, config.routing(&source.name).cloned()))
        });
        ConfiguredSources {
            sources: sources.collect(),
            managed: config.managed.clone(),
            archive: config.archive.enabled,
            hash_key,
            host,
            remember,
            erased: Arc::default(),
        }
    }
}

/// The sources of a node that serves after its recovery. Recovered dedupe keys go to `router`.
pub fn serving_sources(
    config: &Config,
    hash_key: [u8; 16],
    host: Rc<dyn Host>,
    router: Rc<ClaimRouter>,
) -> ConfiguredSources {
    let clock = Rc::clone(&host);
    let remember = move |rows: &[DedupeRow]| {
        let now_s = (clock.steady_ms() / 1000) as u32;
        for row in rows {
            let expiry_s = u32::try_from(row.expires_at_s).unwrap_or(u32::MAX);
            router.restore(KeyHash(row.hash), row.id, expiry_s, now_s);
        }
    };
    ConfiguredSources::new(config, hash_key, host, Box::new(remember))
}

impl CurrentSources for ConfiguredSources {
    fn source(&self, tenant: &[u8], source: &[u8]) -> Option<CurrentSource> {
        // NOTE: this runs once per source and shard, so allocating the lookup key is acceptable.
        let in_file = self.sources.get(&(tenant.into(), source.into()));
        in_file.map(|(current, _)| current.clone()).or_else(|| {
            let source = self.managed.get(tenant, source);
            // The sinks of an outdated revision may not be the ones that the hook needs.
            let source = source.filter(|_| !self.managed.pauses().is_held())?;
            Some(CurrentSource {
                sinks: source
                    .sink_names()
                    .map(|sink| sink.as_bytes().into())
                    .collect(),
                archive: self.archive,
            })
        })
    }

    fn sink_filter(&self, tenant: &[u8], source: &[u8]) -> Option<SinkFilter> {
        let config = match self.sources.get(&(tenant.into(), source.into())) {
            Some((_, config)) => config.clone(),
            None => self.managed.get(tenant, source)?.routing().cloned(),
        };
        let config = config.filter(|config| config.filters(self.archive))?;
        Some(Box::new(move |hook| {
            let skipped = routing::skipped_sinks(Some(&*config), hook, routing::never_yield);
            futures_util::FutureExt::now_or_never(skipped).unwrap_or_default()
        }))
    }

    fn dedupe_hash(&self, tenant: &[u8], source: &[u8], key: &[u8]) -> [u8; 16] {
        dedupe_hash(&self.hash_key, tenant, source, key)
    }

    fn is_erased(&self, id: HookId) -> bool {
        self.erased.contains(id)
    }

    fn archives_unknown_sources(&self) -> bool {
        self.archive
    }

    fn now_ms(&self) -> u64 {
        self.host.wall_ms()
    }

    fn remember(&self, rows: &[DedupeRow]) {
        (self.remember)(rows);
    }
}
