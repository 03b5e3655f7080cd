//! Counts the undelivered hooks of each sink, and describes those whose sink was removed or renamed.
//!
//! A sink's *backlog* is its waiting deliveries and dead letters. They are stored under the sink's name, so they
//! outlast a change of the configuration. [`of_core`] reads the shards of the calling core, and [`of_node`] asks all
//! cores.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ankusa_config::Config;
use ankusa_cores::Core;
use ankusa_cores::ask::{self, NoAnswer};
use ankusa_delivery::dispatch::NO_SOURCE;
use ankusa_runtime::advice::Advice;
use ankusa_runtime::names::SinkId;
use ankusa_runtime::text::counted;
use serde::{Deserialize, Serialize};

/// How long a core may take to report its counts.
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// The limit on the sinks or sources that get a warning of their own. The others are summed up in one warning.
pub const WARNINGS_MAX: usize = 20;

/// The unfinished deliveries of one sink.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default)]
pub struct Backlog {
    /// The tenant that owns the source.
    pub tenant: String,
    /// The source that received the hooks.
    pub source: String,
    /// The name of the sink when the hooks were stored. The configuration may no longer have it.
    pub sink: String,
    /// The number of deliveries that are running or wait for an attempt.
    pub waiting: u64,
    /// The number of dead letters.
    pub dead: u64,
    /// Whether all waiting hooks can be delivered at once, so that a removal of the sink would wait for them.
    pub keeps_up: bool,
}

impl Backlog {
    /// The number of undelivered hooks, whether they wait or are dead letters.
    pub fn hooks(&self) -> u64 {
        self.waiting + self.dead
    }

    /// Whether these hooks were recovered while their source was not configured, and have no sink.
    pub fn has_no_sink(&self) -> bool {
        self.sink.as_bytes() == NO_SOURCE
    }

    /// Whether the configuration file has the sink, or `None` if it does not have the source.
    pub fn is_in_file(&self, config: &Config) -> Option<bool> {
        let source = config.source(&self.tenant, &self.source)?;
        (!source.is_managed()).then(|| self.has_no_sink() || source.sink(&self.sink).is_some())
    }

    /// Whether a managed source has the sink.
    pub fn is_managed(&self, config: &Config) -> bool {
        let source = config.managed.get(&self.tenant, &self.source);
        source.is_some_and(|s| self.has_no_sink() || s.sink_names().any(|name| name == self.sink))
    }

    /// Whether the hooks can be delivered under their stored names.
    pub fn is_configured(&self, config: &Config) -> bool {
        let source = config.source(&self.tenant, &self.source);
        // A source is locked if its stored settings cannot be decrypted. Its sinks are unknown, and their hooks wait.
        config
            .managed
            .is_locked(self.tenant.as_bytes(), self.source.as_bytes())
            || source.is_some_and(|source| self.has_no_sink() || source.sink(&self.sink).is_some())
    }
}

/// The backlogs in this core's shards.
pub fn of_core(core: &Core) -> Vec<Backlog> {
    let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
    let mut found = Vec::new();
    for shard in core.shards().iter() {
        let state = shard.store.state();
        for name in state.names().iter() {
            let counts = state.sink_counts(name.sink);
            if counts.waiting + counts.dead_letters() > 0 {
                found.push(Backlog {
                    tenant: text(&name.tenant),
                    source: text(&name.source),
                    sink: text(&name.name),
                    waiting: counts.waiting,
                    dead: counts.dead_letters(),
                    keeps_up: counts.waiting == 0 || shard.dispatch.keeps_up(name.sink),
                });
            }
        }
    }
    found
}

/// The backlogs of all cores, sorted by name.
pub async fn of_node(core: &Rc<Core>) -> Result<Vec<Backlog>, NoAnswer> {
    let answers = ask::every_core(core, TIMEOUT, |core| {
        Box::pin(async move { of_core(&core) })
    });
    let parts: Result<Vec<_>, _> = answers.await.into_iter().collect();
    Ok(sum(parts?.into_iter().flatten()))
}

/// Adds up the entries with the same name.
pub fn sum(parts: impl Iterator<Item = Backlog>) -> Vec<Backlog> {
    let mut sums: BTreeMap<_, Backlog> = BTreeMap::new();
    for part in parts {
        sums.entry(SinkId::owned(&part.tenant, &part.source, &part.sink))
            .and_modify(|sum| {
                sum.waiting += part.waiting;
                sum.dead += part.dead;
                sum.keeps_up &= part.keeps_up;
            })
            .or_insert(part);
    }
    sums.into_values().collect()
}

/// The warnings for backlogs whose sinks a configuration does not have. With `file`, a source that
/// the file has in another tenant is reported as moved.
pub fn warnings(mut removed: Vec<Backlog>, file: Option<&Config>) -> Vec<String> {
    removed.sort_by_key(|backlog| std::cmp::Reverse(backlog.hooks()));
    let others = removed.split_off(removed.len().min(WARNINGS_MAX));
    let describe = |backlog: &Backlog| {
        let names = SinkId::new(&*backlog.tenant, &*backlog.source, &*backlog.sink);
        let subject = match backlog.has_no_sink() {
            true => format!("source {}", names.source_id().full_name()),
            false => format!("sink {}", names.full_name()),
        };
        let mut sources = file.iter().flat_map(|config| &config.sources);
        let step = match sources.find(|s| s.name == backlog.source && s.tenant != backlog.tenant) {
            Some(moved) => format!(
                "The file has this source in tenant {}, and a replay cannot change the tenant. \
                 Configure it in tenant {} again, reload, and run `ankusa replay start {}`.",
                moved.tenant,
                backlog.tenant,
                names.source_id().name_options()
            ),
            None => replay_step(names).to_string(),
        };
        let hooks = counted(backlog.hooks(), "undelivered hook");
        let condition = match backlog.waiting > 0 && backlog.keeps_up {
            true => " unless their running deliveries succeed",
            false => "",
        };
        format!(
            "{subject} is not in the configuration and has {hooks}, \
             which the node keeps as dead letters{condition}. {step}"
        )
    };
    let mut lines: Vec<String> = removed.iter().map(describe).collect();
    if !others.is_empty() {
        lines.push(format!(
            "{} more sinks are not in the configuration and have {} undelivered hooks",
            others.len(),
            others.iter().map(Backlog::hooks).sum::<u64>()
        ));
    }
    lines
}

/// Tells how to deliver the dead letters of a sink that is not configured.
pub fn replay_step(names: SinkId<&str>) -> Advice {
    let source_options = names.source_id().name_options();
    let options = names.name_options();
    let same_source = match names.sink.as_bytes() == NO_SOURCE {
        true => Advice::new().run(
            "If the source is configured again, replay them",
            format!("ankusa replay start {source_options}"),
        ),
        false => Advice::new().run(
            "If the sink was renamed, replay them to the new one",
            format!("ankusa replay start {options} --to-sink NEW"),
        ),
    };
    same_source.run(
        "If the source was renamed, replay them to the new one",
        format!("ankusa replay start {source_options} --to-source NEW"),
    )
}
