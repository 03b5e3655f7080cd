//! A core's part of a backup: it takes a checkpoint of a shard, and pins the segments until they are copied.
//!
//! A *pin* keeps the WAL from reusing the segments that a backup thread is reading. It stays on its core in [`Pins`],
//! and the backup thread gets only its number, with which it later has the pin released.
//!
//! Runs on a shard core, in the maintenance task class.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::mpsc::SyncSender;

use ankusa_cores::shard::Shard;
use ankusa_cores::{Core, PerCore};
use ankusa_runtime::disk::NodeDisk;
use ankusa_wal::host::LocalFuture;
use ankusa_wal::store::Pin;
use ankusa_wal::{BackupSource, Lsn, ShardId, TaskClass};

/// A function that runs before each checkpoint, and writes into the shard what the backup needs besides the hooks.
pub type BeforeCheckpoint = fn(Rc<Core>, Rc<Shard<NodeDisk>>) -> LocalFuture<()>;

/// A shard's reply to a backup request.
#[derive(Debug)]
pub(crate) enum Answer {
    /// No record was written since the previous backup.
    Same,
    /// The data to copy, and the number of the pin to release afterwards.
    Source(Box<BackupSource>, u64),
    /// The checkpoint failed for this reason.
    Failed(String),
}

/// Asks a shard of this core for the data to back up. `last` is the LSN at which the previous backup ended.
pub(crate) fn ask(
    core: &Rc<Core>,
    shard: ShardId,
    last: Option<Lsn>,
    pins: PerCore<Pins>,
    before: BeforeCheckpoint,
    answer: SyncSender<Answer>,
) {
    let shards = core.shards();
    let Some(shard) = shards.iter().find(|s| s.id == shard).map(Rc::clone) else {
        let _ = answer.try_send(Answer::Failed("the shard is not open".into()));
        return;
    };
    let (host, core) = (core.shared_host(), Rc::clone(core));
    host.start(TaskClass::Maintenance, async move {
        // A stopping core has already called `before`, when it closed the shard.
        if !core.is_stopping() {
            before(Rc::clone(&core), Rc::clone(&shard)).await;
        }
        let store = &shard.store;
        // An idle shard needs no new copy. The shard of a stopping core is always copied, because its last checkpoint
        // contains counters that are in no WAL record.
        let is_same = !core.is_stopping()
            && last >= Some(store.last_record_lsn())
            && store.applied_lsn() == store.durable_lsn()
            && store.queued() == 0;
        let reply = if is_same {
            Answer::Same
        } else {
            match store.backup_source().await {
                Ok((mut source, pin)) => {
                    // The copy also includes the records that became durable during the checkpoint. If the shard then
                    // stays idle, later backups reuse these marks. With the older values, they would never report those
                    // hooks as included, and the intake log would not be trimmed.
                    if store.applied_lsn() == source.durable_lsn {
                        let state = store.state();
                        source.marks.next_seq = state.next_seq();
                        source.marks.offset = state.meta().offset;
                    }
                    Answer::Source(Box::new(source), pins.get(&core).hold(pin))
                }
                Err(error) => Answer::Failed(error.to_string()),
            }
        };
        // If the worker has stopped waiting, it will never release the pin, so release it here.
        if let Err(back) = answer.try_send(reply)
            && let std::sync::mpsc::TrySendError::Full(Answer::Source(_, no))
            | std::sync::mpsc::TrySendError::Disconnected(Answer::Source(_, no)) = back
        {
            pins.get(&core).release(no);
        }
    });
}

/// Segments pinned by running backups.
#[derive(Default)]
pub(crate) struct Pins {
    last_no: Cell<u64>,
    held: RefCell<HashMap<u64, Pin>>,
}

impl Pins {
    pub(crate) fn hold(&self, pin: Pin) -> u64 {
        let no = self.last_no.get() + 1;
        self.last_no.set(no);
        self.held.borrow_mut().insert(no, pin);
        no
    }

    /// Releases a pin, so that its segments can be reused.
    pub(crate) fn release(&self, no: u64) {
        self.held.borrow_mut().remove(&no);
    }
}
