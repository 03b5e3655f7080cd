//! The hourly counts behind `ankusa report`. The store keeps them (`ankusa_wal::state::tally`); this module reads,
//! checks and expires them. Runs on the shard's core.
//!
//! Each source and each sink has a *series*: a value for each hour and *counter*, such as the accepted hooks. A hook
//! counts in the hour of its receipt, and hours are numbered from 1970. A shard's *marks* say since when it has counts,
//! and which hours are inexact.
//!
//! [`sum()`] adds up the counts of a shard, and [`upkeep`] saves and expires them. [`Saved`] carries them to the backup
//! store when a node leaves its fleet.

pub(crate) mod marks;
mod refusals;
mod sum;
pub mod upkeep;

use ankusa_cores::ingest::{Entry, REFUSAL_MINUTES};
use ankusa_cores::shard::Shard;
use ankusa_delivery::End;
use ankusa_routing::yield_if_due;
use ankusa_runtime::gaps::Record;
use ankusa_runtime::names::SinkId;
use ankusa_wal::state::tally;
use ankusa_wal::{Disk, HookId, Host, Seq, State, TableId};
use serde::{Deserialize, Serialize};

pub(crate) use self::marks::Marks;
pub use self::marks::{Cause, Gap, RETENTION_HOURS};
pub use self::sum::{Counts, Scope, Sum};

/// The most quarantined hooks that are read before other tasks may run.
const SLICE_ROWS: usize = 256;

/// The counts of each source and sink, as triples of hour, counter and value, sorted by hour. The counts of a source
/// itself have an empty sink name, and its quarantined hooks are in the counter `WAITING`.
type Rows = Vec<(SinkId, Vec<(u32, u8, u64)>)>;

/// The counts of one shard of a node that has left the fleet.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Saved {
    /// Since when the shard has counts, and which hours are inexact.
    pub marks: Marks,
    /// The hourly counts of each source and sink.
    pub rows: Rows,
    /// The node's record of the periods in which events may have been missed. Only the first shard has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gaps: Option<Record>,
}

/// A position in the counts of a shard.
#[derive(Default)]
struct Cursor {
    series: usize,
    quarantined: Option<HookId>,
}

impl Cursor {
    fn next(&mut self, state: &State, scope: &Scope) -> Option<Rows> {
        self.next_series(state, scope)
            .or_else(|| self.next_quarantined(state, scope))
    }

    /// Returns the counts of the next source or sink, or `None` after the last. The result is empty if the series
    /// is outside `scope`. All counts of a sink are read at one moment, so that they can be compared.
    fn next_series(&mut self, state: &State, scope: &Scope) -> Option<Rows> {
        let (series, live) = tally::series(state, self.series)?;
        self.series += 1;
        let names = SinkId::from(series.names());
        if !scope.has(names) {
            return Some(Rows::new());
        }
        let parts = [&series.counts].into_iter().chain(live);
        let mut entries = Vec::from_iter(parts.flat_map(|part| part.range(scope.hours.clone())));
        let earlier = 0..scope.hours.start;
        if names.sink.is_empty() {
            // A source's `REFUSAL_MINUTES` records the minutes in which it refused verified requests. Those before the
            // requested hours are included too, because an outage can have begun earlier.
            entries.extend(
                series
                    .counts
                    .range(earlier)
                    .filter(|entry| entry.1 == REFUSAL_MINUTES),
            );
        } else if let Some(live) = live {
            entries.extend(live.range(earlier));
        }
        entries.sort();
        Some(vec![(names.lossy(), entries)])
    }

    fn next_quarantined(&mut self, state: &State, scope: &Scope) -> Option<Rows> {
        let (from, mut rows) = (self.quarantined, Rows::new());
        let index = state
            .table(TableId::QUARANTINE)
            .after(from.as_ref().map(|id| &id.0[..]));
        let hooks = Vec::from_iter(
            index
                .take(SLICE_ROWS)
                .map(|(key, value)| Entry::read(key, value)),
        );
        self.quarantined = Some(hooks.last()?.id);
        let mut keys = Vec::from_iter(hooks.iter().map(|hook| {
            let names = SinkId::new(hook.tenant, hook.source, b"".as_slice());
            (names, tally::hour_of(hook.id))
        }));
        keys.sort_unstable();
        for same in keys
            .chunk_by(|a, b| a == b)
            .filter(|same| scope.has(same[0].0))
        {
            let (names, hour) = same[0];
            rows.push((
                names.lossy(),
                vec![(hour, tally::WAITING, same.len() as u64)],
            ));
        }
        Some(rows)
    }
}

/// Notes that a hook which a repair removed is stored again, so that it is not counted twice. Returns `None` if the
/// shard has no delivery of the hook `seq`.
pub fn note_restored(state: &mut State, seq: Seq) -> Option<()> {
    let slot = state.slot_of_seq(seq)?;
    let hour = tally::hour_of(state.hook(slot)?.id);
    let sinks = Vec::from_iter(state.rows(slot).map(|row| state.row(row).sink));
    let source = tally::Owner::SourceOf(*sinks.first()?);
    for owner in sinks.into_iter().map(tally::Owner::Sink).chain([source]) {
        tally::add(state, owner, hour, sum::RESTORED);
    }
    Some(())
}

/// Adds up the counts of one shard.
pub async fn sum<D: Disk>(host: &dyn Host, shard: &Shard<D>, scope: &Scope) -> Sum {
    sum_by(host, shard, scope, Cursor::next).await
}

async fn sum_by<D: Disk>(
    host: &dyn Host,
    shard: &Shard<D>,
    scope: &Scope,
    next: fn(&mut Cursor, &State, &Scope) -> Option<Rows>,
) -> Sum {
    let read_marks = || Marks::read(&shard.store.state(), tally::hour_at(host.wall_ms()));
    loop {
        let (marks, mut cursor, mut sum) = (read_marks(), Cursor::default(), Sum::default());
        sum.add_marks(scope, &marks);
        let mut next = || next(&mut cursor, &shard.store.state(), scope);
        while let Some(rows) = next() {
            sum.add(scope, &marks, &rows);
            yield_if_due(host).await;
        }
        // The sum yields, so the retention may have deleted some of its hours meanwhile. In that case it starts again.
        if read_marks().kept_from <= marks.kept_from.max(scope.hours.start) {
            return sum;
        }
    }
}

impl Saved {
    /// Reads the counts of a shard whose hooks another node takes over. Waiting and dead deliveries are counted as
    /// handed over. The function does not yield.
    pub fn handed_over(state: &State, now_ms: u64) -> Saved {
        let (mut cursor, scope) = (Cursor::default(), Scope::all());
        let mut rows = Rows::from_iter(std::iter::from_fn(|| cursor.next(state, &scope)).flatten());
        for (_, counter, _) in rows.iter_mut().flat_map(|(_, entries)| entries) {
            if matches!(*counter, tally::WAITING | tally::DEAD) {
                *counter = End::HandedOver.counter();
            }
        }
        Saved {
            marks: Marks::read(state, tally::hour_at(now_ms)),
            rows,
            gaps: crate::gaps::copy::read(state),
        }
    }
}
