//! Counts the quarantined hooks of each source, and describes those whose source is not configured.
//!
//! The counts come from a scan of each shard's quarantine table, which yields after every slice of rows. They also
//! give each tenant's share of the quarantine. Each core counts its own shards, and [`of_node`] adds them up.

use std::collections::BTreeMap;
use std::rc::Rc;

use ankusa_commit::rows::table;
use ankusa_config::Config;
use ankusa_cores::Core;
use ankusa_cores::ask::{self, NoAnswer};
use ankusa_cores::ingest::{Entry, Quarantine, Usage, UsageBySource};
use ankusa_jobs::backlog::{TIMEOUT, WARNINGS_MAX};
use ankusa_runtime::disk::NodeDisk;
use ankusa_runtime::names::SourceId;
use ankusa_runtime::text::counted;
use ankusa_wal::{HookId, Host};
use serde::{Deserialize, Serialize};

use super::unprotected::PAUSE_PER_ROW;
use super::{REFRESH_INTERVAL, SLICE_ROWS};

/// The quarantined hooks of one source.
#[derive(Clone, Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default)]
#[expect(missing_docs, reason = "doc comments would change the API schema")]
pub struct Quarantined {
    pub tenant: String,
    pub source: String,
    pub hooks: u64,
}

impl Quarantined {
    /// The tenant and the source.
    pub fn names(&self) -> SourceId<&str> {
        SourceId::new(&*self.tenant, &*self.source)
    }

    /// Whether the source exists as a managed source, one that was created through the admin API.
    pub fn is_managed(&self, config: &Config) -> bool {
        config.managed.get(&self.tenant, &self.source).is_some()
    }

    /// Whether the source exists, and is defined in the configuration file.
    pub fn is_in_file(&self, config: &Config) -> bool {
        self.is_configured(config) && !config.is_managed(&self.tenant, &self.source)
    }

    /// Whether the source exists, in the file or as a managed source. Its hooks cannot be released otherwise.
    pub fn is_configured(&self, config: &Config) -> bool {
        config.has_source(&self.tenant, &self.source)
    }
}

/// The counts in this core's shards.
pub async fn of_core(core: Rc<Core>) -> Vec<Quarantined> {
    hooks(scan(&core).await)
}

/// Like [`of_core`], but includes the hooks that are being written. It scans only if the core's running counts are
/// out of date.
pub async fn estimate(core: Rc<Core>) -> Vec<Quarantined> {
    match core.quarantine().filter(|own| !own.needs_scan()) {
        Some(own) => hooks(own.by_source()),
        None => of_core(core).await,
    }
}

/// Keeps the usage by source current, from which the tenants' shares are computed.
pub(super) async fn watch(core: Rc<Core>, quarantine: Rc<Quarantine<NodeDisk>>) {
    while !core.is_stopping() {
        let mut pause = REFRESH_INTERVAL;
        if quarantine.needs_scan() {
            quarantine.set_by_source(scan(&core).await);
            pause += PAUSE_PER_ROW * quarantine.refresh().hooks as u32;
        }
        core.host().sleep(pause).await;
    }
}

fn hooks(usage: UsageBySource) -> Vec<Quarantined> {
    list(
        usage
            .into_iter()
            .map(|(names, own)| (names, own.hooks))
            .collect(),
    )
}

async fn scan(core: &Core) -> UsageBySource {
    let (shards, mut usage) = (core.shards(), UsageBySource::new());
    for shard in shards {
        let mut cursor: Option<HookId> = None;
        loop {
            {
                let (state, last) = (shard.store.state(), cursor.take());
                let from = last.as_ref().map(|id| &id.0[..]);
                for (key, value) in state.table(table::QUARANTINE).after(from).take(SLICE_ROWS) {
                    let entry = Entry::read(key, value);
                    cursor = Some(entry.id);
                    let bytes =
                        ankusa_cores::ingest::quarantined_bytes(&state, entry.id).unwrap_or(0);
                    usage
                        .entry(entry.names())
                        .or_default()
                        .add(Usage { hooks: 1, bytes });
                }
            }
            if cursor.is_none() {
                break;
            }
            core.host().yield_now().await;
        }
    }
    usage
}

/// The counts of all cores, sorted by name.
pub async fn of_node(core: &Rc<Core>) -> Result<Vec<Quarantined>, NoAnswer> {
    let answers = ask::every_core(core, TIMEOUT, |core| Box::pin(of_core(core)));
    let parts: Result<Vec<_>, _> = answers.await.into_iter().collect();
    Ok(sum(parts?))
}

/// Adds up the counts of several cores.
pub fn sum(parts: Vec<Vec<Quarantined>>) -> Vec<Quarantined> {
    let mut counts = Counts::new();
    for part in parts.into_iter().flatten() {
        let names = SourceId::new(part.tenant, part.source);
        *counts.entry(names).or_default() += part.hooks;
    }
    list(counts)
}

type Counts = BTreeMap<SourceId, u64>;

fn list(counts: Counts) -> Vec<Quarantined> {
    let entry = |(SourceId { tenant, source }, hooks): (SourceId, u64)| Quarantined {
        tenant,
        source,
        hooks,
    };
    counts.into_iter().map(entry).collect()
}

/// Returns warnings about the quarantined hooks in `removed`, whose sources are not in the configuration.
pub fn warnings(mut removed: Vec<Quarantined>) -> Vec<String> {
    removed.sort_by_key(|source| std::cmp::Reverse(source.hooks));
    let others = removed.split_off(removed.len().min(WARNINGS_MAX));
    let describe = |count: &Quarantined| {
        let names = count.names();
        let hooks = counted(count.hooks, "quarantined hook");
        format!(
            "source {} is not in the configuration and has {hooks}, which \
             cannot be released without it. Configure it again with its old name and tenant, reload, \
             run `ankusa quarantine release {}`, and remove it when the hooks are delivered.",
            names.full_name(),
            names.name_options()
        )
    };
    let mut lines: Vec<String> = removed.iter().map(describe).collect();
    if !others.is_empty() {
        lines.push(format!(
            "{} more sources are not in the configuration and have {} quarantined hooks",
            others.len(),
            others.iter().map(|source| source.hooks).sum::<u64>()
        ));
    }
    lines
}
