//! Counts the hooks that have an unfinished delivery, by their first sink. All sinks of a hook
//! belong to one source, so these counts add up to the backlog of a source or tenant.

use std::collections::BTreeMap;

use super::{HookSlot, RowId, State};
use crate::ids::SinkNo;

/// Hooks with an unfinished delivery, including dead letters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// The number of hooks.
    pub hooks: u64,
    /// The total size of their records.
    pub bytes: u64,
}

/// The hooks that count for one sink.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SinkBacklog {
    /// Those that are owed to a sink.
    pub owed: Backlog,
    /// Those that are kept as a mismatch.
    pub mismatches: Backlog,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    all: Backlog,
    mismatches: Backlog,
    /// The sink is in `changed`.
    is_changed: bool,
}

/// A hook with rows in the state `Mismatch`, as it was counted.
struct Mismatch {
    rows: u16,
    sink: SinkNo,
    bytes: u32,
}

#[derive(Default)]
pub(super) struct Backlogs {
    /// By sink number.
    by_sink: Vec<Counts>,
    changed: Vec<SinkNo>,
    /// By slot. They are counted apart, so that an ordinary hook pays nothing for them.
    mismatches: BTreeMap<u32, Mismatch>,
    mismatch_bytes: u64,
}

impl Backlog {
    fn add(&mut self, sign: i64, bytes: u32) {
        self.hooks = self.hooks.wrapping_add_signed(sign);
        self.bytes = self.bytes.wrapping_add_signed(sign * i64::from(bytes));
    }
}

impl Backlogs {
    /// The counts of a sink, which the caller changes.
    #[inline]
    fn change(&mut self, sink: SinkNo) -> &mut Counts {
        let at = usize::from(sink.0);
        if self.by_sink.len() <= at {
            self.by_sink.resize(at + 1, Counts::default());
        }
        let counts = &mut self.by_sink[at];
        if !std::mem::replace(&mut counts.is_changed, true) {
            self.changed.push(sink);
        }
        counts
    }
}

impl State {
    /// Returns a sink whose backlog has changed since it was last returned. A hook counts only for
    /// its first sink.
    pub fn take_changed_backlog(&mut self) -> Option<(SinkNo, SinkBacklog)> {
        let sink = self.backlogs.changed.pop()?;
        let counts = &mut self.backlogs.by_sink[usize::from(sink.0)];
        counts.is_changed = false;
        let Counts {
            all, mismatches, ..
        } = *counts;
        // A relocation can change the size of a record.
        let owed = Backlog {
            hooks: all.hooks - mismatches.hooks,
            bytes: all.bytes.saturating_sub(mismatches.bytes),
        };
        Some((sink, SinkBacklog { owed, mismatches }))
    }

    /// The hooks that are kept as a mismatch.
    pub fn mismatches(&self) -> Backlog {
        Backlog {
            hooks: self.backlogs.mismatches.len() as u64,
            bytes: self.backlogs.mismatch_bytes,
        }
    }

    /// The first hook at or after slot number `from` that is kept as a mismatch.
    pub fn next_mismatch(&self, from: u32) -> Option<HookSlot> {
        let mut slots = self.backlogs.mismatches.range(from..);
        slots.next().map(|(slot, _)| HookSlot(*slot))
    }

    /// Adds (`sign` 1) or removes (-1) a row in the state `Mismatch`. Its hook counts while it has one.
    #[cold]
    pub(super) fn count_mismatch(&mut self, slot: HookSlot, sign: i64) {
        let new = || {
            let hook = self.hooks.at(slot);
            Mismatch {
                rows: 0,
                sink: self.rows.get(RowId(hook.first_row)).sink,
                bytes: hook.location().len,
            }
        };
        let all = &mut self.backlogs;
        let hook = all.mismatches.entry(slot.0).or_insert_with(new);
        let (was_counted, sink, bytes) = (hook.rows > 0, hook.sink, hook.bytes);
        hook.rows = hook.rows.strict_add_signed(sign as i16);
        if hook.rows == 0 {
            all.mismatches.remove(&slot.0);
        } else if was_counted {
            return;
        }
        all.change(sink).mismatches.add(sign, bytes);
        all.mismatch_bytes = all
            .mismatch_bytes
            .strict_add_signed(sign * i64::from(bytes));
    }

    /// Adds (`sign` 1) or removes (-1) a hook, if it has an unfinished delivery.
    pub(super) fn count_backlog(&mut self, slot: HookSlot, sign: i64) {
        let hook = self.hooks.at(slot);
        if hook.rows_open == 0 {
            return;
        }
        let sink = self.rows.get(RowId(hook.first_row)).sink;
        self.backlogs
            .change(sink)
            .all
            .add(sign, hook.location().len);
    }

    /// Compares the counts with a scan of the table.
    #[cfg(test)]
    pub(super) fn assert_backlogs(&self) {
        let mut expected = vec![Backlog::default(); self.backlogs.by_sink.len()];
        let hooks = self.hooks().map(|slot| self.hooks.at(slot));
        for hook in hooks.filter(|hook| hook.rows_open > 0) {
            let backlog = &mut expected[usize::from(self.row(RowId(hook.first_row)).sink.0)];
            backlog.hooks += 1;
            backlog.bytes += u64::from(hook.location().len);
        }
        let mut rows = vec![0; self.by_sink.len()];
        for row in self.hooks().flat_map(|slot| self.rows(slot)) {
            rows[usize::from(self.row(row).sink.0)] += 1;
        }
        assert!(self.by_sink.iter().map(|sink| sink.rows).eq(rows));
        assert!(
            self.backlogs
                .by_sink
                .iter()
                .map(|sink| sink.all)
                .eq(expected)
        );
        let is_mismatch = |row| matches!(self.row(row).state, super::RowState::Mismatch { .. });
        let mismatches = self
            .hooks()
            .filter(|slot| self.rows(*slot).any(is_mismatch));
        assert!(
            mismatches
                .map(|slot| slot.0)
                .eq(self.backlogs.mismatches.keys().copied())
        );
    }
}
