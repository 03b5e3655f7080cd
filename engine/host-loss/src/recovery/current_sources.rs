//! The current source configuration as recovery needs it: each source's sink names, and dedupe key hashing.
//!
//! It is built when a recovery starts. Runs on a shard core and offline.

use std::rc::Rc;
use std::sync::Arc;

use ankusa_commit::claims::{ClaimRouter, dedupe_hash};
use ankusa_config::Config;
use ankusa_config::resolved::Sources;
use ankusa_delivery::dispatch::group_of;
use ankusa_recovery::apply::{Grouping, SinkFilter};
use ankusa_recovery::resume::SinkNames;
use ankusa_recovery::{CurrentSource, CurrentSources};
use ankusa_runtime::erased::ErasedIds;
use ankusa_wal::{DedupeRow, HookId, Host};

/// Receives dedupe rows that have become durable.
pub(crate) type Remember = Box<dyn Fn(&[DedupeRow])>;

/// The sources of the configuration file and the managed sources.
pub struct ConfiguredSources {
    sources: Sources,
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
        ConfiguredSources {
            sources: Sources::resolve(config),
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
    let remember =
        move |rows: &[DedupeRow]| router.restore_rows(rows, (clock.steady_ms() / 1000) as u32);
    ConfiguredSources::new(config, hash_key, host, Box::new(remember))
}

impl CurrentSources for ConfiguredSources {
    fn source(&self, tenant: &[u8], source: &[u8]) -> Option<CurrentSource> {
        Some(CurrentSource {
            sinks: self.sources.recovery_sinks(tenant, source)?,
            archive: self.archive,
        })
    }

    fn sink_filter(&self, tenant: &[u8], source: &[u8]) -> Option<SinkFilter> {
        let config = self.sources.get(tenant, source)?.routing().cloned();
        let config = config.filter(|config| config.has_filters())?;
        Some(Box::new(move |hook| {
            let skipped = ankusa_routing::skipped_sinks(Some(&*config), hook, None);
            futures_util::FutureExt::now_or_never(skipped).unwrap_or_default()
        }))
    }

    fn grouping(&self, sink: &SinkNames) -> Option<Grouping> {
        let source = (self.sources).get(sink.tenant.as_bytes(), sink.source.as_bytes())?;
        let routing = source.routing().cloned()?;
        let rules = routing.sequence(sink.sink.as_bytes(), self.archive)?;
        rules.keeps_order().then(|| Grouping {
            blocks: rules.blocks,
            group_of: Box::new(move |hook| {
                futures_lite::future::block_on(group_of(&routing, hook, None)).hash()
            }),
        })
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
