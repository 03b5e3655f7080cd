//! The deliveries that the rescuer already has. Copying them again would multiply hooks whenever nodes
//! rescue each other in turn.
//!
//! The *rescuer* is this node, which copies the hooks of another. [`Held`] is read from all shards before each pass,
//! and then also records the new copies. A *group* is the hooks that an ordered sink delivers in order. Runs on the
//! thread `fleet-rescue`.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use ankusa_wal::format::envelope;
use ankusa_wal::state::{Holds, RowState};
use ankusa_wal::{HookId, State, planted};

use super::store::Copy;
use crate::{Fleet, Timeout};

/// The limit on the remembered deliveries, which keeps the tables within 60 MiB. Further ones may be copied again.
const ROWS_MAX: usize = 1_800_000;
/// A rescue adds no copy of a delivery of which this node has this many.
const COPIES_MAX: u8 = 2;
/// The hooks that a core examines in one call.
const SLICE_HOOKS: usize = 1024;
/// The sink name under which a quarantined hook is recorded. No real sink has this name.
const QUARANTINE: &[u8] = b"";

/// A hook, a sink, and whether the delivery is dead.
type Row = (HookId, Box<[u8]>, bool);

#[derive(Default)]
pub(super) struct Held {
    sinks: HashMap<Box<[u8]>, u32>,
    /// This node's copies of each delivery, by hook and by the sink's number in `sinks`. They include what the pass has
    /// copied, because the other node can hold a delivery twice.
    rows: HashMap<(HookId, u32), Copies>,
    /// The hashes of the groups from which the pass has copied a waiting hook. The later hooks of such a group are
    /// copied even if this node has them already. Otherwise the sink would get the older hook last, and keep an
    /// outdated state.
    continued: HashSet<u32>,
}

#[derive(Clone, Copy, Default)]
struct Copies {
    count: u8,
    is_waiting: bool,
}

impl Held {
    /// Reads every shard of this node. Blocking.
    pub(super) fn read(fleet: &Fleet) -> Result<Held, Timeout> {
        let mut held = Held::default();
        for index in 0..fleet.node.cores {
            let (mut shard, mut slot) = (0, 0);
            while held.rows.len() < ROWS_MAX {
                let read = fleet.on_core_at(index, Duration::MAX, move |core| {
                    let shard = core.shards().get(shard).cloned();
                    Box::pin(async move { shard.map(|shard| slice(&shard.store.state(), slot)) })
                });
                let Some((rows, next)) = read? else { break };
                held.extend(rows);
                (shard, slot) = next.map_or((shard + 1, 0), |slot| (shard, slot));
            }
        }
        Ok(held)
    }

    fn extend(&mut self, rows: Vec<Row>) {
        for (id, sink, is_dead) in rows {
            let key = self.key(id, &sink);
            self.record(key, is_dead);
        }
    }

    fn key(&mut self, id: HookId, sink: &[u8]) -> (HookId, u32) {
        let (known, next) = (self.sinks.get(sink).copied(), self.sinks.len() as u32);
        (
            id,
            known.unwrap_or_else(|| *self.sinks.entry(sink.into()).or_insert(next)),
        )
    }

    fn record(&mut self, key: (HookId, u32), is_dead: bool) {
        if self.rows.len() < ROWS_MAX {
            let copies = self.rows.entry(key).or_default();
            copies.count = copies.count.saturating_add(1);
            copies.is_waiting |= !is_dead;
        }
    }

    /// Decides whether to copy a delivery, and records the copy. A delivery that this node does not have is always
    /// copied. A waiting one is also copied if this node has it only as a single dead letter. The limit of one keeps
    /// repeated rescues from adding a dead letter each.
    fn admit(&mut self, id: HookId, sink: &[u8], is_dead: bool) -> bool {
        let key = self.key(id, sink);
        let is_needed = (self.rows.get(&key))
            .is_none_or(|held| !is_dead && !held.is_waiting && held.count < COPIES_MAX);
        if is_needed {
            self.record(key, is_dead);
        }
        is_needed
    }

    /// Like [`Held::admit`], for a waiting delivery of a hook in a group.
    fn admit_to_group(&mut self, id: HookId, sink: &[u8], group: u64) -> bool {
        let key = self.key(id, sink);
        let group = (group as u32).wrapping_add(key.1);
        let must_follow = self.continued.contains(&group)
            && (self.rows.get(&key)).is_some_and(|held| held.count < COPIES_MAX);
        if must_follow {
            self.record(key, false);
        }
        let is_needed = must_follow || self.admit(id, sink, false);
        if is_needed && self.continued.len() < ROWS_MAX {
            self.continued.insert(group);
        }
        is_needed
    }

    /// Removes from `copy` what this node has, and records the rest.
    pub(super) fn subtract_from(&mut self, copy: &mut Copy) {
        if planted!(RescueCopiesHeld) {
            return;
        }
        let (id, ..) = envelope::peek(&copy.envelope);
        let group = copy.group;
        (copy.deliveries).retain(|(sink, _, state)| match (state, group) {
            (RowState::Due { .. }, Some(group)) => self.admit_to_group(id, sink, group),
            (state, _) => self.admit(id, sink, state.is_dead_letter()),
        });
        copy.quarantine
            .take_if(|_| !self.admit(id, QUARANTINE, false));
    }
}

/// The unfinished deliveries of some hooks, and the slot at which to continue.
fn slice(state: &State, mut at: u32) -> (Vec<Row>, Option<u32>) {
    let mut found = Vec::new();
    for _ in 0..SLICE_HOOKS {
        let slot = match state.next_hook(at) {
            Ok(None) => return (found, None),
            Ok(Some(slot)) => slot,
            Err(next) => {
                at = next;
                continue;
            }
        };
        at = slot.0 + 1;
        let Some(hook) = state.hook(slot) else {
            continue;
        };
        if hook.holds.has(Holds::QUARANTINE) {
            found.push((hook.id, QUARANTINE.into(), false));
        }
        let rows = state.rows(slot).map(|row| state.row(row));
        for row in rows.filter(|row| row.state != RowState::Finished) {
            let is_dead = row.state.is_dead_letter();
            let name = state.names().get(row.sink);
            found.extend(name.map(|sink| (hook.id, sink.name.clone(), is_dead)));
        }
    }
    (found, Some(at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delivery_is_copied_once_and_beside_at_most_one_dead_letter() {
        let id = HookId([0; 16]);
        let name = |text: &str| Box::<[u8]>::from(text.as_bytes());
        let dead = RowState::dead(0, 0);
        for (state, kept) in [
            (RowState::Due { due_ms: 0 }, &["dead", "other", "new"][..]),
            (dead, &["other", "new"]),
        ] {
            let mut held = Held::default();
            held.extend(vec![
                (id, name("due"), false),
                (id, name("dead"), true),
                (id, name("twice"), true),
                (id, name("twice"), true),
                (HookId([1; 16]), name("other"), false),
            ]);
            let delivery = |sink: &&str| (name(sink), 0, state);
            for kept in [kept, &[]] {
                let mut copy = Copy {
                    group: None,
                    envelope: vec![0; 96],
                    deliveries: ["due", "dead", "twice", "other", "new"]
                        .iter()
                        .map(delivery)
                        .collect(),
                    needs_archive: false,
                    quarantine: None,
                };
                held.subtract_from(&mut copy);
                assert_eq!(
                    copy.deliveries,
                    kept.iter().map(delivery).collect::<Vec<_>>()
                );
            }
        }
    }
}
