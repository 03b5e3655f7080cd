//! Keeps the counts of rescued and retired nodes in `fleet=shared/counts/`, so that the fleet's report
//! still has them. An object is named `ID=SHARD-MS` and holds one shard.
//!
//! A node has *departed* once it is rescued or retired. A retiring node saves its own counts. A rescuer takes them from
//! the other node's backup, and adds the later hooks in its intake log.
//!
//! The functions that read or write the backup store block, so they must not run on a core.

use std::collections::{BTreeMap, HashSet};
use std::sync::Mutex;

use ankusa_cores::ask;
use ankusa_health::counts::{Cause, Gap, RETENTION_HOURS, Saved, Scope, Sum};
use ankusa_health::was_quarantining;
use ankusa_ring::lock;
use ankusa_runtime::gaps;
use ankusa_runtime::names::SinkId;
use ankusa_runtime::objects::{Objects, StoreError};
use ankusa_runtime::states::PeerState;
use ankusa_wal::format::envelope;
use ankusa_wal::state::tally::{ACCEPTED, ENDED, HOUR_MS, QUARANTINED, hour_at, hour_of};
use ankusa_wal::{HookId, State};
use serde::{Deserialize, Serialize};

use super::Fleet;
use super::place::{Backup, SHARED};
use super::registry::Node;
use super::rescue::record::{Range, Record};

const DIR: &str = "counts";
/// The limit on the hooks of a shard for which a repeated log record is recognized.
const IDS_MAX: usize = 1 << 20;

#[derive(Default, Serialize, Deserialize)]
struct Object {
    /// How many shards the node had.
    shards: usize,
    /// The counts include all hooks before this time.
    at_ms: u64,
    /// Whether they are those of a clean stop.
    is_final: bool,
    counts: Saved,
    /// The ranges of the intake log that were counted last, so that a repeated pass does not count them twice.
    #[serde(default)]
    ranges: Vec<Range>,
}

/// The parts of an object's name. Keys sort by their fields, in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    /// The id of the node.
    id: String,
    shard: u16,
    /// The value of [`Object::at_ms`].
    at_ms: u64,
}

fn path(Key { id, shard, at_ms }: &Key) -> String {
    format!("{DIR}/{id}={shard}-{at_ms}")
}

/// The objects, oldest first for each shard.
fn list(objects: &Objects) -> Result<Vec<Key>, StoreError> {
    let parse = |name: String| {
        let (id, rest) = name.split_once('=')?;
        let (shard, at_ms) = rest.split_once('-')?;
        Some(Key {
            id: id.to_owned(),
            shard: shard.parse().ok()?,
            at_ms: at_ms.parse().ok()?,
        })
    };
    let mut keys = Vec::from_iter(objects.list(DIR)?.into_iter().filter_map(parse));
    keys.sort();
    Ok(keys)
}

/// The objects that could not be written, by node ID and shard.
#[derive(Default)]
pub(super) struct Unsaved(Mutex<BTreeMap<(String, u16), Object>>);

impl Unsaved {
    fn take(&self, id: &str, shard: u16) -> Option<Object> {
        lock(&self.0).remove(&(id.to_owned(), shard))
    }
}

/// Writes the objects again, unless another rescuer has written newer ones. Blocking.
pub(super) fn retry_unsaved(fleet: &Fleet) {
    let unsaved = &fleet.rescues.unsaved_counts.0;
    if lock(unsaved).is_empty() {
        return;
    }
    let Ok(stored) = list(&fleet.place().objects(SHARED)) else {
        return;
    };
    let objects = std::mem::take(&mut *lock(unsaved));
    for ((id, shard), object) in objects {
        let is_newer = |key: &Key| key.id == id && key.shard == shard && key.at_ms > object.at_ms;
        if !stored.iter().any(is_newer) {
            save(fleet, &id, shard, object);
        }
    }
}

/// Stores the counts of one shard. A failure must not delay the rescue, so the object is kept for [`retry_unsaved`].
/// Until then, the report marks the node's counts as missing.
fn save(fleet: &Fleet, id: &str, shard: u16, object: Object) {
    let place = fleet.place();
    let key = Key {
        id: id.to_owned(),
        shard,
        at_ms: object.at_ms,
    };
    let objects = place.objects(SHARED);
    let oldest_ms = fleet
        .system
        .expiry_ms()
        .saturating_sub(u64::from(RETENTION_HOURS + 24) * HOUR_MS);
    let write = || -> Result<(), StoreError> {
        // The shard's earlier objects and the expired ones are deleted first. If the write then fails, the report shows
        // the counts as missing instead of using outdated ones.
        for old in list(&objects)? {
            if old.at_ms < oldest_ms || (old.id == id && old.shard == shard) {
                objects.remove(&path(&old))?;
            }
        }
        objects
            .create(&path(&key), &place.keys.sign(&path(&key), &object))
            .map(drop)
    };
    // The counts are written even without `fleet.shared`, because the rescuer may join a fleet later.
    if let Err(error) = write() {
        tracing::warn!(
            node = id,
            "cannot save the counts of a node for the report: {error}"
        );
        lock(&fleet.rescues.unsaved_counts.0).insert((id.to_owned(), shard), object);
    }
}

/// The counts of one shard of a node that is being rescued. The hooks in its intake log count as accepted by
/// that node, so that they are not counted twice if it returns.
pub(super) struct RescuedCounts<'a> {
    fleet: &'a Fleet,
    id: &'a str,
    shard: u16,
    /// Whether an earlier pass of the rescue has saved counts, to which these are added.
    is_addition: bool,
    object: Object,
    /// The log records by tenant, source, sink, hour and counter. The source's own count has an empty sink.
    records: BTreeMap<SinkId, BTreeMap<(u32, u8), u64>>,
    seen: HashSet<(HookId, u8)>,
}

impl<'a> RescuedCounts<'a> {
    pub(super) fn new(
        fleet: &'a Fleet,
        id: &'a str,
        shard: u16,
        ranges: &[Range],
        is_addition: bool,
    ) -> Self {
        let object = Object {
            at_ms: fleet.system.wall_ms(),
            ranges: ranges.into(),
            ..Object::default()
        };
        RescuedCounts {
            fleet,
            id,
            shard,
            is_addition,
            object,
            records: BTreeMap::new(),
            seen: HashSet::new(),
        }
    }

    pub(super) fn set_backup(&mut self, backup: &Backup, state: &State) {
        self.object.shards = backup.manifest.shards.len();
        self.object.at_ms = backup.manifest.began_at_ms;
        self.object.is_final = backup.is_final();
        self.object.counts = Saved::handed_over(state, self.object.at_ms);
    }

    /// Counts a hook that the backup lacks. `sinks` has the name of each sink, and the code of the way in which its
    /// delivery ended on that node. The code is the offset of a counter from `ENDED`.
    pub(super) fn add_record<'s>(
        &mut self,
        record: &ankusa_intake::Replayed,
        sinks: impl Iterator<Item = (&'s [u8], u8)>,
    ) {
        let (id, tenant, source) = envelope::peek(&record.value);
        // The log can have one hook twice, and `seen` detects that. The counter is part of the key, because a hook that
        // was quarantined and then released has the same ID and must count once as each.
        let counter = record.quarantine.as_ref().map_or(ACCEPTED, |_| QUARANTINED);
        if self.seen.len() < IDS_MAX && !self.seen.insert((id, counter)) {
            return;
        }
        let mut count = |sink, counter| {
            let counts = self
                .records
                .entry(SinkId::new(tenant, source, sink).lossy());
            *counts
                .or_default()
                .entry((hour_of(id), counter))
                .or_default() += 1;
        };
        count(b"", counter);
        for (sink, end) in sinks {
            count(sink, ACCEPTED);
            count(sink, ENDED + end);
        }
    }

    pub(super) fn save(mut self) {
        let unsaved = self.fleet.rescues.unsaved_counts.take(self.id, self.shard);
        if self.is_addition {
            let earlier = match unsaved {
                Some(same) if same.ranges == self.object.ranges => {
                    return save(self.fleet, self.id, self.shard, same);
                }
                Some(earlier) => Ok(Some(earlier)),
                None => self.read_earlier(),
            };
            match earlier {
                Ok(None) => {}
                Ok(Some(earlier)) if earlier.ranges == self.object.ranges => return,
                Ok(Some(earlier)) => {
                    self.object = Object {
                        ranges: self.object.ranges,
                        ..earlier
                    }
                }
                Err(error) => {
                    return tracing::warn!(node = self.id, "the report will lack counts: {error}");
                }
            }
        }
        for (names, counts) in self.records {
            let entries = counts
                .into_iter()
                .map(|((hour, counter), count)| (hour, counter, count));
            self.object.counts.rows.push((names, entries.collect()));
        }
        save(self.fleet, self.id, self.shard, self.object);
    }

    fn read_earlier(&self) -> Result<Option<Object>, StoreError> {
        let place = self.fleet.place();
        let objects = place.objects(SHARED);
        let is_own = |key: &&Key| key.id == self.id && key.shard == self.shard;
        let Some(path) = list(&objects)?.iter().rfind(is_own).map(path) else {
            return Ok(None);
        };
        Ok(objects
            .get(&path)?
            .and_then(|bytes| place.keys.open(&path, &bytes).ok()))
    }
}

/// Saves the counts of this node, which has stopped and is retiring.
pub(super) fn save_own(fleet: &Fleet, backup: &Backup) {
    let (at_ms, shards) = (backup.manifest.began_at_ms, backup.manifest.shards.len());
    for index in 0..fleet.node.cores {
        let read = fleet.on_core_at(index, ask::TIMEOUT, move |core| {
            let own = core.shards().into_iter();
            let own = Vec::from_iter(
                own.map(|shard| (shard.id.0, Saved::handed_over(&shard.store.state(), at_ms))),
            );
            Box::pin(async { own })
        });
        for (shard, counts) in read.unwrap_or_default() {
            save(
                fleet,
                &fleet.id,
                shard,
                Object {
                    shards,
                    at_ms,
                    is_final: true,
                    counts,
                    ranges: Vec::new(),
                },
            );
        }
    }
}

/// The last time at which a departed node may have accepted a hook. A node can keep running after its last heartbeat.
pub fn ran_until_ms(fleet: &Fleet, node: &Node) -> u64 {
    let rescued_ms = node
        .rescue
        .as_ref()
        .and_then(|record| record.completed_at_ms);
    let beat_ms = node.heartbeat.as_ref().map(|beat| beat.at_ms);
    beat_ms
        .max(rescued_ms)
        .unwrap_or_else(|| fleet.system.wall_ms())
}

/// The nodes that have left the fleet and may have counts in `scope`. Does not block.
pub fn departed(fleet: &Fleet, scope: &Scope) -> Vec<(String, Node)> {
    let view = fleet.registry.view();
    let nodes = view.iter().filter(|(id, node)| {
        **id != fleet.id
            && matches!(node.state(), PeerState::Rescued | PeerState::Retired)
            && hour_at(ran_until_ms(fleet, node)) >= scope.hours.start
    });
    nodes.map(|(id, node)| (id.clone(), node.clone())).collect()
}

/// Adds up the saved counts of a departed node.
pub fn read(fleet: &Fleet, id: &str, node: &Node, scope: &Scope) -> Result<Sum, StoreError> {
    let (place, mut sum) = (fleet.place(), Sum::default());
    let (objects, last) = (place.objects(SHARED), hour_at(ran_until_ms(fleet, node)));
    let own = list(&objects)?.into_iter().filter(|key| key.id == id);
    let seen_ms = node.heartbeat.as_ref().map_or(0, |beat| beat.at_ms);
    let has_all_hooks = |record: &&Record| {
        record.faults.is_empty()
            && !(record.missing.is_some() && was_quarantining(record.quarantined_at_ms, seen_ms))
    };
    let complete = node.current_rescue().filter(has_all_hooks);
    // The cause is reported for the hours after the saved counts. A complete rescue has counted every hook, so those
    // hours lack only what they would lack after a crash.
    let cause = complete.map_or(Cause::HostLoss, |_| Cause::Crash);
    let mut found = 0;
    let mut recorded_until_ms = None;
    // `shards` is the number of objects to expect, and each object that is read can raise it. It starts at 0 only if a
    // complete rescue found no backup, because such a node may never have had a hook.
    let mut shards = usize::from(complete.is_none_or(|record| record.cursor.backup.is_some()));
    for path in BTreeMap::from_iter(own.map(|key| (key.shard, path(&key)))).values() {
        let bytes = objects.get(path)?.unwrap_or_default();
        let Ok(object) = place.keys.open::<Object>(path, &bytes) else {
            continue;
        };
        (found, shards) = (found + 1, shards.max(object.shards));
        sum.add_marks(scope, &object.counts.marks);
        sum.add(scope, &object.counts.marks, &object.counts.rows);
        if let Some(record) = object.counts.gaps {
            sum.record.load(record);
            recorded_until_ms = Some(object.at_ms);
        }
        let is_last = |beat: &super::registry::Heartbeat| {
            beat.is_stopped && beat.backup.is_none_or(|(_, at_ms)| at_ms <= object.at_ms)
        };
        let has_run_since = node
            .current_rescue()
            .is_some_and(|record| record.has_later_hooks);
        if has_run_since || !(object.is_final && node.heartbeat.as_ref().is_some_and(is_last)) {
            let first = hour_at(object.at_ms);
            sum.gaps.insert(Gap {
                cause,
                first,
                last: last.max(first),
            });
        }
    }
    if found < shards {
        sum.gaps.insert(Gap {
            cause: Cause::NotCounted,
            first: 0,
            last,
        });
    }
    add_departure(
        &mut sum.record,
        node,
        recorded_until_ms,
        ran_until_ms(fleet, node),
    );
    Ok(sum)
}

/// Adds the *gaps*, or periods in which hooks may have been missed, that a departed node could not record itself.
/// Requests may have been sent to it until its rescue.
fn add_departure(
    record: &mut gaps::Record,
    node: &Node,
    recorded_until_ms: Option<u64>,
    end_ms: u64,
) {
    if recorded_until_ms.is_none() || node.heartbeat.is_none() {
        record.kept_since_ms = end_ms;
    }
    let Some(beat) = &node.heartbeat else {
        return;
    };
    let mut add = |cause, period, is_covered| {
        record.add(
            None,
            gaps::Gap {
                is_covered,
                ..gaps::Gap::new(cause, period)
            },
        )
    };
    if beat.is_stopped {
        add(gaps::Cause::Stop, beat.at_ms..end_ms, true);
    } else {
        add(gaps::Cause::Crash, beat.at_ms..end_ms, false);
        if let Some(backup_ms) = recorded_until_ms.filter(|at_ms| *at_ms < beat.at_ms) {
            add(gaps::Cause::Restore, backup_ms..beat.at_ms, true);
        }
    }
}
