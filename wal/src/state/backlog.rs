//! Counts the hooks that have an unfinished delivery, by their first sink. All sinks of a hook
//! belong to one source, so these counts add up to the backlog of a source or tenant.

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

#[derive(Default)]
pub(super) struct Backlogs {
    /// By sink number: the backlog, and whether the sink is in `changed`.
    by_sink: Vec<(Backlog, bool)>,
    changed: Vec<SinkNo>,
}

impl State {
    /// Returns a sink whose backlog has changed since it was last returned. A hook counts only for
    /// its first sink.
    pub fn take_changed_backlog(&mut self) -> Option<(SinkNo, Backlog)> {
        let sink = self.backlogs.changed.pop()?;
        let (backlog, is_changed) = &mut self.backlogs.by_sink[usize::from(sink.0)];
        *is_changed = false;
        Some((sink, *backlog))
    }

    /// Adds (`sign` 1) or removes (-1) a hook, if it has an unfinished delivery.
    pub(super) fn count_backlog(&mut self, slot: HookSlot, sign: i64) {
        let hook = self.hooks.at(slot);
        if hook.rows_open == 0 {
            return;
        }
        let sink = self.rows.get(RowId(hook.first_row)).sink;
        let (all, at) = (&mut self.backlogs, usize::from(sink.0));
        if all.by_sink.len() <= at {
            all.by_sink.resize(at + 1, Default::default());
        }
        let (backlog, is_changed) = &mut all.by_sink[at];
        let bytes = sign * i64::from(hook.location().len);
        backlog.hooks = backlog.hooks.wrapping_add_signed(sign);
        backlog.bytes = backlog.bytes.wrapping_add_signed(bytes);
        if !std::mem::replace(is_changed, true) {
            all.changed.push(sink);
        }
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
        assert!(self.backlogs.by_sink.iter().map(|sink| sink.0).eq(expected));
    }
}
