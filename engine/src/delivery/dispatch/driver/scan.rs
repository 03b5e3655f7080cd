//! The scan of what the store holds when dispatch starts, a slice at a time beside everything else.
//!
//! A boot under the dual commit writes hooks while it goes on: those are named, and left out.

use super::*;

impl<B: Backlog + 'static> Inner<B> {
    /// The hook is taken up because it was named, not because the scan finds it.
    pub(super) fn name(&self, seq: Seq) {
        if let Some((end, named)) = self.named.borrow_mut().as_mut()
            && seq < *end
        {
            named.insert(seq);
        }
    }

    /// A slice of it. Where to go on, or `None` at its end.
    pub(super) fn scan(&self, from: u32, end: Seq) -> Option<u32> {
        let mut found = Vec::new();
        let next = self.backlog.scan(from, end, &mut |row, sink, due_ms| {
            found.push((row, sink, due_ms));
        });
        let now = self.clocks();
        for (row, sink, due_ms) in found {
            if !self.is_named(row) {
                self.add(row, sink, due_ms, now);
            }
        }
        if next.is_none() {
            *self.named.borrow_mut() = None;
        }
        next
    }

    /// Whether the row's hook was named since the scan began: it is taken up for that.
    fn is_named(&self, row: RowId) -> bool {
        let named = self.named.borrow();
        named.as_ref().is_some_and(|(_, named)| {
            let seq = self.backlog.seq_of(row);
            seq.is_some_and(|seq| named.contains(seq))
        })
    }
}
