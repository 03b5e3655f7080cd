//! The dispatcher's interface to the store: it looks up rows, reads hooks and queues results.
//!
//! A *row* is the delivery of one hook to one sink. The store shows a row as *due* until it is finished
//! or a dead letter, even while it waits for a retry. The *store's queue* has the records that wait for
//! a commit group, and that the index does not show yet.
//!
//! A *row ID* is a row's place in the store's index. When a hook leaves the store, a new hook can get its row IDs, but
//! never its seq.
//!
//! [`Backlog`] is the interface, and [`StoreBacklog`] implements it for a shard's [`Store`].
//!
//! An *envelope* is the stored form of a hook, with its ID, headers and body. A *hook slot* is a hook's
//! place in the index, and is unrelated to the slots of the WAL.
//!
//! Invariant: a row is returned as due only if its hook is durable. The store's index also shows hooks
//! that are applied but not yet synced, and a failed sync would roll those back.
//!
//! A result is queued in the store, and written with a later commit group. The dispatcher normally
//! does not wait for that sync, because a result that is lost in a crash only repeats the delivery.
//! If the store cannot write, its queue fills. No attempt starts while it is more than half full,
//! so the results of the attempts in flight still fit.
//!
//! Runs on the shard's core. No borrow of the store's state outlives a call.

use std::cell::{Cell, RefCell};
use std::ops::Deref;
use std::rc::Rc;

use ankusa_wal::host::LocalFuture;
use ankusa_wal::state::{HookSlot, RowId, RowState};
use ankusa_wal::{
    Delivery, DeliveryState, Disk, ReadError, Record, Seq, SinkName, SinkNo, Store, StoredHook,
};

use super::unapplied::Unapplied;
use crate::dispatch::scheduler::{RowFacts, Rows};

/// The store operations that the dispatcher needs.
pub trait Backlog: Rows {
    /// The bytes of a hook's envelope, held while it is delivered.
    type Bytes: Deref<Target = [u8]>;

    /// The seq of the hook to which a queued or in-flight row belongs.
    fn seq_of(&self, row: RowId) -> Option<Seq>;

    /// Calls `each` for every undelivered row of a durable hook, with its persisted due time in wall-clock
    /// milliseconds (0 means immediately).
    fn due_rows(&self, seq: Seq, each: &mut dyn FnMut(RowId, SinkNo, u64));

    /// Like `due_rows`, for the live hooks with a seq below `end`, starting at hook slot `from`. One call
    /// does a limited amount of work. Returns the slot at which to continue, or `None` when done.
    fn scan(&self, from: u32, end: Seq, each: &mut dyn FnMut(RowId, SinkNo, u64)) -> Option<u32>;

    /// The next seq that the store will assign.
    fn next_seq(&self) -> Seq;

    /// When the row's hook was received, wall clock milliseconds.
    fn received_ms(&self, row: RowId) -> Option<u64>;

    /// Since when the row has been due, wall clock milliseconds.
    fn due_since_ms(&self, row: RowId) -> Option<u64>;

    /// The name of the sink with this number.
    fn sink_name(&self, sink: SinkNo) -> Option<SinkName>;

    /// All sink numbers in the store.
    fn sinks(&self) -> Vec<SinkNo>;

    /// How many sinks the row's hook has.
    fn sink_count(&self, _row: RowId) -> u16 {
        1
    }

    /// Reads the store's index, if there is one.
    fn with_state<T>(&self, _read: impl FnOnce(&ankusa_wal::State) -> Option<T>) -> Option<T> {
        None
    }

    /// Changes the store's counters of results per hour, if it has any.
    fn change_state(&self, _change: impl FnOnce(&mut ankusa_wal::State)) {}

    /// The number of dead letters.
    fn dead_count(&self) -> u64;

    /// Reads a hook.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the read and has no other effect.
    fn read(&self, seq: Seq) -> impl Future<Output = Result<Self::Bytes, ReadError>>;

    /// Whether the store's queue has room for the outcomes of attempts that start now.
    fn has_room(&self) -> bool;

    /// Queues the outcome of an attempt. It is dropped if the queue is full, so check `has_room` before
    /// the attempt.
    fn write(&self, delivery: Delivery);

    /// Like `write`, and returns false if the queue is full.
    fn try_write(&self, delivery: Delivery) -> bool {
        self.write(delivery);
        true
    }

    /// Waits until the queued outcomes are durable, and returns false if they never will be.
    fn sync(&self) -> LocalFuture<bool> {
        Box::pin(async { true })
    }
}

/// The `Backlog` of a shard's store. It notifies the *commit task*, which builds the shard's commit
/// groups, of each queued record.
pub struct StoreBacklog<D: Disk> {
    store: Store<D>,
    /// Tells the commit task that a record is queued.
    queued: Rc<dyn Fn()>,
    /// The same for the record of a successful delivery, which need not start a commit group of its own,
    /// because losing it only repeats the delivery.
    delivered: Rc<dyn Fn()>,
    sync: Option<Box<dyn Fn() -> LocalFuture<bool>>>,
    queued_max: usize,
    /// The slot of the hook that was looked up last. It is a hint for the next lookup.
    last: Cell<HookSlot>,
    /// The attempt counts that are still in the store's queue, and so are newer than those of the index.
    unapplied: RefCell<Unapplied>,
}

impl<D: Disk> StoreBacklog<D> {
    /// Creates a backlog over `store`, whose queue holds `queued_max` records. `queued` is called after each
    /// record is added to that queue.
    pub fn new(store: Store<D>, queued: Rc<dyn Fn()>, queued_max: usize) -> StoreBacklog<D> {
        StoreBacklog {
            store,
            delivered: Rc::clone(&queued),
            queued,
            sync: None,
            queued_max,
            last: Cell::new(HookSlot(0)),
            unapplied: RefCell::default(),
        }
    }

    /// Calls `delivered` instead of `queued` for the record of a successful delivery.
    pub fn on_delivered(self, delivered: Rc<dyn Fn()>) -> StoreBacklog<D> {
        StoreBacklog { delivered, ..self }
    }

    /// Lets `sync` implement `Backlog::sync`.
    pub fn on_sync(self, sync: Box<dyn Fn() -> LocalFuture<bool>>) -> StoreBacklog<D> {
        StoreBacklog {
            sync: Some(sync),
            ..self
        }
    }

    /// Finds the slot of a live hook. Lookups usually come in arrival order, so the last slot is the hint.
    fn slot_of(&self, state: &ankusa_wal::State, seq: Seq) -> Option<HookSlot> {
        let slot = state.slot_behind(self.last.get(), seq)?;
        self.last.set(slot);
        Some(slot)
    }

    fn each_due(
        state: &ankusa_wal::State,
        slot: HookSlot,
        each: &mut dyn FnMut(RowId, SinkNo, u64),
    ) {
        for row_id in state.rows(slot) {
            let row = state.row(row_id);
            if let RowState::Due { due_ms } = row.state {
                each(row_id, row.sink, due_ms);
            }
        }
    }
}

impl<D: Disk> Rows for StoreBacklog<D> {
    fn bucket(&self, row: RowId) -> u16 {
        let state = self.store.state();
        state
            .hook(state.row(row).slot)
            .map_or(0, |hook| ankusa_routing::bucket_of(hook.id))
    }

    fn facts(&self, row_id: RowId) -> Option<RowFacts> {
        let state = self.store.state();
        let row = state.row(row_id);
        let hook = state.hook(row.slot)?;
        if !matches!(row.state, RowState::Due { .. }) {
            return None;
        }
        // IMPORTANT: never deliver a hook that is applied but not yet durable. A stale scheduler entry can refer to
        // such a hook, because row IDs are reused. The new hook is scheduled once it is durable.
        if !hook.is_durable {
            return None;
        }
        let queued = self.unapplied.borrow().attempts(hook.seq, row.sink);
        Some(RowFacts {
            sink: row.sink,
            bytes: hook.location.len,
            attempts: queued.unwrap_or(row.attempts).into(),
        })
    }
}

impl<D: Disk> Backlog for StoreBacklog<D> {
    type Bytes = StoredHook<D>;

    fn seq_of(&self, row: RowId) -> Option<Seq> {
        let state = self.store.state();
        state.hook(state.row(row).slot).map(|hook| hook.seq)
    }

    fn due_rows(&self, seq: Seq, each: &mut dyn FnMut(RowId, SinkNo, u64)) {
        let state = self.store.state();
        if let Some(slot) = self.slot_of(&state, seq)
            && state.hook(slot).is_some_and(|hook| hook.is_durable)
        {
            Self::each_due(&state, slot, each);
        }
    }

    fn scan(&self, from: u32, end: Seq, each: &mut dyn FnMut(RowId, SinkNo, u64)) -> Option<u32> {
        const SLICE_HOOKS: usize = 512;
        let state = self.store.state();
        let mut from = from;
        for _ in 0..SLICE_HOOKS {
            match state.next_hook(from) {
                Ok(Some(slot)) => {
                    if state
                        .hook(slot)
                        .is_some_and(|hook| hook.is_durable && hook.seq < end)
                    {
                        Self::each_due(&state, slot, each);
                    }
                    from = slot.0 + 1;
                }
                Ok(None) => return None,
                Err(next) => return Some(next),
            }
        }
        Some(from)
    }

    fn next_seq(&self) -> Seq {
        self.store.state().next_seq()
    }

    fn received_ms(&self, row_id: RowId) -> Option<u64> {
        let state = self.store.state();
        // A hook id starts with the time at which the hook was received.
        let id = state.hook(state.row(row_id).slot)?.id.0;
        Some(u64::from_be_bytes([
            0, 0, id[0], id[1], id[2], id[3], id[4], id[5],
        ]))
    }

    fn due_since_ms(&self, row_id: RowId) -> Option<u64> {
        let RowState::Due { due_ms } = self.store.state().row(row_id).state else {
            return None;
        };
        Some(due_ms.max(self.received_ms(row_id)?))
    }

    fn sink_name(&self, sink: SinkNo) -> Option<SinkName> {
        self.store.state().names().get(sink).cloned()
    }

    fn sinks(&self) -> Vec<SinkNo> {
        self.store
            .state()
            .names()
            .iter()
            .map(|name| name.sink)
            .collect()
    }

    fn sink_count(&self, row: RowId) -> u16 {
        let state = self.store.state();
        state.hook(state.row(row).slot).map_or(0, |hook| hook.rows)
    }

    fn with_state<T>(&self, read: impl FnOnce(&ankusa_wal::State) -> Option<T>) -> Option<T> {
        read(&self.store.state())
    }

    fn change_state(&self, change: impl FnOnce(&mut ankusa_wal::State)) {
        change(&mut self.store.state_mut());
    }

    fn dead_count(&self) -> u64 {
        self.store.state().counts().rows_dead
    }

    async fn read(&self, seq: Seq) -> Result<StoredHook<D>, ReadError> {
        self.store.read(seq).await
    }

    fn has_room(&self) -> bool {
        // Half of the queue is reserved for attempts in flight and for other records.
        self.store.queued() <= self.queued_max / 2
    }

    fn write(&self, delivery: Delivery) {
        self.try_write(delivery);
    }

    fn try_write(&self, delivery: Delivery) -> bool {
        self.unapplied.borrow_mut().note(&delivery, |seq, sink| {
            let state = self.store.state();
            let row = state.row(state.row_of(seq, sink)?);
            matches!(row.state, RowState::Due { .. }).then_some(row.attempts)
        });
        let is_queued = self.store.enqueue(Record::Delivery(delivery));
        match delivery.state {
            DeliveryState::Delivered if is_queued => (self.delivered)(),
            _ => (self.queued)(),
        }
        is_queued
    }

    fn sync(&self) -> LocalFuture<bool> {
        self.sync
            .as_ref()
            .expect("the backlog of an ordered sink can sync")()
    }
}
