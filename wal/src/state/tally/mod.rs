//! Counts hooks and the ends of their deliveries, by source, sink and the hour in the hook's id.
//!
//! - *Derived* counts follow from hook and delivery records. A checkpoint has them as of its end LSN, and an
//!   open counts the later records again. They are exact after a crash and need no write.
//! - *Noted* counts come from the caller and only increase. They are in checkpoints, and are added to a group
//!   that is written anyway. A crash loses the latest.
//! - [`WAITING`] and [`DEAD`] follow the table of live hooks and are not stored.
//!
//! Counts are stored as audit rows with the number 0, which earlier releases ignore.

mod series;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use self::series::key;
pub use self::series::{Hourly, Series};
use super::{HookSlot, RowState, State};
use crate::format::envelope;
use crate::format::record::{
    RECORD_FLAG_QUARANTINED, RECORD_FLAG_RELOCATED, RECORD_FLAG_REPLAYED, RECORD_FLAG_TAKEN_OVER,
};
use crate::ids::{HookId, Lsn, Seq, SinkNo};
use crate::record::{Delivery, DeliveryState, Record, TrailRow};

/// New hooks of a source, or their deliveries to a sink.
pub const ACCEPTED: u8 = 0;
/// Deliveries of hooks that a replay stored again.
pub const REPLAYED: u8 = 1;
/// Deliveries, or a source's quarantined hooks, that were copied from another node.
pub const TAKEN_OVER: u8 = 2;
/// Requests to a source that were put in quarantine.
pub const QUARANTINED: u8 = 3;
/// Deliveries that a repair removed.
pub const DAMAGED: u8 = 4;
/// Deliveries that are due.
pub const WAITING: u8 = 5;
/// Dead letters.
pub const DEAD: u8 = 6;
/// Quarantined hooks of a source that a hook with the same id has replaced.
pub const RELEASED: u8 = 7;
/// Confirmed deliveries. A discarded one is counted at this number plus its reason, if it has one.
pub const ENDED: u8 = 8;
/// The first counter that the caller defines.
pub const CALLER: u8 = 24;

/// The length of the period of a count.
pub const HOUR_MS: u64 = 3_600_000;
/// The years 2020 to 2099. An id with another time is not counted.
const HOURS: std::ops::Range<u64> = 438_288..1_139_568;
/// The size from which a record takes no further noted counts.
const RECORD_BYTES: usize = 2048;
/// The limit on changed counts that wait for a group. Further ones wait for a checkpoint.
const UNSAVED_MAX: usize = 1 << 16;

/// What a noted count belongs to.
#[derive(Clone, Copy, Debug)]
pub enum Owner<'a> {
    /// The shard.
    Shard,
    /// A tenant and a source.
    Source(&'a [u8], &'a [u8]),
    /// The source of a sink. This needs no lookup by name.
    SourceOf(SinkNo),
    /// A sink.
    Sink(SinkNo),
}

#[derive(Default)]
pub(crate) struct Tally {
    /// A running checkpoint shares them, so a change then copies one.
    series: Vec<Arc<Series>>,
    free: Vec<u32>,
    by_name: BTreeMap<Arc<[u8]>, u32>,
    /// The series of each sink and of its source.
    by_sink: Vec<Option<[u32; 2]>>,
    live: Vec<Hourly>,
    entries: usize,
    /// The counts to take back if a group fails.
    undo: Vec<(Lsn, u32, u32)>,
    /// The loaded checkpoint has counted the groups up to this one.
    pub(crate) loaded_lsn: Lsn,
    unsaved: BTreeSet<(u32, u32)>,
    last_unsaved: (u32, u32),
    is_save_due: bool,
    name: Vec<u8>,
}

/// The hour of a time in milliseconds since the Unix epoch, or 0 if it is implausible.
#[inline]
pub fn hour_at(ms: u64) -> u32 {
    let hour = ms / HOUR_MS;
    if HOURS.contains(&hour) {
        hour as u32
    } else {
        0
    }
}

/// The hour in which a hook was received.
#[inline]
pub fn hour_of(id: HookId) -> u32 {
    hour_at((u128::from_be_bytes(id.0) >> 80) as u64)
}

/// Adds 1 to a noted count.
#[inline]
pub fn add(state: &mut State, owner: Owner<'_>, hour: u32, counter: u8) {
    add_count(state, owner, hour, counter, 1);
}

/// Adds `count` to a noted count.
#[inline]
pub fn add_count(state: &mut State, owner: Owner<'_>, hour: u32, counter: u8, count: u64) {
    state.note(owner, key(hour, counter), |old| old.saturating_add(count));
}

/// Raises a noted value of the shard to at least `value`.
pub fn raise(state: &mut State, hour: u32, counter: u8, value: u64) {
    state.note(Owner::Shard, key(hour, counter), |old| old.max(value));
}

/// Makes the next groups carry the noted counts that have changed.
pub fn request_save(state: &mut State) {
    state.tally.is_save_due = true;
}

/// A record with changed counts, if a save was requested.
pub fn take_unsaved(state: &mut State) -> Option<Record> {
    let (tally, mut body) = (&mut state.tally, Vec::new());
    while tally.is_save_due && body.len() < RECORD_BYTES {
        if let Some((at, key)) = tally.unsaved.pop_first() {
            let Series { name, counts } = &*tally.series[at as usize];
            series::encode(name, &[(key, counts.get(key))], &mut body);
        }
        (tally.is_save_due, tally.last_unsaved) = (!tally.unsaved.is_empty(), (0, 0));
    }
    (!body.is_empty()).then(|| record(body))
}

/// The series with this index, and its sink's unfinished deliveries. `None` after the last.
pub fn series(state: &State, at: usize) -> Option<(&Series, Option<&Hourly>)> {
    let series = state.tally.series.get(at)?;
    let [tenant, source, sink] = series.names();
    let sink = state.names.find(tenant, source, sink);
    Some((
        series,
        sink.and_then(|sink| state.tally.live.get(usize::from(sink.0))),
    ))
}

/// The values of [`Owner::Shard`].
pub fn of_shard(state: &State) -> Hourly {
    let at = state.tally.by_name.get(&b"//"[..]);
    at.map(|at| state.tally.series[*at as usize].counts.clone())
        .unwrap_or_default()
}

/// The sum of a source's `counters` over all hours that are kept.
pub fn total_of_source(state: &State, tenant: &[u8], source: &[u8], counters: &[u8]) -> u64 {
    let name = [tenant, b"/", source, b"/"].concat();
    let Some(at) = state.tally.by_name.get(&name[..]) else {
        return 0;
    };
    let counts = state.tally.series[*at as usize]
        .counts
        .range(0..HOURS.end as u32);
    let wanted = counts.filter(|(_, counter, _)| counters.contains(counter));
    wanted.map(|(_, _, count)| count).sum()
}

/// The number of stored counts. Each takes 16 bytes of memory and 12 in a checkpoint.
pub fn entries(state: &State) -> usize {
    state.tally.entries
}

/// Gives a series to each sink that has unfinished deliveries from before the counts. Call it at startup.
pub fn add_live_sinks(state: &mut State) {
    for sink in 0..state.tally.live.len() {
        if !state.tally.live[sink].entries().is_empty() {
            state.series_of_sink(SinkNo(sink as u16));
        }
    }
}

/// Deletes the counts before `hour` from one series. Returns false after the last.
pub fn trim(state: &mut State, at: usize, hour: u32) -> bool {
    let Some((own, live)) = series(state, at) else {
        return false;
    };
    let old = own.counts.count_before(hour);
    let is_unused =
        old == own.counts.entries().len() && live.is_none_or(|live| live.entries().is_empty());
    let tally = &mut state.tally;
    tally.entries -= old;
    if is_unused {
        let name = &std::mem::take(&mut tally.series[at]).name;
        tally.free.extend(tally.by_name.remove(name));
        tally.by_sink.clear();
        tally.undo.retain(|(_, series, _)| *series as usize != at);
    } else if old > 0 {
        Arc::make_mut(&mut tally.series[at])
            .counts
            .remove_first(old);
    }
    true
}

pub(crate) fn record(body: Vec<u8>) -> Record {
    Record::Audit(TrailRow {
        no: 0,
        at_ms: 0,
        body: body.into(),
    })
}

impl Tally {
    pub(crate) fn snapshot(&self) -> Vec<Arc<Series>> {
        let used = self
            .series
            .iter()
            .filter(|series| !series.counts.entries().is_empty());
        used.cloned().collect()
    }

    pub(super) fn load(&mut self, body: &[u8]) {
        for series in Series::decode_all(body).unwrap_or_default() {
            let at = self.named(series.names());
            for &(key, value) in series.counts.entries() {
                self.update(at, key, |old| old.max(value));
            }
        }
    }

    /// Call it when a number gets a name.
    pub(super) fn forget_sink(&mut self, sink: SinkNo) {
        self.by_sink
            .get_mut(usize::from(sink.0))
            .and_then(Option::take);
    }

    pub(super) fn settle(&mut self, durable: Lsn) {
        self.undo.retain(|(lsn, ..)| *lsn > durable);
    }

    pub(super) fn roll_back(&mut self) {
        while let Some((_, at, key)) = self.undo.pop() {
            self.update(at, key, |count| count.saturating_sub(1));
        }
    }

    #[inline]
    pub(super) fn count_live(&mut self, id: HookId, sink: SinkNo, counter: u8, change: i64) {
        let at = usize::from(sink.0);
        if self.live.len() <= at {
            self.live.resize_with(at + 1, Hourly::default);
        }
        self.live[at].update(key(hour_of(id), counter), |count| {
            count.saturating_add_signed(change)
        });
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.entries * 16 + self.series.len() * 192
    }

    #[inline]
    fn update(&mut self, at: u32, key: u32, change: impl FnOnce(u64) -> u64) {
        if key >> 8 > 0 {
            let added = Arc::make_mut(&mut self.series[at as usize])
                .counts
                .update(key, change);
            self.entries = self.entries.wrapping_add_signed(added);
        }
    }

    fn named(&mut self, [tenant, source, sink]: [&[u8]; 3]) -> u32 {
        self.name.clear();
        for part in [tenant, b"/", source, b"/", sink] {
            self.name.extend_from_slice(part);
        }
        if let Some(at) = self.by_name.get(&self.name[..]) {
            return *at;
        }
        let name = Arc::<[u8]>::from(&self.name[..]);
        let at = self.free.pop().unwrap_or_else(|| {
            self.series.push(Arc::default());
            self.series.len() as u32 - 1
        });
        self.by_name.insert(Arc::clone(&name), at);
        Arc::make_mut(&mut self.series[at as usize]).name = name;
        at
    }
}

impl State {
    /// Counts the record of a hook that was not live before.
    #[inline]
    pub(super) fn count_hook(
        &mut self,
        envelope: &[u8],
        flags: u8,
        sinks: &[SinkNo],
        is_release: bool,
        lsn: Lsn,
    ) {
        let has = |flag: u8| flags & flag != 0;
        if has(RECORD_FLAG_RELOCATED) || self.is_counted(lsn) {
            return;
        }
        let counter = match () {
            () if has(RECORD_FLAG_TAKEN_OVER) => TAKEN_OVER,
            () if has(RECORD_FLAG_REPLAYED) => REPLAYED,
            () if has(RECORD_FLAG_QUARANTINED) => QUARANTINED,
            () => ACCEPTED,
        };
        let (id, tenant, source) = envelope::peek(envelope);
        if is_release {
            let at = self.tally.named([tenant, source, b""]);
            self.derive(at, key(hour_of(id), RELEASED), lsn);
        }
        let (key, mut of_source) = (key(hour_of(id), counter), None);
        for &sink in sinks {
            if let Some([own, source]) = self.series_of_sink(sink) {
                self.derive(own, key, lsn);
                of_source = Some(source);
            }
        }
        if counter == ACCEPTED || has(RECORD_FLAG_QUARANTINED) {
            let at = of_source.unwrap_or_else(|| self.tally.named([tenant, source, b""]));
            self.derive(at, key, lsn);
        }
    }

    /// Counts the record of an unfinished delivery of the hook in `slot`, if it ends the delivery.
    #[inline]
    pub(super) fn count_end(&mut self, slot: HookSlot, delivery: &Delivery, lsn: Lsn) {
        let counter = match (delivery.state, delivery.reason) {
            (DeliveryState::Delivered, _) => ENDED,
            (DeliveryState::Discarded, reason @ 1..) if reason < CALLER - ENDED => ENDED + reason,
            _ => return,
        };
        self.count_row(slot, delivery.sink, counter, lsn);
    }

    /// Counts the deliveries of a hook that a repair is about to remove.
    pub(super) fn count_damaged(&mut self, seq: Seq, lsn: Lsn) {
        let Some(slot) = self.slot_of_seq(seq) else {
            return;
        };
        for row in self.rows(slot) {
            let row = self.row(row);
            if row.state != RowState::Finished {
                self.count_row(slot, row.sink, DAMAGED, lsn);
            }
        }
    }

    #[inline]
    fn count_row(&mut self, slot: HookSlot, sink: SinkNo, counter: u8, lsn: Lsn) {
        if !self.is_counted(lsn)
            && let Some([at, _]) = self.series_of_sink(sink)
        {
            // A fence keeps the end of a delivery, unless it takes back the hook.
            let hook = self.hooks.at(slot);
            let group = hook
                .in_flight
                .then(|| self.lsn_in_flight(hook.seq()))
                .flatten();
            self.derive(
                at,
                key(hour_of(hook.id), counter),
                group.unwrap_or_default(),
            );
        }
    }

    fn is_counted(&self, lsn: Lsn) -> bool {
        lsn <= self.tally.loaded_lsn && lsn <= self.durable
    }

    /// Adds 1, and takes it back if `group` fails.
    #[inline]
    fn derive(&mut self, at: u32, key: u32, group: Lsn) {
        self.tally.update(at, key, |count| count.wrapping_add(1));
        if group > self.durable {
            self.tally.undo.push((group, at, key));
        }
    }

    #[inline]
    fn note(&mut self, owner: Owner<'_>, key: u32, change: impl FnOnce(u64) -> u64) {
        let at = match owner {
            Owner::Shard => Some(self.tally.named([b""; 3].map(|name| &name[..]))),
            Owner::Source(tenant, source) => Some(self.tally.named([tenant, source, b""])),
            Owner::SourceOf(sink) => self.series_of_sink(sink).map(|[_, source]| source),
            Owner::Sink(sink) => self.series_of_sink(sink).map(|[own, _]| own),
        };
        let (Some(at), tally) = (at, &mut self.tally) else {
            return;
        };
        tally.update(at, key, change);
        if tally.last_unsaved != (at, key) && tally.unsaved.len() < UNSAVED_MAX {
            tally.last_unsaved = (at, key);
            tally.unsaved.insert((at, key));
        }
    }

    /// `None` if a repair has discarded the sink's name.
    #[inline]
    fn series_of_sink(&mut self, sink: SinkNo) -> Option<[u32; 2]> {
        let known = self
            .tally
            .by_sink
            .get(usize::from(sink.0))
            .copied()
            .flatten();
        known.or_else(|| self.find_series_of_sink(sink))
    }

    #[cold]
    fn find_series_of_sink(&mut self, sink: SinkNo) -> Option<[u32; 2]> {
        let (name, tally, at) = (self.names.get(sink)?, &mut self.tally, usize::from(sink.0));
        let found =
            [&name.name[..], b""].map(|sink| tally.named([&name.tenant, &name.source, sink]));
        if tally.by_sink.len() <= at {
            tally.by_sink.resize(at + 1, None);
        }
        tally.by_sink[at] = Some(found);
        Some(found)
    }
}
