//! Finds the nodes that have backups or an intake log in the backup store but no heartbeat, and decides whether their
//! hooks are stranded.
//!
//! Such a node runs without `fleet.shared`, or has been replaced under another id. Its *presence* follows from its
//! writes: it runs if its backups continue, and is absent if they have stopped. The hooks of an absent node are
//! *stranded* until it returns or is rescued.
//!
//! The thread `fleet-search` repeats the search. A search blocks, so it must not run on a core.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use ankusa_backup::last_run::is_registered;
use ankusa_backup::log_trim::first_needed;
use ankusa_cores::log::{BucketLog, ROOT};
use ankusa_intake::AskError;
use ankusa_recovery::backup::{Manifest, owner};
use ankusa_ring::lock;
use ankusa_runtime::states::{PeerState, Presence};

use super::node::BackupSummary;
use super::{NODES_MAX, Node, Registry, View};
use crate::place::{Backup, Place};
use crate::{Fleet, is_node_id, rescue};

/// The interval between searches, in heartbeats. A node without writes for less time is not absent.
const SEARCH_HEARTBEATS: u32 = 30;
/// The interval after a failure, and while it is unknown whether a node runs.
const RETRY_HEARTBEATS: u32 = 3;
/// A node is absent after it has missed this many backups.
const MISSED_BACKUPS: u64 = 3;

/// What the searches have seen of a node's writes. Times are by this node's clock.
#[derive(Clone, Debug, Default)]
pub(super) struct Activity {
    /// The number of its newest backup in each store.
    backups: Vec<Option<u64>>,
    /// The position after the last record of its intake log, or 0 if that has not been read.
    log_head: u64,
    searched_ms: u64,
    written_ms: u64,
    /// Whether a recent write proves that the node runs. If this node has a new data directory, it may be replacing the
    /// other one, whose last backup is then recent too. In that case, and for a node without backups, this is set only
    /// once a search has seen a new write.
    is_confirmed: bool,
}

/// The result of a search for one node. The fields are those of [`Node`].
#[derive(Default)]
struct Found {
    backup: Option<BackupSummary>,
    backups: Vec<Option<u64>>,
    invalid: Option<String>,
    activity: Option<Activity>,
    presence: Option<Presence>,
}

impl Activity {
    /// Corrects the time of the other node's last write with an earlier search, because its clock may be wrong.
    fn after(mut self, earlier: Option<&Activity>) -> Activity {
        self.written_ms = self.written_ms.min(self.searched_ms);
        if let Some(earlier) = earlier {
            let has_written = self.log_head > earlier.log_head
                || super::has_newer(&earlier.backups, &self.backups);
            self.is_confirmed = earlier.is_confirmed || has_written;
            self.written_ms = match has_written {
                true => self.searched_ms,
                false => earlier.written_ms,
            };
        }
        self
    }

    fn presence(&self, is_stopped: bool, limit_ms: u64) -> Presence {
        if self.searched_ms.saturating_sub(self.written_ms) > limit_ms {
            Presence::Absent
        } else if self.is_confirmed && !is_stopped {
            Presence::Running
        } else {
            Presence::Unknown
        }
    }
}

/// Searches until the process ends.
pub(crate) fn run(fleet: &Fleet) {
    fleet.wait_until_serving();
    loop {
        let result = fleet.registry.search(fleet);
        if let Err(error) = &result {
            tracing::debug!(%error, "cannot search the backup store for other nodes");
        }
        let is_unknown = |node: &Node| node.presence() == Some(Presence::Unknown);
        let heartbeats = match result.is_err() || fleet.registry.view().values().any(is_unknown) {
            true => RETRY_HEARTBEATS,
            false => SEARCH_HEARTBEATS,
        };
        fleet.system.sleep(fleet.sharing().heartbeat * heartbeats);
    }
}

/// Turns a denied request into an empty result, because an access policy can limit a node to its own prefix.
fn unless_denied<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(T::default()),
        result => result,
    }
}

impl Fleet {
    /// Whether the last successful search began less than one heartbeat ago. `None` before the first.
    pub fn is_search_current(&self) -> Option<bool> {
        let began = (*lock(&self.registry.searched_at))?;
        Some(self.system.now() - began < self.sharing().heartbeat)
    }
}

impl Place {
    /// Whether a node without backups may have written to an intake log.
    pub(crate) fn knows_log_of(&self, id: &str) -> io::Result<bool> {
        Ok(self.log_ids()?.iter().any(|other| other == id) || is_registered(&*self.folder(0, id))?)
    }

    /// The nodes that have an intake log in the primary store.
    fn log_ids(&self) -> io::Result<Vec<String>> {
        let mut ids = unless_denied(self.folder(0, ROOT).subdirectories())?;
        ids.retain(|id| is_node_id(id));
        Ok(ids)
    }
}

impl Registry {
    /// Adds the nodes without a heartbeat to the view.
    pub fn search(&self, fleet: &Fleet) -> io::Result<()> {
        let _searching = fleet.system.lock(&self.searching);
        let began = fleet.system.now();
        let place = fleet.place();
        let search = Search {
            fleet,
            prefixes: unless_denied(place.prefixes())?,
            logs: place.log_ids()?,
            place,
        };
        let mut ids = BTreeSet::from_iter(search.prefixes.iter().chain(&search.logs));
        ids.remove(&fleet.id);
        if !ids.is_empty()
            && let Err(error) = self.refresh(fleet, false)
            && !error.is_denied()
        {
            return Err(io::Error::other(error));
        }
        let known = self.view();
        let mut found = BTreeMap::new();
        for id in ids.into_iter().take(NODES_MAX) {
            let node = known.get(id).cloned().unwrap_or_default();
            if node.beat == 0 {
                found.insert(id, unless_denied(search.examine(id, &node))?);
            }
        }
        let _listing = fleet.system.lock(&self.listed_at);
        let mut view = View::clone(&self.view());
        for id in found.keys() {
            view.entry((*id).clone()).or_default();
        }
        view.retain(|id, node| {
            let found = found
                .remove(id)
                .filter(|_| node.beat == 0)
                .unwrap_or_default();
            node.backup = found.backup;
            node.backups = found.backups;
            node.invalid.backup = found.invalid;
            node.activity = found.activity;
            node.presence = found.presence;
            let is_invalid = node.invalid.first().is_some();
            let has_objects = node.rescue.is_some() || node.retirement.is_some();
            let has_data = node.backup.is_some() || node.presence.is_some();
            node.beat > 0 || has_data || has_objects || is_invalid
        });
        *lock(&self.view) = Arc::new(view);
        *lock(&self.searched_at) = Some(began);
        Ok(())
    }
}

impl Node {
    /// Whether a node without heartbeats runs or is absent. `None` for any other node, and for one that is rescued or
    /// known to have no hooks.
    pub fn presence(&self) -> Option<Presence> {
        self.presence
            .filter(|_| self.state() == PeerState::NoHeartbeat)
    }
}

struct Search<'a> {
    fleet: &'a Fleet,
    place: Arc<Place>,
    prefixes: Vec<String>,
    logs: Vec<String>,
}

impl Search<'_> {
    fn examine(&self, id: &String, known: &Node) -> io::Result<Found> {
        let fleet = self.fleet;
        let backups = self.place.backups(id, &[])?;
        let backup = backups.newest.as_ref();
        let has_backups = backup.is_some() || !backups.invalid.is_empty();
        let has_log = self.logs.contains(id);
        if !has_backups && !has_log && !is_registered(&*self.place.folder(0, id))? {
            return Ok(Found::default());
        }
        let log = fleet
            .node
            .intake
            .as_ref()
            .and_then(|intake| intake.adapter.bucket());
        let log = log.filter(|_| has_log).map(|log| log.of_node(id));
        // The log is read only for a node without backups, which are a cheaper sign of life.
        let bounds = log
            .as_ref()
            .filter(|_| !has_backups)
            .and_then(|log| log.prefix().bounds().ok());
        let earlier = known.activity.as_ref();
        let head = bounds
            .map(|bounds| bounds.head)
            .or(earlier.map(|earlier| earlier.log_head));
        let now_ms = fleet.system.wall_ms();
        let activity = Activity {
            backups: backups.numbers.clone(),
            log_head: head.unwrap_or(0),
            searched_ms: now_ms,
            written_ms: backup.map_or(now_ms, |backup| backup.manifest.made_at_ms),
            is_confirmed: has_backups && !fleet.is_new,
        }
        .after(earlier);
        let interval_ms = backup
            .and_then(Backup::interval_ms)
            .unwrap_or(fleet.config().backup.interval_ms);
        let limit = Duration::from_millis(interval_ms.saturating_mul(MISSED_BACKUPS))
            .max(fleet.sharing().heartbeat * SEARCH_HEARTBEATS);
        let presence = match activity.presence(
            backup.is_some_and(Backup::is_final),
            limit.as_millis() as u64,
        ) {
            // A node that writes to its log but has no backups is not reported as running, because there are no missed
            // backups by which its loss could be noticed.
            Presence::Running if !has_backups => Presence::Unknown,
            presence => presence,
        };
        let is_relevant = backup.is_none_or(|backup| !self.has_moved(&backup.manifest, presence))
            && (presence == Presence::Running
                || !backups.invalid.is_empty()
                || self.may_have_hooks(id, backup, log.as_ref()));
        Ok(Found {
            backup: backup.map(|backup| BackupSummary {
                version: backup.manifest.release.clone(),
                at_ms: backup.manifest.began_at_ms,
                hooks: backup.manifest.hooks(),
                is_final: backup.is_final(),
                is_dual: backup.is_dual(),
            }),
            backups: backups.numbers,
            invalid: backups.invalid.into_iter().next(),
            activity: Some(activity),
            presence: is_relevant.then_some(presence),
        })
    }

    /// Whether the data of this backup is now in use under another name, as after a change of `wal.type`.
    fn has_moved(&self, backup: &Manifest, presence: Presence) -> bool {
        let continues =
            |uuid, since_ms| uuid == backup.store.uuid && since_ms >= backup.began_at_ms;
        let others = self.prefixes.iter().filter(|id| **id != backup.node);
        let mut owners = others.filter_map(|id| owner::read(&*self.place.folder(0, id)).ok()?);
        continues(self.fleet.node.keeper.facts().uuid, self.fleet.started_ms)
            || (presence != Presence::Running
                && owners.any(|owner| continues(owner.store, owner.since_ms)))
    }

    /// Whether the node's backup or intake log may have undelivered hooks. A log that cannot be read counts as having
    /// some.
    fn may_have_hooks(&self, id: &str, backup: Option<&Backup>, log: Option<&BucketLog>) -> bool {
        if backup.is_some_and(|backup| backup.manifest.hooks() > 0) {
            return true;
        }
        let Some(log) = log.filter(|_| backup.is_none_or(Backup::is_dual)) else {
            return !backup.is_some_and(Backup::is_final);
        };
        let unread = || -> Result<_, AskError> {
            let identity = log.prefix().identity()?.unwrap_or_default();
            let from = backup.map_or(0, |backup| first_needed(&backup.manifest, &identity));
            Ok(from..log.prefix().bounds()?.head)
        };
        unread().ok().is_none_or(|positions| {
            rescue::has_records(&self.fleet.system, log, id, 0, positions).unwrap_or(true)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_backup_shows_that_a_node_runs_whatever_its_clock_says() {
        let mut last = None;
        for (number, searched_ms, written_ms, is_stopped, expected) in [
            (1, 1000, u64::MAX, false, Presence::Unknown),
            (1, 1101, u64::MAX, false, Presence::Absent),
            (2, 1200, 0, false, Presence::Running),
            (2, 1300, 0, false, Presence::Running),
            (3, 1400, 0, true, Presence::Unknown),
            (3, 1501, 0, true, Presence::Absent),
        ] {
            let activity = Activity {
                backups: vec![Some(number)],
                log_head: 0,
                searched_ms,
                written_ms,
                is_confirmed: false,
            }
            .after(last.as_ref());
            assert_eq!(activity.presence(is_stopped, 100), expected, "{activity:?}");
            last = Some(activity);
        }
    }
}
