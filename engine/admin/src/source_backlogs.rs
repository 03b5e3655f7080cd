//! Says what a change of a managed source does to the hooks that it has not delivered yet, on all nodes.
//!
//! A delivery is stored under the name of its sink. If that sink is removed, the delivery becomes a dead letter.
//! Otherwise it is made with the sink's new settings, but a new filter does not stop it. Runs on the admin core.

use std::collections::BTreeMap;

use ankusa_api::SourceWarning;
use ankusa_config::managed::ManagedSource;
use ankusa_fleet::managed::{Change, ChangeError};
use ankusa_jobs::backlog::{self, Backlog};
use ankusa_runtime::names::{SinkId, SourceId};
use ankusa_runtime::text::counted;
use serde_json::Value;

use super::Admin;
use super::fleet::backlogs::PeerBacklogs;
use super::reply::Refused;

/// The keys of a sink that are applied when a hook is accepted.
const FILTER_KEYS: [&str; 2] = ["events", "when"];

/// The undelivered hooks of the sinks that a change removes or alters.
#[derive(Default)]
pub(super) struct Affected {
    pub(super) removed: Vec<Backlog>,
    altered: Vec<Altered>,
    /// The other nodes that have waiting deliveries for a removed sink.
    pub(super) waiting_on: Vec<String>,
    /// The nodes that have not answered. No count includes them.
    pub(super) uncounted: Vec<String>,
}

/// A sink that keeps its name, and has waiting deliveries.
struct Altered {
    backlog: Backlog,
    /// Its position in the new settings.
    index: usize,
    /// Its keys whose values change.
    keys: Vec<String>,
}

/// The keys of each sink whose values change, without those that do not affect what becomes of a hook.
fn changed_keys(old: &ManagedSource, settings: &Value) -> BTreeMap<String, Vec<String>> {
    let mut changed = BTreeMap::<String, Vec<String>>::new();
    for difference in ManagedSource::differences(Some(old), settings) {
        if let ["sinks", sink, key, ..] = Vec::from_iter(difference.key.split('.'))[..]
            && !matches!(key, "name" | "paused")
            && old.sink_names().any(|name| name == sink)
        {
            let keys = changed.entry(sink.into()).or_default();
            if !keys.iter().any(|own| own == key) {
                keys.push(key.into());
            }
        }
    }
    changed
}

impl Admin {
    /// Whether `change` removes or alters a sink that can have undelivered hooks. `settings` are those of its new revision.
    pub(super) fn affects_sinks(&self, change: &Change, settings: &Value) -> bool {
        // The hooks under the name of a hidden source belong to the source in the file.
        let is_in_effect = self.core.config().is_managed(&change.tenant, &change.name);
        let is_kept = |sink: &str| {
            change
                .new
                .iter()
                .any(|new| new.sink_names().any(|name| name == sink))
        };
        change.old.as_deref().is_some_and(|old| {
            is_in_effect
                && !(changed_keys(old, settings).is_empty() && old.sink_names().all(is_kept))
        })
    }

    /// Counts the hooks that `change` affects, on this node and on `peers`.
    pub(super) async fn affected_by(
        &self,
        change: &Change,
        settings: &Value,
        peers: Vec<PeerBacklogs>,
    ) -> Result<Affected, Refused> {
        let id = SourceId::new(change.tenant.as_str(), change.name.as_str());
        let Some(old) = change
            .old
            .as_deref()
            .filter(|_| self.affects_sinks(change, settings))
        else {
            return Ok(Affected::default());
        };
        let position = |sink: &str| {
            change
                .new
                .as_ref()?
                .sink_names()
                .position(|name| name == sink)
        };
        let is_removed =
            |sink: &str| position(sink).is_none() && old.sink_names().any(|name| name == sink);
        let mut changed = changed_keys(old, settings);
        let mut all = backlog::of_node(&self.core)
            .await
            .map_err(ChangeError::from)?;
        all.retain(|own| own.tenant == id.tenant && own.source == id.source);
        let mut affected = Affected::default();
        for peer in peers {
            let Some(sinks) = peer.sinks else {
                affected.uncounted.push(peer.node);
                continue;
            };
            if sinks
                .iter()
                .any(|own| own.waiting > 0 && is_removed(&own.sink))
            {
                affected.waiting_on.push(peer.node);
            }
            all.extend(sinks);
        }
        for backlog in backlog::sum(all.into_iter()) {
            if is_removed(&backlog.sink) {
                affected.removed.push(backlog);
            } else if let (Some(index), Some(keys), 1..) = (
                position(&backlog.sink),
                changed.remove(&backlog.sink),
                backlog.waiting,
            ) {
                affected.altered.push(Altered {
                    backlog,
                    index,
                    keys,
                });
            }
        }
        Ok(affected)
    }
}

impl Affected {
    /// The waiting deliveries that the change turns into dead letters.
    pub(super) fn stopped(&self) -> u64 {
        self.removed.iter().map(|backlog| backlog.waiting).sum()
    }

    /// The warnings about removed sinks, and about nodes that have not answered.
    pub(super) fn losses(&self) -> Vec<SourceWarning> {
        let uncounted = self.uncounted.iter().map(|node| {
            format!("node {node} does not answer, so the hooks that wait there for the changed sinks are not counted")
        });
        let messages = backlog::warnings(self.removed.clone(), None)
            .into_iter()
            .chain(uncounted);
        Vec::from_iter(messages.map(|message| SourceWarning {
            key: "sinks".into(),
            message,
        }))
    }

    /// Those warnings, and the ones about altered sinks.
    pub(super) fn warnings(&self) -> impl Iterator<Item = SourceWarning> {
        self.losses()
            .into_iter()
            .chain(self.altered.iter().map(Altered::warning))
    }
}

impl Altered {
    fn warning(&self) -> SourceWarning {
        let own = &self.backlog;
        let name = SinkId::new(&*own.tenant, &*own.source, &*own.sink).full_name();
        let (filters, others): (Vec<&str>, Vec<&str>) =
            (self.keys.iter().map(String::as_str)).partition(|key| FILTER_KEYS.contains(key));
        let mut message = format!("sink {name} has {}.", counted(own.waiting, "waiting hook"));
        if !filters.is_empty() {
            message += " A hook that already waits is delivered even if the new filter excludes it, unless you cancel it.";
        }
        if !others.is_empty() {
            message += &format!(
                " Waiting hooks are delivered with the new settings ({}).",
                others.join(", ")
            );
        }
        SourceWarning {
            key: format!("sinks[{}]", self.index),
            message,
        }
    }
}
