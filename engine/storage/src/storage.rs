//! The operations of an open store. They run on its core.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ankusa_commit::Engine;
use ankusa_commit::claims::{Claim, ClaimRouter, ClaimStore, Claimed, KeyHash, dedupe_hash};
use ankusa_commit::group::{LogHalf, NotTaken, Verdict};
use ankusa_wal::disk::glommio::GlommioDisk;
use ankusa_wal::state::{HookSlot, RowState};
use ankusa_wal::{
    Delivery, DeliveryState, Envelope, HookId, Host, Record, Seq, SinkNo, State, TaskClass,
};
use bytes::Bytes;
use futures_channel::oneshot;

use crate::connection::LogClient;
use crate::hook::{Submitted, new_id};
use crate::open::Directory;
use crate::{Error, Hook, Receipt};

/// The names under which every hook is stored.
pub(crate) const TENANT: &[u8] = b"default";
pub(crate) const SOURCE: &[u8] = b"storage";
pub(crate) const SINK: &[u8] = b"consumer";

/// How long [`Storage::finish`] waits at each step of a shared group, before it asks for a sync of its own.
const SHARED_WAIT: Duration = Duration::from_secs(1);

/// An open store. See the [crate's documentation](crate) for its guarantees.
///
/// End it with [`Storage::close`]. If it is only dropped, it closes in the background and stays locked until then. If the core
/// ends first, the next open takes longer, but no committed hook is lost.
pub struct Storage {
    pub(crate) engine: Rc<Engine<GlommioDisk>>,
    pub(crate) shared: Rc<Shared>,
    /// Dropping it disconnects from the log.
    pub(crate) client: Option<LogClient>,
    pub(crate) recovered: u64,
    pub(crate) is_closed: bool,
    /// Holds the lock on the directory.
    pub(crate) directory: Rc<Directory>,
}

/// What a hook needs during its commit.
pub(crate) struct Shared {
    pub(crate) host: Rc<dyn Host>,
    pub(crate) claims: Rc<ClaimRouter>,
    pub(crate) log: Option<Rc<dyn LogHalf>>,
    pub(crate) sink: SinkNo,
    pub(crate) hash_key: [u8; 16],
    pub(crate) key_ttl_s: u32,
}

impl Shared {
    pub(crate) fn now_s(&self) -> u32 {
        (self.host.steady_ms() / 1000) as u32
    }
}

impl Storage {
    /// The number of hooks that [`Storage::open`] has recovered from the log.
    pub fn recovered(&self) -> u64 {
        self.recovered
    }

    /// Stores a hook, unless it is a retry. If another commit with its key is in progress, waits for that first.
    ///
    /// # Errors
    /// Each variant of [`Error`] says whether the hook is stored. All but [`Error::TooLarge`] and [`Error::EmptyKey`] are
    /// temporary.
    ///
    /// # Cancel safety
    /// If the future is dropped, the hook may be stored all the same.
    pub async fn commit(&self, hook: Hook) -> Result<Receipt, Error> {
        let (shared, commit) = (&self.shared, &self.engine.commit);
        hook.check()?;
        let (id, began_us) = (new_id(&*shared.host), shared.host.mono_us());
        let mut claim = None;
        if let Some(key) = &hook.key {
            let key = KeyHash(dedupe_hash(&shared.hash_key, TENANT, SOURCE, key));
            let asked = ClaimStore::claim(
                &*shared.claims,
                [TENANT, SOURCE],
                Claim { key, id },
                shared.now_s(),
                began_us,
            );
            claim = match asked.await {
                Claimed::Granted(claim) => Some(claim),
                Claimed::Duplicate(id) => return Ok(Receipt { id, is_retry: true }),
                Claimed::Carried(id) => return Err(Error::Pending(id)),
                Claimed::Pending | Claimed::Crowded | Claimed::TimedOut => {
                    return Err(Error::Overload);
                }
            };
        }
        let (sender, verdict) = oneshot::channel();
        let item = Rc::new(Submitted {
            shared: Rc::clone(shared),
            hook,
            id,
            received_at_ms: shared.host.wall_ms(),
            claim,
            verdict: Cell::new(Some(sender)),
        });
        let submitted = commit.admit().map_err(Error::Refused).and_then(|()| {
            commit.submit(item, began_us).map_err(|why| match why {
                NotTaken::Queue => Error::Overload,
                NotTaken::Intake(why) => Error::LogRefused(why),
            })
        });
        if let (Err(_), Some(claim)) = (&submitted, claim) {
            ClaimStore::release(&*shared.claims, claim);
        }
        submitted?;
        match verdict.await {
            Ok(Verdict::Committed) => Ok(Receipt {
                id,
                is_retry: false,
            }),
            Ok(Verdict::Overload) => Err(Error::Overload),
            Ok(Verdict::IntakeUnavailable) => Err(Error::LogFailed),
            Ok(Verdict::StoreUnavailable) | Err(oneshot::Canceled) => Err(Error::DiskFailed),
        }
    }

    /// The oldest hooks that are on the disk and not finished, in the order of their commits. Returns at most `limit`, and
    /// takes time in proportion to all unfinished hooks. A hook whose commit has failed can be among them.
    pub fn unfinished(&self, limit: usize) -> Vec<HookId> {
        let state = self.engine.store.state();
        let mut hooks = Vec::from_iter(
            state
                .hooks()
                .filter_map(|slot| self.if_unfinished(&state, slot)),
        );
        hooks.sort_unstable_by_key(|hook| hook.seq);
        hooks.iter().take(limit).map(|hook| hook.id).collect()
    }

    /// Reads a hook that is not finished.
    pub async fn read(&self, id: HookId) -> Result<Hook, Error> {
        let stored = self.engine.store.read(self.seq_of(id)?).await?;
        let envelope = Envelope::parse(&stored).expect("the store has verified the envelope");
        Ok(Hook {
            key: envelope.dedupe_key.map(Bytes::copy_from_slice),
            body: Bytes::copy_from_slice(envelope.body),
        })
    }

    /// Records durably that the hook is no longer needed, so that the store can reuse its space. Its key stays known.
    ///
    /// It shares its sync with the commits and other calls that wait at the same time. It has no timeout. While writes to the
    /// disk fail, it keeps waiting, and the hook stays in the store.
    ///
    /// # Errors
    /// [`Error::Unknown`] if the hook is already finished. Calls for one hook that overlap can all succeed.
    pub async fn finish(&self, id: HookId) -> Result<(), Error> {
        let delivered = Record::Delivery(Delivery {
            seq: self.seq_of(id)?,
            sink: self.shared.sink,
            attempts: 1,
            due_ms: 0,
            state: DeliveryState::Delivered,
            reason: 0,
        });
        if !self.engine.store.enqueue(delivered) {
            return Err(Error::Overload);
        }
        self.engine.commit.hurry();
        let is_durable =
            self.finishes_with_next_group(id).await || self.engine.commit.sync_queued().await;
        is_durable.then_some(()).ok_or(Error::DiskFailed)
    }

    /// Waits for the group that takes the queued record of [`Storage::finish`], and adds no write of its own. Returns false if
    /// that group is slow, or if a fence may have returned the record to the queue.
    async fn finishes_with_next_group(&self, id: HookId) -> bool {
        let store = &self.engine.store;
        let fences = store.stats().fences;
        // The index shows the record as soon as its group is submitted.
        let is_submitted = || self.seq_of(id).is_err();
        if !store.wait_until(SHARED_WAIT, is_submitted).await {
            return false;
        }
        let lsn = store.applied_lsn();
        let is_durable = || store.durable_lsn() >= lsn;
        store.wait_until(SHARED_WAIT, is_durable).await && store.stats().fences == fences
    }

    /// Closes the store with a checkpoint, and unlocks its directory. A carried hook is completed by the next open.
    pub async fn close(mut self) -> Result<(), Error> {
        let closed = self.engine.close().await;
        self.is_closed = true;
        Ok(closed?)
    }

    fn seq_of(&self, id: HookId) -> Result<Seq, Error> {
        let state = self.engine.store.state();
        let hook = state
            .slot_of_id(id)
            .and_then(|slot| self.if_unfinished(&state, slot));
        Ok(hook.ok_or(Error::Unknown(id))?.seq)
    }

    fn if_unfinished(&self, state: &State, slot: HookSlot) -> Option<ankusa_wal::state::Hook> {
        let hook = state.hook(slot).filter(|hook| hook.is_durable)?;
        let row = state.row(state.row_of(hook.seq, self.shared.sink)?);
        matches!(row.state, RowState::Due { .. }).then_some(hook)
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        if self.is_closed {
            return;
        }
        // The engine's tasks still write to the directory, so it stays locked until they have ended.
        let (engine, directory) = (Rc::clone(&self.engine), Rc::clone(&self.directory));
        // The commits in progress end only if the log can still answer them.
        let client = self.client.take();
        let close = async move {
            // A failure only makes the next open slower.
            let _ = engine.close().await;
            drop((client, directory));
        };
        self.shared.host.spawn(TaskClass::Commit, Box::pin(close));
    }
}
