//! Atomic, durable writes of keyed rows, together with other records and hooks.

use std::cell::Cell;
use std::rc::Rc;

use ankusa_wal::format::record::{hook_len, record_len};
use ankusa_wal::format::{envelope, mismatch};
use ankusa_wal::host::LocalFuture;
use ankusa_wal::{
    CopyKind, Delivery, DeliveryState, Disk, GroupBuilder, HookExtra, KeyedRow, Outcome, Record,
    Seq, SinkNo, Store, TableId,
};

use super::group::driver::Commit;

/// The tables. Their numbers are stored and must never be reused.
pub mod table {
    use ankusa_wal::TableId;

    /// The index of quarantined hooks.
    pub const QUARANTINE: TableId = TableId::QUARANTINE;
    /// The kind and filters of replay jobs.
    pub const REPLAYS: TableId = TableId(1);
    /// The positions of replay jobs.
    pub const REPLAY_CURSORS: TableId = TableId(2);
    /// Sources that are managed over the admin API.
    pub const SOURCES: TableId = TableId(3);
    /// Rate limit overrides.
    pub const LIMITS: TableId = TableId(4);
    /// The delivery state of lifecycle events.
    pub const LIFECYCLE: TableId = TableId(5);
    /// The time of the last hook of each source with `expect_every_ms`.
    pub const LAST_HOOKS: TableId = TableId(6);
    /// The hooks that the node has dropped or lost in the last day.
    pub const DROPS: TableId = TableId(7);
    /// The copy of the node's gaps for the backups.
    pub const GAPS: TableId = TableId(19);
    /// The erasures whose bytes may still be stored.
    pub const ERASURES: TableId = TableId(18);
    /// Sink pauses, and this node's place in the settings log.
    pub const SETTINGS: TableId = TableId(16);
    /// The position of each source with `backfill`.
    pub const BACKFILL: TableId = TableId(17);
}

const KEY_BYTES_MAX: usize = 1 << 10;
const VALUE_BYTES_MAX: usize = 256 << 10;
/// A table that uses this much memory in a shard no longer grows.
const TABLE_BYTES_MAX: usize = 256 << 20;

/// Why a batch was not committed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RowError {
    /// A key, a value or the whole batch exceeds its size limit.
    #[error("the change is too large for the store")]
    TooLarge,
    /// A table has reached its size limit.
    #[error("the table has reached its size limit")]
    TableFull,
    /// The write failed, or the store is closed. If the node crashes before it has started a new
    /// segment, the whole batch can still appear after the restart.
    #[error("the store does not accept writes")]
    Unavailable,
    /// `store.json` could not be rewritten.
    #[error("cannot upgrade the store format: {0}")]
    Upgrade(String),
}

/// Records store format 2 on disk, unless it is already recorded.
pub type Upgrade = Box<dyn Fn() -> LocalFuture<Result<(), RowError>>>;

enum Change {
    Row(KeyedRow),
    Record(Record),
    Hook(Vec<u8>, Vec<SinkNo>),
    /// An envelope, its deliveries, and whether it must be archived.
    Copy(Vec<u8>, Vec<Delivery>, bool),
    /// An envelope, and whether it comes from another node.
    Quarantined(Vec<u8>, bool),
}

/// Changes that are committed in one group.
#[derive(Default)]
pub struct Batch {
    changes: Vec<Change>,
    bytes: usize,
    has_hooks: bool,
}

impl Batch {
    /// Sets the value of a key.
    pub fn put(&mut self, table: TableId, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.row(table, key.as_ref(), Some(value.as_ref()));
    }

    /// Deletes a key, if it exists.
    pub fn delete(&mut self, table: TableId, key: impl AsRef<[u8]>) {
        self.row(table, key.as_ref(), None);
    }

    /// Adds a record; see [`GroupBuilder::record_with_rows`].
    pub fn record(&mut self, record: Record) {
        self.bytes += record_len(&record);
        self.changes.push(Change::Record(record));
    }

    /// Stores a valid envelope under a new seq and delivers it to `sinks`. It is neither published
    /// to the intake log nor archived.
    pub fn hook(&mut self, envelope: Vec<u8>, sinks: Vec<SinkNo>) {
        self.bytes += hook_len(&extra(&sinks), envelope.len());
        self.has_hooks = true;
        self.changes.push(Change::Hook(envelope, sinks));
    }

    /// Like [`Batch::hook`], for a hook whose deliveries already have a state. Their seqs are replaced.
    pub fn copy(&mut self, envelope: Vec<u8>, deliveries: Vec<Delivery>, archive: bool) {
        let sinks: Vec<_> = deliveries.iter().map(|delivery| delivery.sink).collect();
        let records = deliveries.iter().map(|d| record_len(&Record::Delivery(*d)));
        self.bytes += hook_len(&extra(&sinks), envelope.len()) + records.sum::<usize>();
        self.has_hooks = true;
        self.changes
            .push(Change::Copy(envelope, deliveries, archive));
    }

    /// Stores a valid envelope as a quarantined hook, with `entry` as its row in the index.
    pub fn quarantine(&mut self, envelope: Vec<u8>, entry: &[u8]) {
        self.add_quarantined(envelope, entry, false);
    }

    /// Like [`Batch::quarantine`], for a hook of another node.
    pub fn quarantine_copy(&mut self, envelope: Vec<u8>, entry: &[u8]) {
        self.add_quarantined(envelope, entry, true);
    }

    fn add_quarantined(&mut self, envelope: Vec<u8>, entry: &[u8], is_copy: bool) {
        let (id, ..) = envelope::peek(&envelope);
        self.bytes += hook_len(&extra(&[]), envelope.len());
        self.has_hooks = true;
        self.changes.push(Change::Quarantined(envelope, is_copy));
        self.put(table::QUARANTINE, id.0, entry);
    }

    /// The encoded size.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn row(&mut self, table: TableId, key: &[u8], value: Option<&[u8]>) {
        let (key, value) = (key.into(), value.map(Box::from));
        let row = KeyedRow { table, key, value };
        self.bytes += row.record_bytes();
        self.changes.push(Change::Row(row));
    }

    fn rows(&self) -> impl Iterator<Item = &KeyedRow> {
        self.changes.iter().filter_map(|change| match change {
            Change::Row(row) => Some(row),
            _ => None,
        })
    }

    fn check_limits<D: Disk>(&self, store: &Store<D>) -> Result<(), RowError> {
        if self.bytes > store.record_bytes_max() {
            return Err(RowError::TooLarge);
        }
        let state = store.state();
        for row in self.rows() {
            let Some(value) = &row.value else { continue };
            if row.key.len() > KEY_BYTES_MAX || value.len() > VALUE_BYTES_MAX {
                return Err(RowError::TooLarge);
            }
            let table = state.table(row.table);
            if table.bytes() >= TABLE_BYTES_MAX
                && table
                    .get(&row.key)
                    .is_none_or(|old| old.len() < value.len())
            {
                return Err(RowError::TableFull);
            }
        }
        Ok(())
    }

    /// Adds the changes to a group and returns the seqs of the hooks.
    fn encode<D: Disk>(
        self,
        store: &Store<D>,
        group: &mut GroupBuilder<D>,
        on_delivery: impl Fn(Seq, SinkNo),
    ) -> Vec<Seq> {
        let mut seqs = Vec::new();
        let mut assign = |bytes: &mut [u8]| {
            let seq = store.next_seq();
            envelope::assign(bytes, seq, store.writer_id());
            seqs.push(seq);
            seq
        };
        for change in self.changes {
            match change {
                Change::Row(row) => group.row(row),
                Change::Record(record) => group.record_with_rows(record),
                Change::Hook(mut bytes, sinks) => {
                    ankusa_wal::replay_mark::mark_replayed(&mut bytes);
                    let seq = assign(&mut bytes);
                    group.add_copy(seq, &bytes, &extra(&sinks), CopyKind::Replayed);
                    sinks.iter().for_each(|sink| on_delivery(seq, *sink));
                }
                Change::Copy(mut bytes, deliveries, archive) => {
                    let seq = assign(&mut bytes);
                    let sinks: Vec<_> = deliveries.iter().map(|delivery| delivery.sink).collect();
                    let extra = HookExtra {
                        archive,
                        ..extra(&sinks)
                    };
                    match ankusa_wal::planted!(CountCopyAsAccepted) {
                        true => group.hook_again(seq, &bytes, &extra),
                        false => group.add_copy(seq, &bytes, &extra, CopyKind::TakenOver),
                    }
                    // The store makes a mismatch a dead letter again, even if an operator has replayed it.
                    let is_mismatch = mismatch::is_marked(&bytes);
                    for delivery in deliveries {
                        if is_mismatch
                            || delivery.attempts > 0
                            || delivery.state != DeliveryState::Due
                        {
                            group.record(Record::Delivery(Delivery { seq, ..delivery }));
                        }
                    }
                }
                Change::Quarantined(mut bytes, is_copy) => {
                    let seq = assign(&mut bytes);
                    match is_copy {
                        true => {
                            group.add_copy(seq, &bytes, &extra(&[]), CopyKind::QuarantineTakenOver)
                        }
                        false => group.quarantined_hook(seq, &bytes),
                    }
                }
            }
        }
        seqs
    }
}

fn extra(sinks: &[SinkNo]) -> HookExtra<'_> {
    HookExtra {
        sinks,
        ..HookExtra::default()
    }
}

impl<D: Disk> Commit<D> {
    /// Commits a batch in one group and returns the seqs of its hooks. A batch with hooks waits
    /// while the store is full. There is no timeout.
    ///
    /// # Cancel safety
    /// If the future is dropped, the batch may still be committed.
    pub async fn write_rows(&self, batch: Batch) -> Result<Vec<Seq>, RowError> {
        self.write_rows_with(batch, |_, _| {}).await
    }

    /// Like [`Commit::write_rows`], and reports each new delivery before it can start.
    pub async fn write_rows_with(
        &self,
        batch: Batch,
        on_delivery: impl Fn(Seq, SinkNo) + 'static,
    ) -> Result<Vec<Seq>, RowError> {
        batch.check_limits(self.store())?;
        if batch.rows().next().is_some() {
            self.allow_rows().await?;
        }
        let (bytes, has_hooks) = (batch.bytes, batch.has_hooks);
        let seqs = Rc::new(Cell::new(None));
        let (store, encoded) = (self.store().clone(), Rc::clone(&seqs));
        let encode = move |group: &mut GroupBuilder<D>| {
            if group.reserve(bytes) {
                encoded.set(Some(batch.encode(&store, group, on_delivery)));
            }
        };
        let written = match has_hooks {
            true => self.write_hooks(bytes, bytes, encode),
            false => self.write_group(bytes, bytes, encode),
        };
        match (written.await, seqs.take()) {
            (Outcome::Durable, Some(seqs)) => Ok(seqs),
            _ => Err(RowError::Unavailable),
        }
    }

    /// Runs the step that must precede the first row.
    pub async fn allow_rows(&self) -> Result<(), RowError> {
        match self.upgrade.get() {
            Some(upgrade) => upgrade().await,
            None => Ok(()),
        }
    }

    /// Sets the step that runs before rows are written. A store without a `store.json` needs none.
    pub fn set_upgrade(&self, upgrade: Upgrade) {
        self.upgrade.get_or_init(|| upgrade);
    }
}
