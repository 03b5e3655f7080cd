//! Counts what is unfinished among the hooks that one shard received before a given time.
//!
//! `ankusa report` shows these counts. A hook is *unfinished* while it is quarantined, or has a delivery that waits or
//! is a dead letter. A *stray* request is one that has nothing that its source expects, and is probably not from the
//! provider. Runs on the shard's core.

use std::ops::Range;

use ankusa_cores::ingest::Entry;
use ankusa_cores::shard::Shard;
use ankusa_delivery::dispatch::{BreakerState, LaneState};
use ankusa_wal::state::RowState;
use ankusa_wal::{Disk, HookId, Host, TableId};
use serde::{Deserialize, Serialize};

use super::dead_letters::received_ms;
use crate::replay::Wanted;

/// Hooks that are examined without a yield.
const SLICE: usize = 512;
/// The limit on the slices of a scan without `before_ms`, which the console repeats often.
const QUICK_SLICES_MAX: usize = 128;
const TIMEOUT_US: u64 = 4_000_000;
/// How long a delivery may take before it is late.
pub const RUNNING_MS: u64 = 30_000;

/// The hooks of the period and the older ones that have not arrived. With `before`, later hooks are left out.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default)]
pub struct Unfinished {
    /// Deliveries without a failed attempt. Without `before`, only those of the last 30 seconds to a working sink.
    pub running: u64,
    /// The other deliveries that wait.
    pub delayed: u64,
    /// Deliveries that have become dead letters.
    pub dead: u64,
    /// Without stray requests.
    pub in_quarantine: u64,
}

impl Unfinished {
    /// Adds `other` to `own`. `None` means unknown, and the sum is unknown if either is.
    pub fn add(own: &mut Option<Unfinished>, other: Option<Unfinished>) {
        *own = own.zip(other).map(|(a, b)| Unfinished {
            running: a.running.saturating_add(b.running),
            delayed: a.delayed.saturating_add(b.delayed),
            dead: a.dead.saturating_add(b.dead),
            in_quarantine: a.in_quarantine.saturating_add(b.in_quarantine),
        });
    }
}

/// The parameters of one count of a shard's unfinished hooks.
pub struct Scan<'a, D: Disk> {
    /// The clock and the scheduler of the shard's core.
    pub host: &'a dyn Host,
    /// The shard whose hooks are counted.
    pub shard: &'a Shard<D>,
    /// The tenant, source and sink to which the count is limited.
    pub wanted: &'a Wanted,
    /// The end of the report's period.
    pub end_ms: u64,
    /// Leaves out the hooks that were received from this time until now. Without it, the scan gives up sooner.
    pub before_ms: Option<u64>,
}

impl<D: Disk> Scan<'_, D> {
    /// Counts the shard's unfinished hooks. Returns `None` if the scan reaches its limit on time or slices.
    pub async fn run(&self) -> Option<Unfinished> {
        let end_us = self.host.mono_us() + TIMEOUT_US;
        let mut counts = Unfinished::default();
        // IMPORTANT: the quarantine comes first, so that a hook that is released meanwhile is counted.
        let mut after = None;
        while let Some(last) = self.count_quarantined(after, &mut counts) {
            after = Some(last);
            self.host.yield_now().await;
        }
        let mut from = 0;
        for _ in 0..self.before_ms.map_or(QUICK_SLICES_MAX, |_| usize::MAX) {
            match self.count_deliveries(from, &mut counts) {
                None => return Some(counts),
                Some(_) if self.host.mono_us() >= end_us => break,
                Some(next) => from = next,
            }
            self.host.yield_now().await;
        }
        None
    }

    /// Returns the two ranges of receipt times whose hooks are not counted: from `before_ms` until now, and from
    /// `end_ms` on. A hook whose time lies between now and `end_ms` is counted, because it was received before the
    /// clock was set back.
    fn later(&self) -> [Range<u64>; 2] {
        let since_cutoff = self.before_ms.unwrap_or(u64::MAX)..self.host.wall_ms() + 1;
        [since_cutoff, self.end_ms..u64::MAX]
    }

    /// Counts one slice of the quarantine. Returns the last ID that it has read, or `None` at the end.
    fn count_quarantined(&self, after: Option<HookId>, counts: &mut Unfinished) -> Option<HookId> {
        let state = self.shard.store.state();
        let later = self.later();
        let is = |wanted: &Option<String>, name| {
            wanted.as_ref().is_none_or(|own| own.as_bytes() == name)
        };
        let rows = state
            .table(TableId::QUARANTINE)
            .after(after.as_ref().map(|id| &id.0[..]));
        let mut last = None;
        for entry in rows.take(SLICE).map(|(key, value)| Entry::read(key, value)) {
            last = Some(entry.id);
            counts.in_quarantine += u64::from(
                !entry.is_stray
                    && !later.iter().any(|own| own.contains(&entry.received_at_ms))
                    && is(&self.wanted.tenant, entry.tenant)
                    && is(&self.wanted.source, entry.source),
            );
        }
        last
    }

    /// Counts the deliveries of one slice of hooks. Returns the slot at which to continue, or `None` at the end.
    fn count_deliveries(&self, mut from: u32, counts: &mut Unfinished) -> Option<u32> {
        let state = self.shard.store.state();
        let dispatch = &self.shard.dispatch;
        let later = self.later();
        let recent_ms = self.host.wall_ms().saturating_sub(RUNNING_MS);
        for _ in 0..SLICE {
            let slot = match state.next_hook(from) {
                Ok(slot) => slot?,
                Err(next) => return Some(next),
            };
            from = slot.0 + 1;
            let at_ms = state.hook(slot).map_or(0, |hook| received_ms(&hook.id.0));
            if later.iter().any(|own| own.contains(&at_ms)) {
                continue;
            }
            for row in state.rows(slot).map(|id| state.row(id)) {
                let name = state.names().get(row.sink);
                if !name.map_or(self.wanted.is_all(), |name| self.wanted.is(name)) {
                    continue;
                }
                let is_on_time = || {
                    at_ms >= recent_ms
                        && dispatch.breaker(row.sink) == BreakerState::Closed
                        && !matches!(dispatch.sink_state(row.sink), LaneState::Live(own) if own.paused)
                };
                match row.state {
                    RowState::Finished => {}
                    RowState::Failed { .. } | RowState::Mismatch { .. } => counts.dead += 1,
                    _ if row.attempts == 0 && (self.before_ms.is_some() || is_on_time()) => {
                        counts.running += 1
                    }
                    _ => counts.delayed += 1,
                }
            }
        }
        Some(from)
    }
}
