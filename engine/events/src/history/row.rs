//! The state of a found hook, from its history and from what the shards know.
//!
//! A [`Row`] is one result of a search. Each of the hook's deliveries has an *outcome*, and those give the hook's
//! *state*. Only the shards know which deliveries still wait or are dead letters, so their answer overrides the
//! history. Runs on the core of the search, which asks the others.

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_cores::shard::Shard;
use ankusa_cores::{Core, ask};
use ankusa_delivery::dispatch::retry::dead_code::MISMATCH;
use ankusa_jobs::replay::job::Selection;
use ankusa_jobs::scan::history::{EventView, events_since};
use ankusa_routing::dedupe::MISMATCH_PART;
use ankusa_wal::state::RowState;
use ankusa_wal::{Disk, HookId, Host};

use super::HistoryError;
use super::trace::Trace;

const CORE_TIMEOUT: Duration = Duration::from_secs(10);
/// Hooks that a core looks up or merges between two yields.
const SLICE_HOOKS: usize = 128;
/// The state of a hook is the first of these outcomes that any of its deliveries has.
pub const PRECEDENCE: [&str; 8] = [
    "dead",
    "waiting",
    "purged",
    "discarded",
    "unknown",
    "handed_over",
    "delivered",
    "superseded",
];

/// A listed hook.
pub struct Row {
    /// What has happened to the hook so far.
    pub trace: Trace,
    /// The state of the whole hook, such as `waiting`, `delivered` or `quarantined`.
    pub state: &'static str,
    /// The outcome of each sink that is known by name.
    pub outcomes: BTreeMap<String, &'static str>,
    /// The stored cause of each dead letter, by sink.
    dead_codes: BTreeMap<String, u8>,
}

/// What the shards know about a hook.
#[derive(Default)]
struct Live {
    is_quarantined: bool,
    /// The sinks whose delivery is `waiting` or `dead`.
    open: Vec<(String, &'static str)>,
    dead_codes: BTreeMap<String, u8>,
    /// Events that may have occurred after the history was read.
    recent: Vec<EventView>,
}

impl Row {
    fn new(mut trace: Trace, live: Live) -> Row {
        if !live.recent.is_empty() {
            live.recent.into_iter().for_each(|event| trace.add(event));
            trace.sort();
        }
        let mut outcomes = BTreeMap::new();
        for (sink, step) in trace.last_steps() {
            let known = PRECEDENCE.into_iter().find(|result| *result == step.result);
            outcomes.insert(sink.to_owned(), known.unwrap_or("unknown"));
        }
        let is_open = !live.open.is_empty();
        outcomes.extend(live.open);
        let has_unnamed = trace
            .sinks
            .is_none_or(|sinks| outcomes.len() < usize::from(sinks));
        let has = |state: &&str| {
            outcomes.values().any(|own| own == state) || (*state == "unknown" && has_unnamed)
        };
        let state = match trace.final_state().filter(|_| !is_open) {
            Some(state) => state,
            None if live.is_quarantined && !is_open => "quarantined",
            None => PRECEDENCE.into_iter().find(has).unwrap_or("unknown"),
        };
        Row {
            trace,
            state,
            outcomes,
            dead_codes: live.dead_codes,
        }
    }

    /// Whether a resend takes this hook only by name, because it has the dedupe key of another hook but other content.
    /// A mismatch that an operator has sent and that has failed is an ordinary dead letter.
    pub fn is_mismatch(&self) -> bool {
        match self.dead_codes.is_empty() {
            true => (self.trace.key.as_ref()).is_some_and(|key| key.contains(MISMATCH_PART)),
            false => self.dead_codes.values().any(|code| *code == MISMATCH),
        }
    }

    /// Whether the history or the archive shows that the hook was accepted, and not only quarantined or refused.
    pub fn is_accepted(&self) -> bool {
        self.trace.sinks.is_some() || self.trace.is_archived
    }

    pub(super) fn is_selected(&self, selection: &Selection, is_resend: bool) -> bool {
        selection
            .state
            .as_ref()
            .is_none_or(|state| state == self.state)
            && selection.sink.as_ref().is_none_or(|sink| {
                is_resend || selection.outcome.is_some() || self.outcomes.contains_key(sink)
            })
            && selection
                .outcome
                .as_ref()
                .is_none_or(|outcome| self.has_outcome(outcome, selection.sink.as_ref()))
            && selection.dead_letter_status().is_none_or(|status| {
                let mut letters = self.dead_codes.iter();
                letters.any(|(sink, code)| {
                    selection.has_sink(sink.as_bytes()) && status.matches(*code)
                })
            })
    }

    fn has_outcome(&self, outcome: &str, sink: Option<&String>) -> bool {
        let Trace {
            sinks, quarantined, ..
        } = &self.trace;
        let mut own = self
            .outcomes
            .iter()
            .filter(|(name, _)| sink.is_none_or(|sink| sink == *name));
        match outcome {
            "accepted" => self.is_accepted() || !self.outcomes.is_empty(),
            "quarantined" => quarantined.is_some() || self.state == "quarantined",
            "released" => {
                self.trace.is_released() || (quarantined.is_some() && self.state == "unknown")
            }
            "filtered" => {
                own.next().is_none()
                    && sinks.is_some_and(|sinks| self.outcomes.len() >= sinks.into())
            }
            _ => own.any(|(_, own)| *own == outcome),
        }
    }
}

/// Adds what the shards know. The history was flushed at `flushed_ms`.
pub(super) async fn resolve(
    core: &Rc<Core>,
    traces: Vec<Trace>,
    flushed_ms: u64,
) -> Result<Vec<Row>, HistoryError> {
    if traces.is_empty() {
        return Ok(Vec::new());
    }
    let ids: Arc<[HookId]> = traces.iter().map(|trace| trace.id).collect();
    let answers = ask::every_core(core, CORE_TIMEOUT, move |core| {
        let (ids, shards) = (Arc::clone(&ids), core.shards());
        Box::pin(async move {
            let mut found = Vec::new();
            for shard in shards {
                found.extend(live(core.host(), &shard, &ids, flushed_ms).await);
            }
            found
        })
    });
    let mut all = HashMap::<HookId, Live>::new();
    for answer in answers.await {
        for (id, live) in answer? {
            let own = all.entry(id).or_default();
            own.is_quarantined |= live.is_quarantined;
            own.open.extend(live.open);
            own.dead_codes.extend(live.dead_codes);
            own.recent.extend(live.recent);
        }
    }
    let mut rows = Vec::with_capacity(traces.len());
    for trace in traces {
        let live = all.remove(&trace.id).unwrap_or_default();
        rows.push(Row::new(trace, live));
        if rows.len() % SLICE_HOOKS == 0 {
            core.host().yield_now().await;
        }
    }
    Ok(rows)
}

/// What one shard knows about `ids`, which are sorted newest first.
async fn live<D: Disk>(
    host: &dyn Host,
    shard: &Shard<D>,
    ids: &[HookId],
    since_ms: u64,
) -> HashMap<HookId, Live> {
    let mut found = HashMap::<HookId, Live>::new();
    for ids in ids.chunks(SLICE_HOOKS) {
        {
            let state = shard.store.state();
            for id in ids {
                if state.quarantined(*id).is_some() {
                    found.entry(*id).or_default().is_quarantined = true;
                }
                for row in state
                    .slot_of_id(*id)
                    .into_iter()
                    .flat_map(|slot| state.rows(slot))
                {
                    let row = state.row(row);
                    let outcome = match row.state {
                        RowState::Due { .. } => "waiting",
                        RowState::Failed { .. } | RowState::Mismatch { .. } => "dead",
                        RowState::Finished => continue,
                    };
                    let sink = state
                        .names()
                        .get(row.sink)
                        .map(|name| String::from_utf8_lossy(&name.name).into_owned())
                        .unwrap_or_default();
                    let own = found.entry(*id).or_default();
                    if let Some(letter) = row.state.dead_letter() {
                        own.dead_codes.insert(sink.clone(), letter.reason);
                    }
                    own.open.push((sink, outcome));
                }
            }
        }
        host.yield_now().await;
    }
    // Add the recent events of the history in memory. They are read after the store, so that a hook which has left the
    // store meanwhile is found among them.
    let is_listed = |id: HookId| ids.binary_search_by(|own| id.cmp(own)).is_ok();
    for event in events_since(host, shard, since_ms, is_listed).await {
        found.entry(event.hook).or_default().recent.push(event);
    }
    found
}
