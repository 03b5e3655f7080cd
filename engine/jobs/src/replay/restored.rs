//! Pauses the unfinished jobs of a restored backup, because the operator may have cancelled them, or
//! they may have finished, after it was taken.
//!
//! Such a part is stored as paused by the operator, with the job's id in its `RESTORED` counter.
//! Older releases ignore that counter.

use ankusa_delivery::ReplayId;
use ankusa_runtime::advice::Advice;
use ankusa_wal::{Record, State};

use super::{Part, Pause, RESTORED, ReplayState, fields, number, parts};

/// The `reason` of a job that a restore has paused.
pub const REASON: &str = "restored";

/// The records that pause every unfinished job of a restored shard.
pub fn pause_all(state: &State) -> Vec<Record> {
    let unfinished = parts(state).filter(|(_, part)| !part.state.is_ended());
    let pause = |(slot, mut part): (u16, Part)| {
        part.state = ReplayState::Paused(Pause::Operator);
        [
            // The time of the last change tells the operator how old the job's progress is.
            part.state_record(slot, part.updated_at_ms),
            fields(slot, &[(RESTORED, part.id.0)]),
        ]
    };
    unfinished.flat_map(pause).collect()
}

/// Whether a restore paused the part, and the operator has not set its state since.
pub fn is_restored(state: &State, slot: u16, part: &Part) -> bool {
    matches!(part.state, ReplayState::Paused(_))
        && state.meta().counter(number(slot, RESTORED)) == part.id.0
}

/// The record that removes the mark of a restore from a slot.
pub fn clear(slot: u16) -> Record {
    fields(slot, &[(RESTORED, 0)])
}

/// The jobs of a shard that a restore has paused.
pub fn jobs(state: &State) -> Vec<ReplayId> {
    let restored = parts(state).filter(|(slot, part)| is_restored(state, *slot, part));
    restored.map(|(_, part)| part.id).collect()
}

/// What happened to a job, for the log and `status`.
pub fn message(id: &str) -> String {
    format!(
        "Replay {id} was restored from a backup and is paused. It may have been cancelled or finished after that backup."
    )
}

/// The operator's choices for a job.
pub fn advice(id: &str) -> Advice {
    Advice::new()
        .run(
            "Resume it, which may send some hooks again",
            format!("ankusa replay resume {id}"),
        )
        .run(
            "If it is no longer needed, cancel it instead",
            format!("ankusa replay cancel {id}"),
        )
}
