//! The order in which a replay visits dead letters: newest first, and then the deferred ones, oldest first.

use std::collections::BTreeSet;

use ankusa_wal::state::{DeadCursor, RowId};
use ankusa_wal::{Seq, SinkNo, State};

/// A position that is valid only in this process.
pub(super) struct Walk {
    /// `None` after the oldest dead letter.
    cursor: Option<DeadCursor>,
    /// At most one entry for each dead letter.
    deferred: BTreeSet<(Seq, SinkNo)>,
    again: Option<(Seq, SinkNo)>,
}

impl Default for Walk {
    fn default() -> Walk {
        Walk {
            cursor: Some(DeadCursor::NEWEST),
            deferred: BTreeSet::new(),
            again: None,
        }
    }
}

impl Walk {
    pub(super) fn is_ended(&self) -> bool {
        self.cursor.is_none() && self.deferred.is_empty() && self.again.is_none()
    }

    /// Advances by one place. Its row may be gone, or no longer dead.
    pub(super) fn advance(&mut self, state: &State) -> Option<RowId> {
        if let (Some(cursor), None) = (self.cursor, self.again) {
            let (rows, next) = state.dead_letters(cursor, 1);
            self.cursor = rows.first().map(|_| next);
            return rows.first().copied();
        }
        let (seq, sink) = self.again.take().or_else(|| self.deferred.pop_first())?;
        state.row_of(seq, sink)
    }

    /// Defers the current row, for an `ordered` sink. Returns false if its turn has come.
    pub(super) fn defer(&mut self, seq: Seq, sink: SinkNo) -> bool {
        self.deferred.extend(self.cursor.map(|_| (seq, sink)));
        self.cursor.is_some()
    }

    /// Makes the current row the next one.
    pub(super) fn repeat(&mut self, seq: Seq, sink: SinkNo) {
        self.again = Some((seq, sink));
    }
}
