//! Lists the stored hooks for a search, from the index of each shard. It reads no request.
//!
//! Each core scans its own shards. For each hook it returns an *outline*, a trace with only what the shard's index in
//! memory knows. A core keeps only its newest hooks, and the *floor* is the id below which some may have been left out.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_commit::rows::table;
use ankusa_cores::ingest::Entry;
use ankusa_cores::shard::Shard;
use ankusa_cores::{Core, ask};
use ankusa_jobs::replay::job::Selection;
use ankusa_routing::yield_if_due;
use ankusa_runtime::disk::NodeDisk;
use ankusa_runtime::system::Size;
use ankusa_wal::state::{Holds, Hook, HookSlot, RowState};
use ankusa_wal::{HookId, Host, Seq, SinkNo, State};

use super::HistoryError;
use super::times::time;
use super::trace::{Trace, lossy};

const TIMEOUT: Duration = Duration::from_secs(10);
/// The hooks that are examined between two yields.
const SLICE_HOOKS: usize = 1024;
/// Each core lists at least this many hooks, if it has them.
const CORE_HOOKS_MIN: Size<usize> = Size {
    real: 256,
    small: 8,
};

/// The newest stored hooks that may match.
#[derive(Default)]
pub(super) struct Stored {
    /// The hooks with their outlines, newest first. Several hooks can share an outline, so its ID is not set. It has no
    /// source if the hook has no sink.
    pub(super) hooks: Vec<(HookId, Arc<Trace>)>,
    /// There may be more below this id.
    pub(super) floor: Option<HookId>,
}

impl Stored {
    /// Adds hooks that may also be listed already.
    pub(super) fn add(&mut self, traces: Vec<Trace>) {
        for trace in traces {
            match self.hooks.binary_search_by(|(id, _)| trace.id.cmp(id)) {
                Ok(at) => Arc::make_mut(&mut self.hooks[at].1).merge(trace),
                Err(at) => self.hooks.insert(at, (trace.id, Arc::new(trace))),
            }
        }
    }

    fn keep_newest(&mut self, count: usize) {
        if self.hooks.len() > count {
            let (_, last, _) = self
                .hooks
                .select_nth_unstable_by_key(count - 1, newest_first);
            self.floor = Some(last.0);
            self.hooks.truncate(count);
        }
    }
}

fn newest_first(hook: &(HookId, Arc<Trace>)) -> Reverse<u128> {
    Reverse(u128::from_be_bytes(hook.0.0))
}

/// About `count` hooks below the id `before`. From the id `indexed_from` on, it leaves out those that this
/// node has archived.
pub(super) async fn list(
    core: &Rc<Core>,
    selection: Arc<Selection>,
    before: Option<HookId>,
    indexed_from: Option<HookId>,
    count: Size<usize>,
) -> Result<Stored, HistoryError> {
    let (system, shards) = (core.system(), usize::from(core.shards_at_start()).max(1));
    let count = (system.size(count) / shards).max(system.size(CORE_HOOKS_MIN));
    let answers = ask::every_core(core, TIMEOUT, move |core| {
        let (selection, shards) = (Arc::clone(&selection), core.shards());
        Box::pin(async move {
            let mut found = Stored::default();
            for shard in shards {
                let mut walk = Walk::of(&shard, indexed_from);
                while scan(
                    &shard,
                    &mut walk,
                    &selection,
                    before,
                    indexed_from,
                    &mut found,
                ) {
                    if found.hooks.len() > 2 * count {
                        found.keep_newest(count);
                    }
                    core.host().yield_now().await;
                }
                yield_if_due(core.host()).await;
            }
            found.keep_newest(count);
            found
        })
    });
    let mut all = Stored::default();
    for answer in answers.await {
        let found = answer?;
        all.floor = all.floor.max(found.floor);
        all.hooks.extend(found.hooks);
    }
    all.hooks.retain(|(id, _)| Some(*id) >= all.floor);
    all.hooks.sort_unstable_by_key(newest_first);
    all.hooks.dedup_by_key(|(id, _)| *id);
    Ok(all)
}

/// A cache of outlines, by a hook's first sink and its number of sinks. A value is `None` if such hooks are not
/// selected.
type Outlines = HashMap<(Option<SinkNo>, usize), Option<Arc<Trace>>, foldhash::fast::RandomState>;

/// The hooks of a shard that are still to be examined.
enum Walk {
    /// All hooks from this slot on.
    Slots(u32),
    Seqs(std::iter::Flatten<std::vec::IntoIter<Range<u64>>>),
}

impl Walk {
    /// Chooses the shorter of two walks: all hooks, or only the seqs that the archive's index may lack.
    fn of(shard: &Shard<NodeDisk>, indexed_from: Option<HookId>) -> Walk {
        let Some(first) = indexed_from else {
            return Walk::Slots(0);
        };
        let mut state = shard.store.state_mut();
        let end = state.next_seq();
        let live = state.oldest_live().unwrap_or(end).0..end.0;
        let gaps = shard.archived.borrow().gaps(live, time(first));
        let seqs: u64 = gaps.iter().map(|gap| gap.end - gap.start).sum();
        match seqs <= state.live_hooks() {
            true => Walk::Seqs(gaps.into_iter().flatten()),
            false => Walk::Slots(0),
        }
    }

    /// Visits one slice. Returns false at the end.
    fn step(&mut self, state: &State, mut visit: impl FnMut(HookSlot)) -> bool {
        for _ in 0..SLICE_HOOKS {
            match self {
                Walk::Seqs(seqs) => match seqs.next().map(|seq| state.slot_of_seq(Seq(seq))) {
                    Some(Some(slot)) => visit(slot),
                    Some(None) => {}
                    None => return false,
                },
                Walk::Slots(at) => match state.next_hook(*at) {
                    Ok(Some(slot)) => {
                        *at = slot.0 + 1;
                        visit(slot);
                    }
                    Ok(None) => return false,
                    Err(next) => {
                        *at = next;
                        break;
                    }
                },
            }
        }
        true
    }
}

/// Examines one slice. Returns false at the end.
fn scan(
    shard: &Shard<NodeDisk>,
    walk: &mut Walk,
    selection: &Selection,
    before: Option<HookId>,
    indexed_from: Option<HookId>,
    found: &mut Stored,
) -> bool {
    let state = &*shard.store.state();
    let archived = shard.archived.borrow();
    let is_indexed = |hook: &Hook| {
        indexed_from.is_some_and(|first| first <= hook.id)
            && !hook.holds.has(Holds::ARCHIVE)
            && archived.contains(hook.seq)
    };
    let mut outlines = Outlines::default();
    let examine = |slot: HookSlot| {
        if let Some(hook) = state.hook(slot)
            && hook.is_durable
            && !is_indexed(&hook)
            && Some(hook.id) > found.floor
            && before.is_none_or(|before| hook.id < before)
            && selection.has_hook(hook.id, time(hook.id))
            && let Some(trace) = outline(state, slot, hook.id, selection, &mut outlines)
        {
            found.hooks.push((hook.id, trace));
        }
    };
    if !selection.ids.is_empty() && !selection.with_elements {
        let quarantined = |id| state.slot_of_seq(state.quarantined(id)?);
        let slot_of = |id: &HookId| state.slot_of_id(*id).or_else(|| quarantined(*id));
        selection.ids.iter().filter_map(slot_of).for_each(examine);
        return false;
    }
    walk.step(state, examine)
}

/// What the index knows about a hook, unless that excludes it.
fn outline(
    state: &State,
    slot: HookSlot,
    id: HookId,
    selection: &Selection,
    outlines: &mut Outlines,
) -> Option<Arc<Trace>> {
    let rows = || state.rows(slot).map(|row| state.row(row));
    let first_sink = rows().next().map(|row| row.sink);
    let quarantined = match first_sink {
        None => state.table(table::QUARANTINE).get(&id.0),
        Some(_) => None,
    };
    let has_state = match selection.state.as_deref() {
        Some("dead") => rows().any(|row| row.state.is_dead_letter()),
        Some("waiting") => rows().any(|row| matches!(row.state, RowState::Due { .. })),
        Some("quarantined") => quarantined.is_some(),
        _ => true,
    };
    let has_status = selection.dead_letter_status().is_none_or(|status| {
        let mut letters = rows().filter_map(|row| row.state.dead_letter());
        letters.any(|letter| status.matches(letter.reason))
    });
    if !has_state || !has_status {
        return None;
    }
    let of_source = |tenant: &[u8], source: &[u8], trace: Trace| {
        let is_selected = selection.has_source(tenant, source);
        is_selected.then(|| {
            Arc::new(Trace {
                tenant: lossy(tenant),
                source: lossy(source),
                ..trace
            })
        })
    };
    if let Some(row) = quarantined {
        let (entry, mut trace) = (Entry::read(&id.0, row), Trace::default());
        (trace.size, trace.quarantined) = (Some(entry.size), lossy(entry.reason));
        return of_source(entry.tenant, entry.source, trace);
    }
    let sinks = rows().count();
    let outline = outlines.entry((first_sink, sinks)).or_insert_with(|| {
        let trace = Trace {
            sinks: Some(sinks as u16),
            ..Trace::default()
        };
        match first_sink.and_then(|sink| state.names().get(sink)) {
            Some(name) => of_source(&name.tenant, &name.source, trace),
            None => Some(Arc::new(trace)),
        }
    });
    outline.clone()
}
