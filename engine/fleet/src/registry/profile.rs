//! The part of a heartbeat that the nodes compare with each other.
//!
//! The nodes of a fleet must agree on a few settings, or a rescue, a pull or a retry would go wrong. Each heartbeat
//! therefore has a [`Profile`], and `status` names the nodes that differ. This file does no I/O.

use std::collections::BTreeSet;

use ankusa_config::{Config, DedupeScope, managed};
use ankusa_runtime::names::SourceId;
use serde::{Deserialize, Serialize};

/// The most ordered sources in a heartbeat.
const SOURCES_MAX: usize = 1000;

/// The name and the identity of an intake log.
pub(super) type LogName = (String, Option<String>);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Profile {
    has_archive: bool,
    has_pull_port: bool,
    /// The node's intake log. It is set only in `dual` mode.
    pub(super) intake_log: Option<LogName>,
    /// `fleet.namespace`, with fleet dedupe.
    dedupe_namespace: Option<String>,
    /// The sources with an ordered sink whose hooks the node holds or has recently accepted.
    pub ordered_sources: Vec<String>,
}

/// A setting that all nodes need alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// Whether hooks are archived.
    Archive,
    /// Whether consumers can pull hooks.
    PullPort,
    /// Which intake log the node writes to, if any.
    IntakeLog,
    /// Whether dedupe keys are shared in Redis, and in which namespace.
    Dedupe,
}

impl Setting {
    /// Every setting that is compared, in the order in which differences are reported.
    pub const ALL: [Setting; 4] = [
        Setting::Archive,
        Setting::PullPort,
        Setting::IntakeLog,
        Setting::Dedupe,
    ];

    /// Its key in the configuration file.
    pub fn key(self) -> &'static str {
        match self {
            Setting::Archive => "archive",
            Setting::PullPort => "pull.port",
            Setting::IntakeLog => "intake",
            Setting::Dedupe => "dedupe.scope",
        }
    }

    /// Tells the operator what goes wrong on a node that differs in this setting.
    pub fn effect(self) -> &'static str {
        match self {
            Setting::Archive => {
                "It has no archive, so the hooks that it receives or rescues are not archived."
            }
            Setting::PullPort => {
                "It has no pull.port, so its hooks for pull sinks cannot be pulled."
            }
            Setting::IntakeLog => {
                "It has another wal.type, intake.fleet or intake log, so a rescue would miss the hooks since the last backup."
            }
            Setting::Dedupe => {
                "It has another dedupe.scope or fleet.namespace, so a retry at another node is delivered again."
            }
        }
    }
}

impl Profile {
    /// Builds this node's profile. `active` has the sources with waiting or recent hooks.
    pub(super) fn of(
        config: &Config,
        intake_log: Option<LogName>,
        active: &BTreeSet<SourceId>,
    ) -> Profile {
        let ordered = active.iter().filter(|SourceId { tenant, source }| {
            config
                .source(tenant, source)
                .is_some_and(|s| s.is_ordered())
        });
        Profile {
            has_archive: config.archive.enabled,
            has_pull_port: config.pull_port().is_some(),
            intake_log,
            dedupe_namespace: (config.dedupe.scope == DedupeScope::Fleet)
                .then(|| config.dedupe.fleet.namespace.clone()),
            ordered_sources: ordered
                .take(SOURCES_MAX)
                .map(|SourceId { tenant, source }| managed::key(tenant, source))
                .collect(),
        }
    }

    /// The settings in which this node differs: a feature that only other nodes have, or a value that at most half of
    /// `all` nodes share.
    pub fn differences(&self, all: &[&Profile]) -> impl Iterator<Item = Setting> {
        Setting::ALL.into_iter().filter(move |setting| {
            let mut nodes = all.iter();
            match setting {
                Setting::Archive => !self.has_archive && nodes.any(|node| node.has_archive),
                Setting::PullPort => !self.has_pull_port && nodes.any(|node| node.has_pull_port),
                Setting::IntakeLog => {
                    2 * nodes
                        .filter(|node| node.intake_log == self.intake_log)
                        .count()
                        <= all.len()
                }
                Setting::Dedupe => {
                    2 * nodes
                        .filter(|node| node.dedupe_namespace == self.dedupe_namespace)
                        .count()
                        <= all.len()
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_differs_unless_a_majority_has_its_intake_log() {
        let [usual, other] = ["ankusa.default", "ankusa.typo"].map(|topic| Profile {
            intake_log: Some((topic.into(), None)),
            ..Profile::default()
        });
        let named = |all: &[&Profile]| {
            Vec::from_iter(
                all.iter()
                    .map(|node| node.differences(all).eq([Setting::IntakeLog])),
            )
        };
        assert_eq!(named(&[&usual]), [false]);
        assert_eq!(named(&[&usual, &other]), [true, true]);
        assert_eq!(named(&[&usual, &other, &usual]), [false, true, false]);
    }
}
