//! Retries the dead letters that one step of a resend has found, in whichever shard they are.
//!
//! A *resend* is the replay job that sends the hooks of a search again. It runs on core 0, and asks every core to make
//! its own dead letters due. A *decision* is a request whose provider has acted on the answer, which a job can leave
//! out. A *mismatch* has the dedupe key of another hook but other content.

use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_cores::shard::Shard;
use ankusa_cores::{Core, ask};
use ankusa_delivery::ReplayId;
use ankusa_delivery::dispatch::LaneState;
use ankusa_jobs::replay::job::{Page, Selection, Step};
use ankusa_jobs::replay::split::Splitter;
use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_jobs::{Finder, Tally};
use ankusa_runtime::disk::NodeDisk;
use ankusa_wal::state::RowState;
use ankusa_wal::{Delivery, DeliveryState, HookId, Host, Record, Seq, SinkNo};

use super::HistoryError;
use crate::Events;

const CORE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a step waits for the attempts at its dead letters to start.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const START_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// What one core has done with the dead letters of a step.
#[derive(Default)]
struct Retried {
    /// The hooks that have a dead letter for a selected sink.
    selected: HashSet<HookId>,
    /// Those that were not left out as decisions.
    admitted: HashSet<HookId>,
    moved: HashSet<HookId>,
    /// The hooks with a dead letter that is a mismatch which the job does not name.
    mismatches: HashSet<HookId>,
    decisions: Tally,
}

/// Makes the dead letters of `ids` due, in every shard, and counts their hooks in `step`. A dry run only counts.
pub(super) async fn retry(
    core: &Rc<Core>,
    events: &Events,
    ids: Arc<[HookId]>,
    page: &Page,
    step: &mut Step,
) -> Result<(), HistoryError> {
    if ids.is_empty() {
        return Ok(());
    }
    let count = ids.len();
    let selection = Arc::new(Selection::clone(&page.selection));
    let replay = page.replay;
    let handling = page.decisions();
    let answers = ask::every_core(core, CORE_TIMEOUT, {
        let events = events.clone();
        move |core| {
            let events = events.clone();

            let (ids, selection) = (Arc::clone(&ids), Arc::clone(&selection));
            let shards = core.shards();
            Box::pin(async move {
                let mut done = Retried::default();
                for shard in shards {
                    let mut letters = dead_letters(&shard, &ids, &selection, &mut done.mismatches);
                    done.selected.extend(letters.iter().map(|(id, ..)| id));
                    let mut finder = Finder::new(&core.config(), &shard.store);
                    finder
                        .retain(&mut letters, handling, |&(_, seq, sink)| (seq, sink))
                        .await;
                    done.decisions += finder.tally;
                    done.admitted.extend(letters.iter().map(|(id, ..)| id));
                    if let Some(replay) = replay {
                        done.moved.extend(
                            Splitter::new(&core, events.erased(), &shard, replay)
                                .replace_among(&mut letters)
                                .await,
                        );
                        make_due(core.host(), &shard, &mut letters, replay).await;
                    }
                    done.moved.extend(letters.into_iter().map(|(id, ..)| id));
                }
                done
            })
        }
    });
    let mut moved = HashSet::new();
    let mut left_out = HashSet::new();
    let mut mismatches = HashSet::new();
    for answer in answers.await {
        let done = answer?;
        left_out.extend(&done.selected - &done.admitted);
        moved.extend(done.moved);
        mismatches.extend(done.mismatches);
        step.decisions += done.decisions;
    }
    step.moved = moved.len() as u64;
    let handled = &moved | &left_out;
    let mismatches = mismatches.difference(&handled).count();
    step.mismatches += mismatches as u64;
    step.skipped += (count - handled.len() - mismatches) as u64;
    Ok(())
}

/// Waits until the retries of `ids` have started in every shard. Otherwise a shard with a short queue would overtake one
/// with a long queue. An `ordered` sink keeps the order by itself.
///
/// A core that does not answer only ends the wait. The retries are scheduled, so repeating the step would send them twice.
pub(super) async fn until_started(core: &Rc<Core>, ids: Arc<[HookId]>) {
    ask::every_core(core, CORE_TIMEOUT, move |core| {
        let (ids, shards) = (Arc::clone(&ids), core.shards());
        Box::pin(async move {
            let deadline = core.system().deadline(START_TIMEOUT);
            loop {
                // Give the dispatcher time to queue the deliveries.
                core.host().sleep(START_POLL_INTERVAL).await;
                if deadline.has_passed() || !shards.iter().any(|shard| has_unstarted(shard, &ids)) {
                    return;
                }
            }
        })
    })
    .await;
}

fn has_unstarted(shard: &Shard<NodeDisk>, ids: &[HookId]) -> bool {
    let (state, dispatch) = (shard.store.state(), &shard.dispatch);
    let slots = ids.iter().filter_map(|id| state.slot_of_id(*id));
    let mut rows = slots
        .flat_map(|slot| state.rows(slot))
        .map(|row| state.row(row));
    rows.any(|row| {
        !dispatch.keeps_order(row.sink)
            && (state.hook(row.slot))
                .is_some_and(|hook| dispatch.is_about_to_start(hook.seq, row.sink, ids.len()))
    })
}

/// The dead letters of `ids` whose sink is configured. Leaves out the mismatches that the job does not name, and adds
/// their hooks to `mismatches`.
fn dead_letters(
    shard: &Shard<NodeDisk>,
    ids: &[HookId],
    selection: &Selection,
    mismatches: &mut HashSet<HookId>,
) -> Vec<(HookId, Seq, SinkNo)> {
    let state = shard.store.state();
    let rows = ids
        .iter()
        .filter_map(|id| state.slot_of_id(*id))
        .flat_map(|slot| state.rows(slot));
    let selected = rows.map(|row| state.row(row)).filter_map(|row| {
        let (hook, name) = (state.hook(row.slot)?, state.names().get(row.sink)?);
        if !selection.has_sink(&name.name) || shard.dispatch.sink_state(row.sink) == LaneState::Gone
        {
            return None;
        }
        let may_send = selection.may_send(hook.id, row.state);
        let is_mismatch = matches!(row.state, RowState::Mismatch { .. });
        mismatches.extend((is_mismatch && !may_send).then_some(hook.id));
        may_send.then_some((hook.id, hook.seq, row.sink))
    });
    selected.collect()
}

/// Writes the letters as due and schedules them. Removes those for which the store has no room.
async fn make_due(
    host: &dyn Host,
    shard: &Shard<NodeDisk>,
    letters: &mut Vec<(HookId, Seq, SinkNo)>,
    replay: ReplayId,
) {
    letters.retain(|&(id, seq, sink)| {
        shard.store.enqueue(Record::Delivery(Delivery {
            seq,
            sink,
            attempts: 0,
            due_ms: host.wall_ms().max(received_ms(&id.0)),
            state: DeliveryState::Due,
            reason: 0,
        }))
    });
    shard.commit.nudge();
    let is_dead = |&(_, seq, sink): &(HookId, Seq, SinkNo)| {
        let state = shard.store.state();
        let row = state.row_of(seq, sink);
        row.is_some_and(|row| state.row(row).state.is_dead_letter())
    };
    // IMPORTANT: no timeout. A row that becomes due and is not scheduled would wait for a restart.
    while !shard
        .store
        .wait_until(CORE_TIMEOUT, || {
            letters.last().is_none_or(|last| !is_dead(last))
        })
        .await
    {}
    for (_, seq, sink) in letters.iter() {
        shard.dispatch.replayed(*seq, *sink, replay);
    }
    if !letters.is_empty() {
        shard.dispatch.until_published(replay).await;
    }
    // Wait until the retries are durable. The job's cursor can be in another shard, and if it became durable first, a
    // crash would make the job skip these dead letters.
    shard.settled(host, CORE_TIMEOUT).await;
}
