//! Durable, paced jobs that resend dead letters, release quarantined hooks or resend archived ones.
//!
//! A job has one [`Part`] in every shard, so that its progress is in the same WAL as the hooks that
//! it moves. A part holds the state, rate and counts in the shard's counters, from `COUNTER_FIRST`.
//! Filters and cursors that do not fit there are keyed rows; see `job`.
//!
//! `runner` starts a `task` for each job. The task runs the steps of a `Replayer`, such as `dead_letters`,
//! or `redirect`, which sends dead letters to another source or sink.
//!
//! Operators know these jobs as *replays*. A shard has room for [`PARTS_MAX`] parts, each in a numbered *slot* of its
//! counters. This file encodes the parts, and does no I/O. The tasks run on the shard's core.

pub mod dead_letters;
mod filters;
pub mod job;
mod pace;
pub(crate) mod redirect;
pub mod restored;
pub mod runner;
mod selection;
pub mod split;
pub(crate) mod task;
#[cfg(test)]
mod tests;
mod walk;

pub use dead_letters::DeadLetters;
pub use filters::apply_filters;
pub use pace::RATE_AUTO;
pub use redirect::Redirect;
pub use task::STEP_HOOKS_MAX;

use ankusa_delivery::ReplayId;
use ankusa_wal::state::SinkNames;
use ankusa_wal::{Counter, Record, SinkName, SinkNo, State};

/// The number of the first store counter that holds replay parts.
pub(crate) const COUNTER_FIRST: u16 = 0x5200;
/// Limit on the parts that a shard stores. A new part may replace one that has ended.
pub const PARTS_MAX: u16 = 16;
/// The number of counters per part.
const FIELDS: u16 = 8;

const ID: u16 = 0;
/// The counter that packs the state (bits 0 to 7), the rate (bits 8 to 23) and the filter (from bit 24).
const PLAN: u16 = 1;
const STARTED_MS: u16 = 2;
const MOVED: u16 = 3;
const SKIPPED: u16 = 4;
const UPDATED_MS: u16 = 5;
const RESTORED: u16 = 6;

/// The state of a job's part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayState {
    /// The part is moving rows.
    Running,
    /// The part waits for an operator to resume it.
    Paused(Pause),
    /// Nothing is left to move.
    Done,
    /// Ended by an operator.
    Cancelled,
}

/// Why a part is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pause {
    /// An operator paused it.
    Operator,
    /// Most of the resent deliveries became dead letters again.
    KeepsDying,
}

impl Pause {
    /// The name that operators see.
    pub fn word(self) -> &'static str {
        match self {
            Pause::Operator => "operator",
            Pause::KeepsDying => "deliveries_keep_dying",
        }
    }
}

impl ReplayState {
    /// The name that operators see.
    pub fn word(self) -> &'static str {
        match self {
            ReplayState::Running => "running",
            ReplayState::Paused(_) => "paused",
            ReplayState::Done => "done",
            ReplayState::Cancelled => "cancelled",
        }
    }

    /// Whether the part is done or cancelled.
    pub fn is_ended(self) -> bool {
        matches!(self, ReplayState::Done | ReplayState::Cancelled)
    }

    fn code(self) -> u8 {
        match self {
            ReplayState::Running => 0,
            ReplayState::Paused(Pause::Operator) => 1,
            ReplayState::Paused(Pause::KeepsDying) => 2,
            ReplayState::Done => 3,
            ReplayState::Cancelled => 4,
        }
    }

    fn from_code(code: u8) -> ReplayState {
        match code {
            0 => ReplayState::Running,
            1 => ReplayState::Paused(Pause::Operator),
            2 => ReplayState::Paused(Pause::KeepsDying),
            3 => ReplayState::Done,
            _ => ReplayState::Cancelled,
        }
    }
}

/// Selects dead letters by tenant, source and sink name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// If set, only this tenant matches.
    pub tenant: Option<String>,
    /// If set, only this source matches.
    pub source: Option<String>,
    /// If set, only this sink matches.
    pub sink: Option<String>,
}

impl Wanted {
    /// Whether the sink matches.
    pub fn is(&self, name: &SinkName) -> bool {
        let same =
            |wanted: &Option<String>, is: &[u8]| wanted.as_ref().is_none_or(|w| w.as_bytes() == is);
        same(&self.tenant, &name.tenant)
            && same(&self.source, &name.source)
            && same(&self.sink, &name.name)
    }

    /// Whether every sink matches.
    pub fn is_all(&self) -> bool {
        *self == Wanted::default()
    }
}

/// A [`Wanted`] expressed with a shard's sink numbers, so that it fits in a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filter {
    /// Every dead letter.
    All,
    /// No dead letter, because the shard has no matching sink.
    Nothing,
    /// The dead letters of sinks whose name matches a reference sink in the selected components.
    Like {
        /// The reference sink.
        sink: SinkNo,
        /// Whether the tenant must be the same.
        tenant: bool,
        /// Whether the source must be the same.
        source: bool,
        /// Whether the sink's name must be the same.
        name: bool,
    },
}

impl Filter {
    /// Converts `wanted` using a shard's sink names.
    pub fn of(wanted: &Wanted, names: &SinkNames) -> Filter {
        if wanted.is_all() {
            return Filter::All;
        }
        match names.iter().find(|name| wanted.is(name)) {
            None => Filter::Nothing,
            Some(like) => Filter::Like {
                sink: like.sink,
                tenant: wanted.tenant.is_some(),
                source: wanted.source.is_some(),
                name: wanted.sink.is_some(),
            },
        }
    }

    /// Converts back to names. `None` if the shard has no matching sink to take them from.
    pub fn wanted(self, names: &SinkNames) -> Option<Wanted> {
        let text = |on: bool, part: &[u8]| on.then(|| String::from_utf8_lossy(part).into_owned());
        match self {
            Filter::All => Some(Wanted::default()),
            Filter::Nothing => None,
            Filter::Like {
                sink,
                tenant,
                source,
                name,
            } => names.get(sink).map(|like| Wanted {
                tenant: text(tenant, &like.tenant),
                source: text(source, &like.source),
                sink: text(name, &like.name),
            }),
        }
    }

    fn bits(self) -> u64 {
        match self {
            Filter::All => 0,
            Filter::Nothing => 1,
            Filter::Like {
                sink,
                tenant,
                source,
                name,
            } => {
                2 | u64::from(tenant) << 2
                    | u64::from(source) << 3
                    | u64::from(name) << 4
                    | u64::from(sink.0) << 8
            }
        }
    }

    fn from_bits(bits: u64) -> Filter {
        match bits & 3 {
            0 => Filter::All,
            2 => Filter::Like {
                sink: SinkNo((bits >> 8) as u16),
                tenant: bits & 4 != 0,
                source: bits & 8 != 0,
                name: bits & 16 != 0,
            },
            _ => Filter::Nothing,
        }
    }
}

/// One shard's part of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// The job's id.
    pub id: ReplayId,
    /// The part's state.
    pub state: ReplayState,
    /// Selects the dead letters to resend.
    pub filter: Filter,
    /// The rate limit in deliveries per second, for the whole node. [`RATE_AUTO`] follows the speed of the sinks.
    pub per_second: u16,
    /// When the job started. Only deliveries that were dead by then are resent.
    pub started_at_ms: u64,
    /// The number of rows made due again.
    pub moved: u64,
    /// The number of rows skipped because their sink is not configured.
    pub skipped: u64,
    /// The time of the last change.
    pub updated_at_ms: u64,
}

impl Part {
    /// Reads the part in `slot` from the shard's counters. `None` if the slot is free.
    pub fn read(slot: u16, counter: impl Fn(u16) -> u64) -> Option<Part> {
        let field = |field| counter(number(slot, field));
        let id = field(ID);
        let plan = field(PLAN);
        (id != 0).then(|| Part {
            id: ReplayId(id),
            state: ReplayState::from_code(plan as u8),
            filter: Filter::from_bits(plan >> 24),
            per_second: (plan >> 8) as u16,
            started_at_ms: field(STARTED_MS),
            moved: field(MOVED),
            skipped: field(SKIPPED),
            updated_at_ms: field(UPDATED_MS),
        })
    }

    /// A record that stores the whole part.
    pub fn record(&self, slot: u16) -> Record {
        fields(
            slot,
            &[
                (ID, self.id.0),
                (PLAN, self.plan()),
                (STARTED_MS, self.started_at_ms),
                (MOVED, self.moved),
                (SKIPPED, self.skipped),
                (UPDATED_MS, self.updated_at_ms),
            ],
        )
    }

    /// A record that stores the state but not the counts, which only the runner writes.
    pub fn state_record(&self, slot: u16, now_ms: u64) -> Record {
        fields(slot, &[(PLAN, self.plan()), (UPDATED_MS, now_ms)])
    }

    /// A record that stores only the counts, so that it cannot overwrite a concurrent state change.
    pub(crate) fn count_record(&self, slot: u16, now_ms: u64) -> Record {
        let counts = [(MOVED, self.moved), (SKIPPED, self.skipped)];
        fields(slot, &[counts[0], counts[1], (UPDATED_MS, now_ms)])
    }

    fn plan(&self) -> u64 {
        u64::from(self.state.code()) | u64::from(self.per_second) << 8 | self.filter.bits() << 24
    }
}

/// The slot for a new part: a free one, else that of the part that ended longest ago.
pub(crate) fn slot_for_new(counter: impl Fn(u16) -> u64 + Copy) -> Option<u16> {
    let age = |slot: u16| match Part::read(slot, counter) {
        None => Some(0),
        Some(part) if part.state.is_ended() => Some(part.updated_at_ms.max(1)),
        Some(_) => None,
    };
    let free = (0..PARTS_MAX).filter_map(|slot| Some((age(slot)?, slot)));
    free.min().map(|(_, slot)| slot)
}

/// The slot and the part of a job.
pub fn part_of(id: ReplayId, counter: impl Fn(u16) -> u64 + Copy) -> Option<(u16, Part)> {
    (0..PARTS_MAX)
        .filter_map(|slot| Some((slot, Part::read(slot, counter)?)))
        .find(|(_, part)| part.id == id)
}

/// The parts of a shard, with their slots.
pub fn parts(state: &State) -> impl Iterator<Item = (u16, Part)> {
    let counter = |number| state.meta().counter(number);
    (0..PARTS_MAX).filter_map(move |slot| Some((slot, Part::read(slot, counter)?)))
}

fn number(slot: u16, field: u16) -> u16 {
    COUNTER_FIRST + slot * FIELDS + field
}

fn fields(slot: u16, values: &[(u16, u64)]) -> Record {
    let counter = |&(field, value): &(u16, u64)| Counter {
        counter: number(slot, field),
        value,
    };
    Record::Counters(values.iter().map(counter).collect())
}
