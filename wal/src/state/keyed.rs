//! Tables of keyed rows, and the quarantined hooks that one of them indexes.
//!
//! A row takes effect when its group is durable. Readers and checkpoints therefore see only durable
//! rows, and a fence has nothing to roll back.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use super::{Holds, State};
use crate::format::row::{KeyedRow, TableId};
use crate::ids::{HookId, Lsn, Seq};
use crate::record::Record;

/// Estimated memory per row in addition to its key and value.
const ROW_OVERHEAD_BYTES: usize = 64;

/// A change that takes effect when its group is durable, and is dropped if the group fails.
#[derive(Debug)]
pub(crate) enum Deferred {
    Row(KeyedRow),
    /// An audit, lifecycle or counters record.
    Record(Record),
    /// Gives a quarantined hook an empty row, so that it stays listed if a repair loses its row.
    Quarantined(HookId),
}

/// The durable rows of one table, ordered by key.
#[derive(Debug, Default)]
pub struct Table {
    rows: BTreeMap<Box<[u8]>, Box<[u8]>>,
    bytes: usize,
    version: u64,
}

static EMPTY: Table = Table {
    rows: BTreeMap::new(),
    bytes: 0,
    version: 0,
};

impl Table {
    /// The value of a key.
    pub fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.rows.get(key).map(|value| &**value)
    }

    /// The number of rows.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Whether the table has no rows.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The estimated memory use.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Increases with every change. It is not preserved across a restart.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// All keys and values, ascending.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.after(None)
    }

    /// The rows above `key`, or all rows, ascending.
    pub fn after<'a>(
        &'a self,
        key: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let bounds = (key.map_or(Unbounded, Excluded), Unbounded);
        self.rows
            .range::<[u8], _>(bounds)
            .map(|(key, value)| (&**key, &**value))
    }

    /// The rows below `key`, or all rows, descending.
    pub fn before<'a>(
        &'a self,
        key: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let bounds = (Unbounded, key.map_or(Unbounded, Excluded));
        self.rows
            .range::<[u8], _>(bounds)
            .rev()
            .map(|(key, value)| (&**key, &**value))
    }

    fn set(&mut self, key: Box<[u8]>, value: Option<Box<[u8]>>) {
        let fixed_bytes = ROW_OVERHEAD_BYTES + key.len();
        let old = match value {
            Some(value) => {
                self.bytes += fixed_bytes + value.len();
                self.rows.insert(key, value)
            }
            None => self.rows.remove(&key),
        };
        self.bytes -= old.map_or(0, |old| fixed_bytes + old.len());
        self.version += 1;
    }
}

impl State {
    /// A table of keyed rows. One that was never written is empty.
    pub fn table(&self, table: TableId) -> &Table {
        self.tables.get(&table).unwrap_or(&EMPTY)
    }

    /// The seq of the quarantined hook with this id.
    pub fn quarantined(&self, id: HookId) -> Option<Seq> {
        Some(self.hooks.at(self.find_id(id, true)?).seq())
    }

    /// The total size of the records of quarantined hooks.
    pub fn quarantined_bytes(&self) -> u64 {
        self.quarantined_bytes
    }

    pub(crate) fn table_bytes(&self) -> usize {
        self.tables.values().map(Table::bytes).sum()
    }

    /// The row that follows `last` in the order of table and key.
    pub(crate) fn next_row(&self, last: Option<&KeyedRow>) -> Option<KeyedRow> {
        let first = last.map_or(TableId(0), |last| last.table);
        self.tables.range(first..).find_map(|(&table, rows)| {
            let after = last.filter(|last| last.table == table);
            let (key, value) = rows.after(after.map(|last| &*last.key)).next()?;
            Some(KeyedRow {
                table,
                key: key.into(),
                value: Some(value.into()),
            })
        })
    }

    /// Applies a change now if group `lsn` is durable, and otherwise when it becomes durable.
    pub(crate) fn defer(&mut self, change: Deferred, lsn: Lsn) {
        self.applied = self.applied.max(lsn);
        if lsn > self.durable {
            self.in_flight.group(lsn).deferred.push(change);
            return;
        }
        match change {
            Deferred::Row(row) => self.apply_row(row),
            Deferred::Record(record) => self.meta.apply(&record),
            Deferred::Quarantined(id) => {
                let table = self.tables.entry(TableId::QUARANTINE).or_default();
                if table.get(&id.0).is_none() {
                    table.set(id.0.into(), Some(Box::default()));
                }
            }
        }
    }

    /// Removes the quarantined hook with this id, if there is one, as part of group `lsn`.
    pub(super) fn end_quarantine(&mut self, id: HookId, lsn: Lsn) {
        let table = TableId::QUARANTINE;
        if self.table(table).get(&id.0).is_some() {
            let (key, value) = (id.0.into(), None);
            self.defer(Deferred::Row(KeyedRow { table, key, value }), lsn);
        }
    }

    fn apply_row(&mut self, row: KeyedRow) {
        if row.table == TableId::QUARANTINE
            && row.value.is_none()
            && let Ok(id) = <[u8; 16]>::try_from(&*row.key)
            && let Some(slot) = self.find_id(HookId(id), true)
        {
            self.release(slot, Holds::QUARANTINE);
        }
        self.tables
            .entry(row.table)
            .or_default()
            .set(row.key, row.value);
    }
}
