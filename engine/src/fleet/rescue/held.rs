//! The deliveries that the rescuer already has. Copying them again would multiply hooks whenever nodes
//! rescue each other in turn.

use std::collections::HashMap;
use std::time::Duration;

use ankusa_wal::format::envelope;
use ankusa_wal::state::{Holds, RowState};
use ankusa_wal::{HookId, State, mutations};

use super::store::Copy;
use crate::fleet::{Fleet, Timeout};

/// Limits the memory to 48 MiB. Further deliveries may be copied again.
const ROWS_MAX: usize = 2 << 20;
/// The hooks that a core examines in one call.
const SLICE_HOOKS: usize = 1024;
/// Stands for the quarantine. No sink has this name.
const QUARANTINE: &[u8] = b"";

/// A hook, a sink, and whether the delivery is dead.
type Row<Sink = Box<[u8]>> = (HookId, Sink, bool);

#[derive(Default)]
pub(super) struct Held {
    sinks: HashMap<Box<[u8]>, u32>,
    /// Sorted.
    rows: Vec<Row<u32>>,
}

impl Held {
    /// Reads every shard of this node. Blocking.
    pub(super) fn read(fleet: &Fleet) -> Result<Held, Timeout> {
        let mut held = Held::default();
        for index in 0..fleet.node.cores {
            let (mut shard, mut slot) = (0, 0);
            while held.rows.len() < ROWS_MAX && !mutations::is("rescue_copies_held") {
                let read = fleet.on_core_at(index, Duration::MAX, move |core| {
                    let shard = core.shards.borrow().get(shard).cloned();
                    Box::pin(async move { shard.map(|shard| slice(&shard.store.state(), slot)) })
                });
                let Some((rows, next)) = read? else { break };
                held.extend(rows);
                (shard, slot) = next.map_or((shard + 1, 0), |slot| (shard, slot));
            }
        }
        held.rows.sort_unstable();
        Ok(held)
    }

    fn extend(&mut self, rows: Vec<Row>) {
        for (id, name, is_dead) in rows {
            let next = self.sinks.len() as u32;
            self.rows
                .push((id, *self.sinks.entry(name).or_insert(next), is_dead));
        }
    }

    fn has(&self, id: HookId, sink: &[u8], is_dead: bool) -> bool {
        (self.sinks.get(sink))
            .is_some_and(|sink| self.rows.binary_search(&(id, *sink, is_dead)).is_ok())
    }

    /// Removes from `copy` what this node has. A dead letter does not replace a waiting delivery.
    pub(super) fn subtract_from(&self, copy: &mut Copy) {
        let (id, ..) = envelope::peek(&copy.envelope);
        copy.deliveries.retain(|(sink, _, state)| {
            let is_dead = matches!(state, RowState::Dead { .. });
            !(self.has(id, sink, false) || self.has(id, sink, is_dead))
        });
        copy.quarantine.take_if(|_| self.has(id, QUARANTINE, false));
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
            let is_dead = matches!(row.state, RowState::Dead { .. });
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
    fn only_the_same_hook_and_sink_in_a_state_as_good_is_left_out() {
        let (id, mut held) = (HookId([0; 16]), Held::default());
        let name = |text: &str| Box::<[u8]>::from(text.as_bytes());
        let other = (HookId([1; 16]), name("other"), false);
        held.extend(vec![
            (id, name("due"), false),
            (id, name("dead"), true),
            other,
        ]);
        let dead = RowState::Dead { at_s: 0, reason: 0 };
        for (state, kept) in [
            (RowState::Due { due_ms: 0 }, &["dead", "other", "new"][..]),
            (dead, &["other", "new"]),
        ] {
            let delivery = |sink: &&str| (name(sink), 0, state);
            let mut copy = Copy {
                envelope: vec![0; 96],
                deliveries: ["due", "dead", "other", "new"]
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
