//! Records which writer created the hook that this shard stored under each seq.
//!
//! A shard forgets the id of a finished hook. This table lets a replay prove that a record in the
//! intake log is that hook, and not one that another copy of the store gave the same seq.
//!
//! The table is derived from hook records as they are applied, so only checkpoints store it. Its
//! answer is meaningful only for a seq that is live or finished. Pure.

use std::collections::BTreeMap;

use crate::ids::{HookId, Seq, WriterId};
use crate::record::Resequenced;

/// Row limit. A shard adds about one row per restart. The lowest seqs are forgotten first, which
/// can cause a duplicate delivery but no loss.
const ROWS_MAX: usize = 1 << 14;

/// Marks a [`Resequenced`] record of a checkpoint as a row of this table. Reusing that record kind
/// keeps the checkpoint readable by release 0.1.0.
const ROW_TAG: &[u8; 12] = b"writer-range";

/// Each row applies from its seq up to the next row. `None` is an unknown writer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Writers(BTreeMap<Seq, Option<WriterId>>);

impl Writers {
    pub(super) fn of(&self, seq: Seq) -> Option<WriterId> {
        *self.0.range(..=seq).next_back()?.1
    }

    /// Sets the writer of `seq`. Other seqs below `unused_from` keep theirs.
    pub(super) fn assign(&mut self, seq: Seq, writer: Option<WriterId>, unused_from: Seq) {
        if self.of(seq) == writer {
            return;
        }
        let following = match seq.next() < unused_from {
            true => self.of(seq.next()),
            false => writer,
        };
        self.start_range(seq, writer);
        self.start_range(seq.next(), following);
        self.enforce_limit();
    }

    /// The rows as checkpoint records.
    pub(super) fn rows(&self) -> impl Iterator<Item = Resequenced> + '_ {
        self.0.iter().map(|(&first, &writer)| {
            let mut id = [0; 16];
            id[..12].copy_from_slice(ROW_TAG);
            id[12..].copy_from_slice(&WriterId::encode(writer));
            Resequenced {
                old: first,
                id: HookId(id),
                new: Seq(0),
            }
        })
    }

    /// Loads a record written by [`Writers::rows`]. Returns false for any other record.
    pub(super) fn load(&mut self, record: &Resequenced) -> bool {
        let [tag @ .., a, b, c, d] = record.id.0;
        let is_row = record.new == Seq(0) && tag == *ROW_TAG;
        if is_row {
            self.0.insert(record.old, WriterId::decode([a, b, c, d]));
            self.enforce_limit();
        }
        is_row
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.0.len() * 32
    }

    /// Adds a row, unless it would repeat the row before it.
    fn start_range(&mut self, first: Seq, writer: Option<WriterId>) {
        self.0.remove(&first);
        if self.of(first) != writer {
            self.0.insert(first, writer);
        }
    }

    fn enforce_limit(&mut self) {
        while self.0.len() > ROWS_MAX {
            self.0.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::SimWorld;

    fn writer(number: u64) -> Option<WriterId> {
        WriterId::decode((number as u32).to_le_bytes())
    }

    #[test]
    fn every_assigned_seq_keeps_its_writer_in_any_order_and_through_a_checkpoint() {
        for seed in 0..100 {
            let world = SimWorld::new(seed);
            let (mut table, mut model) = (Writers::default(), BTreeMap::new());
            let mut unused_from = Seq(1);
            for step in 1..80 {
                let (seq, by) = (Seq(1 + world.random() % step), writer(world.random() % 3));
                table.assign(seq, by, unused_from);
                unused_from = unused_from.max(seq.next());
                model.insert(seq, by);
                assert!(model.iter().all(|(s, w)| table.of(*s) == *w), "seed {seed}");
            }
            let mut loaded = Writers::default();
            assert!(table.rows().all(|row| loaded.load(&row)));
            assert_eq!(loaded, table, "seed {seed}");
        }
    }

    #[test]
    fn consecutive_seqs_of_one_writer_share_a_row() {
        let mut table = Writers::default();
        for seq in 1..1000 {
            table.assign(Seq(seq), writer(1), Seq(5000));
        }
        assert_eq!(table.rows().count(), 2);
    }

    #[test]
    fn seqs_dropped_at_the_limit_have_an_unknown_writer() {
        let mut table = Writers::default();
        for seq in 1..=ROWS_MAX as u64 + 1 {
            table.assign(Seq(seq), writer(seq), Seq(seq));
        }
        assert_eq!((table.of(Seq(1)), table.of(Seq(2))), (None, writer(2)));
    }
}
