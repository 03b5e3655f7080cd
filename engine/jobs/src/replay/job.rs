//! The interface that each kind of replay job implements, and the rows in which a shard stores a job.
//!
//! A job advances in *steps*. Its task gives a [`Page`] to the job's [`Replayer`], and commits the resulting [`Step`].
//! The *cursor* says where the next step continues. It is committed together with the step, so a job continues after a
//! crash. All of this runs on the shard's core.
//!
//! A job that selects dead letters only by tenant, source and sink fits in its [`Part`] and has no rows, so it does not
//! change the store format. Any other job has [`Filter::Nothing`] there, and its [`Selection`] in a row.
//!
//! A [`Part`] is one shard's share of a job, and is stored in that shard's counters. A *decision* is a request whose
//! provider acts on the answer, so a job can leave it out.

use std::error::Error;
use std::rc::Rc;

use ankusa_commit::rows::{Batch, table};
use ankusa_delivery::ReplayId;
use ankusa_wal::host::LocalFuture;
use ankusa_wal::{HookId, Seq, SinkNo, State};
use serde_json::Value;

use super::{Filter, Part, ReplayState, slot_for_new};
use crate::decisions::Handling;
use crate::decisions::Tally;
use crate::scan::dead_letters::received_ms;

pub use super::selection::{
    Kind, OUTCOMES, STATES, Selection, is_sink_name, parse_field, sink_name, time_ms,
};

/// Wraps a stored selection with `field`, so that release 0.4.0 cannot run the job. That release would ignore the
/// filter and resend every hook.
const WITH_FIELD: &str = "with_field";
/// Wraps a selection with `delivered_since` or `delivered_until`, so that release 0.5.0 cannot run the job without that
/// filter.
const WITH_DELIVERY: &str = "with_delivery";
/// Wraps a selection with `skip_decisions`, so that release 0.7.0 cannot run the job without that filter.
const WITHOUT_DECISIONS: &str = "without_decisions";
/// Wraps a selection with `text`, so that release 0.12.0 cannot run the job without that filter.
const WITH_TEXT: &str = "with_text";

/// The input of one step of a job.
pub struct Page {
    /// The kind and the filters of the job.
    pub selection: Rc<Selection>,
    /// When the job started. Hooks that arrived later are not part of it.
    pub started_at_ms: u64,
    /// The cursor of the last committed step; empty at first.
    pub cursor: Vec<u8>,
    /// The maximum number of hooks to move, at least 1.
    pub limit: usize,
    /// The last hook that this step may move. It is set if the job runs in several shards, so that this shard does not
    /// get ahead of the older hooks in the others.
    pub until: Option<HookId>,
    /// Whether the step only counts. Its `Step::batch` is then not committed.
    pub dry_run: bool,
    /// The job; `None` in a dry run.
    pub replay: Option<ReplayId>,
    /// Whether the step reads dead letters to count the decisions among them. Only a dry run does so, until its time
    /// for reading has ended.
    pub counts_decisions: bool,
}

impl Page {
    /// Whether this step may move the hook, because it is not after [`Page::until`].
    pub fn reaches(&self, id: HookId) -> bool {
        self.until.is_none_or(|until| id <= until)
    }

    /// Whether this step sends, counts or skips the dead letters that are decisions.
    pub fn decisions(&self) -> Handling {
        match (self.selection.skips_decisions, self.counts_decisions) {
            (true, _) => Handling::Skip,
            (false, true) => Handling::Count,
            (false, false) => Handling::Send,
        }
    }
}

/// The result of one step. The batch, the cursor and the counts are committed in one group.
#[derive(Default)]
pub struct Step {
    /// The records and rows that the job's task commits for this step.
    pub batch: Batch,
    /// Where the next step continues. Only the kind of job that wrote it can interpret it.
    pub cursor: Vec<u8>,
    /// How many hooks or deliveries the step has queued for delivery.
    pub moved: u64,
    /// How many of `moved` were released from quarantine and then dropped, because their event was already accepted.
    pub duplicates: u64,
    /// How many hooks or deliveries the step has not queued because they are mismatches. They are in no other count.
    pub mismatches: u64,
    /// How many match the filters but cannot be sent, for example because their sink is not configured.
    pub skipped: u64,
    /// The decisions that match the other filters. With `skip_decisions`, they are in no other count.
    pub decisions: Tally,
    /// A request that is split into several hooks counts once in `moved`. The other hooks are counted here, so that the
    /// job's rate limit includes them.
    pub extra_hooks: usize,
    /// Whether the job has nothing left to do in this shard.
    pub is_end: bool,
    /// Whether the step could not examine some hooks, which may match.
    pub has_gap: bool,
    /// Deliveries that the step created outside of `batch`.
    pub deliveries: Vec<(Seq, SinkNo)>,
    /// The dead letters that `batch` makes due.
    pub made_due: Vec<(Seq, SinkNo)>,
}

/// A kind of job that reads its hooks page by page, oldest first.
pub trait Replayer {
    /// Handles the hooks after `page.cursor`. After an error or a crash, it is called again with the
    /// same cursor.
    fn step(self: Rc<Self>, page: Page) -> LocalFuture<Result<Step, Box<dyn Error>>>;

    /// Returns the hooks that the next step would handle, about `page.limit` of them. A job that runs in several shards
    /// uses this to send the oldest hooks of the node first.
    ///
    /// The hooks must be in the order of their *stamps*. A stamp is the number in an ID that orders the hooks of all
    /// shards. If the IDs do not sort in that order, return sort keys with the same stamps instead. `Page::until` is
    /// one of the returned values.
    fn upcoming(self: Rc<Self>, _page: Page) -> LocalFuture<Vec<HookId>> {
        Box::pin(async { Vec::new() })
    }

    /// Forgets a position that is kept only in memory, because a step has failed.
    fn rewind(&self) {}
}

/// The key of a job's selection and cursor.
pub(super) fn key(id: ReplayId) -> [u8; 8] {
    id.0.to_be_bytes()
}

/// The key of a job's last error in the table of cursors.
pub(super) fn error_key(id: ReplayId) -> Vec<u8> {
    [&key(id)[..], b"error"].concat()
}

/// The key of the row in the table of cursors that records [`Step::has_gap`].
pub(super) fn gap_key(id: ReplayId) -> Vec<u8> {
    [&key(id)[..], b"gap"].concat()
}

/// Whether a step of the job could not examine some hooks, so that the job may have missed matches.
pub fn has_gap(state: &State, id: ReplayId) -> bool {
    state
        .table(table::REPLAY_CURSORS)
        .get(&gap_key(id))
        .is_some()
}

/// A count of a job's steps in one shard that has its own row in the table of cursors.
#[derive(Clone, Copy)]
pub enum Sum {
    /// The sum of [`Step::duplicates`].
    Duplicates,
    /// The sum of [`Step::mismatches`].
    Mismatches,
}

impl Sum {
    pub(super) fn key(self, id: ReplayId) -> Vec<u8> {
        let name: &[u8] = match self {
            Sum::Duplicates => b"duplicates",
            Sum::Mismatches => b"mismatches",
        };
        [&key(id)[..], name].concat()
    }

    /// The value for the job `id`.
    pub fn of(self, state: &State, id: ReplayId) -> u64 {
        let row = state.table(table::REPLAY_CURSORS).get(&self.key(id));
        row.and_then(|row| row.try_into().ok())
            .map_or(0, u64::from_be_bytes)
    }
}

/// What a job selects, or `None` if it selects nothing in this shard.
pub fn selection_of(state: &State, part: &Part) -> Option<Selection> {
    match state.table(table::REPLAYS).get(&key(part.id)) {
        Some(row) => {
            let row: Value = serde_json::from_slice(row).ok()?;
            let inner = [WITH_FIELD, WITH_DELIVERY, WITHOUT_DECISIONS, WITH_TEXT]
                .iter()
                .find_map(|name| row.get(name));
            Selection::parse(inner.unwrap_or(&row).as_object()?).ok()
        }
        None => part.filter.wanted(state.names()).map(Selection::from),
    }
}

/// The cursor of a job's last committed step; empty at first.
pub fn cursor_of(state: &State, id: ReplayId) -> &[u8] {
    state
        .table(table::REPLAY_CURSORS)
        .get(&key(id))
        .unwrap_or_default()
}

/// The error of a job's last step, if it failed.
pub fn error_of(state: &State, id: ReplayId) -> Option<String> {
    let row = state.table(table::REPLAY_CURSORS).get(&error_key(id))?;
    Some(String::from_utf8_lossy(row).into_owned())
}

/// Returns the start time of a job, which takes only what exists by then. The result is later than `now_ms` if the
/// clock was set back, so that the job still includes the newest dead letter or quarantined hook.
pub fn start_time(state: &State, kind: Kind, now_ms: u64) -> u64 {
    now_ms.max(match kind {
        Kind::Dlq => u64::from(state.last_death_s()) * 1000,
        Kind::Quarantine => {
            let newest = state.table(table::QUARANTINE).before(None).next();
            newest
                .and_then(|(id, _)| id.first_chunk())
                .map_or(0, received_ms)
        }
        Kind::Archive | Kind::Events => 0,
    })
}

/// The changes that add a job to a shard, or `None` if the shard has too many unfinished jobs.
pub fn create(state: &State, shard: u16, mut part: Part, selection: &Selection) -> Option<Batch> {
    let counter = |number| state.meta().counter(number);
    let slot = slot_for_new(counter)?;
    let mut batch = Batch::default();
    if let Some(old) = Part::read(slot, counter)
        && state.table(table::REPLAYS).get(&key(old.id)).is_some()
    {
        batch.delete(table::REPLAYS, key(old.id));
        batch.delete(table::REPLAY_CURSORS, key(old.id));
        batch.delete(table::REPLAY_CURSORS, error_key(old.id));
        batch.delete(table::REPLAY_CURSORS, gap_key(old.id));
        batch.delete(table::REPLAY_CURSORS, Sum::Duplicates.key(old.id));
        batch.delete(table::REPLAY_CURSORS, Sum::Mismatches.key(old.id));
    }
    if selection.is_by_name() {
        part.filter = Filter::of(&selection.wanted(), state.names());
    } else {
        part.filter = Filter::Nothing;
        let mut row = Value::Object(selection.filters());
        row["kind"] = selection.kind.word().into();
        if selection.text.is_some() {
            row = serde_json::json!({ WITH_TEXT: row });
        } else if selection.skips_decisions {
            row = serde_json::json!({ WITHOUT_DECISIONS: row });
        } else if selection.delivered_period().is_some() {
            row = serde_json::json!({ WITH_DELIVERY: row });
        } else if selection.field.is_some() {
            row = serde_json::json!({ WITH_FIELD: row });
        }
        batch.put(table::REPLAYS, key(part.id), row.to_string());
    }
    if !selection.kind.runs_on(shard) {
        part.state = ReplayState::Done;
    }
    part.started_at_ms = start_time(state, selection.kind, part.started_at_ms);
    batch.record(part.record(slot));
    Some(batch)
}
