//! One shard's part in a recovery: its groups go through the shard's own commit, its local tail
//! through the dual commit's feeder.
//!
//! Generic over the disk: the same on a core of the node, offline, and in the simulation. Runs on
//! the shard's core.

use std::rc::Rc;
use std::time::Duration;

use ankusa_recovery::apply::{Encode, Room, Settings};
use ankusa_recovery::port::{PortError, Republished};
use ankusa_recovery::{Groups, ShardApply, Today};
use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::host::LocalFuture;
use ankusa_wal::state::SeqSet;
use ankusa_wal::{Disk, Host, Outcome, Refusal, Seq, Store};

use super::{NO_SOURCE, failed};
use crate::commit::group::driver::Commit;
use crate::delivery::dispatch::DeadReason;
use crate::shard::Shard;

/// How often it is looked whether a fence is left.
const FENCE_LOOK: Duration = Duration::from_millis(50);

/// How long the marks may take to be written; later they are written all the same.
const MARKS_PATIENCE: Duration = Duration::from_secs(2);

/// What a shard's part is told.
#[derive(Clone, Debug)]
pub struct Part {
    /// Where the store's content came from.
    pub origin: StoreOrigin,
    /// What only a newer release can read is given up.
    pub give_up: bool,
    /// The log is replayed: its offset may move from then on.
    pub replays: bool,
    /// Live hooks whose bytes are damaged.
    pub damaged: Vec<Seq>,
    /// Seqs that were lost: first, and one past the last.
    pub lost: Vec<(Seq, Seq)>,
    /// Most bytes of a group.
    pub group_bytes: usize,
    /// How long a log that answers for no hook is waited for; `None`: for ever.
    pub patience: Option<Duration>,
}

/// One shard's part.
pub struct ShardRecovery<D: Disk> {
    /// The shard.
    pub shard: Rc<Shard<D>>,
    /// What applies the records.
    pub apply: ShardApply<D>,
    replays: bool,
    patience: Option<Duration>,
}

impl<D: Disk> ShardRecovery<D> {
    /// Over a shard that is open and takes no hooks yet.
    pub fn new(
        shard: Rc<Shard<D>>,
        host: Rc<dyn Host>,
        today: Rc<dyn Today>,
        part: Part,
    ) -> ShardRecovery<D> {
        let groups = Rc::new(CommitGroups {
            commit: shard.commit.clone(),
            host,
        });
        // A shard that was started anew takes over what earlier incarnations handed out, as a fresh store
        // does: else what it finishes of that comes back with the next whole read of the log.
        let is_all_lost = |&(first, end): &(Seq, Seq)| first <= Seq(1) && end == Seq(u64::MAX);
        let origin = match part.origin {
            StoreOrigin::Existing if part.lost.iter().any(is_all_lost) => StoreOrigin::Fresh,
            origin => origin,
        };
        let settings = Settings {
            shard: shard.id,
            unroutable_sink: NO_SOURCE,
            unroutable_reason: DeadReason::SourceUnknown.code(),
            origin,
            damaged: part.damaged,
            lost: part.lost,
            give_up: part.give_up,
            group_bytes: part.group_bytes,
        };
        ShardRecovery {
            apply: ShardApply::new(groups, today, settings),
            shard,
            replays: part.replays,
            patience: part.patience,
        }
    }

    /// Publishes what only this host has; the shard's marks move from then on.
    ///
    /// # Errors
    /// When the log answered for none of it for too long.
    pub async fn republish(&self) -> Result<Republished, PortError> {
        let offset = self.apply.mark().offset.offset;
        if let (Some(log), Some(offset)) = (self.shard.log(), offset) {
            log.has_read_below(offset.0 + 1);
        }
        let seen: SeqSet = self.apply.seen();
        let republished = self
            .shard
            .republish_local(self.patience, |seq| seen.contains(seq));
        let done = republished.await;
        if done.is_given_up {
            return Err(PortError::Unconfirmed(self.shard.id));
        }
        if let Some(log) = self.shard.log()
            && self.replays
        {
            // What was not read back stays to be read: without a replay the offset stands.
            log.offset_may_move();
        }
        // Else what was seen in the log just now would be published at the next start, if this one
        // ended before its first tick.
        self.shard.commit.settle_marks(MARKS_PATIENCE).await;
        Ok(Republished {
            published: done.records,
            stuck: done.refused + done.unreadable,
        })
    }
}

/// Groups of a recovery's own, through the commit of the shard.
struct CommitGroups<D: Disk> {
    commit: Commit<D>,
    host: Rc<dyn Host>,
}

impl<D: Disk> Groups<D> for CommitGroups<D> {
    fn store(&self) -> &Store<D> {
        self.commit.store()
    }

    fn write(&self, room: Room, encode: Encode<D>) -> LocalFuture<Result<Outcome, PortError>> {
        let (commit, host) = (self.commit.clone(), Rc::clone(&self.host));
        Box::pin(async move {
            while commit.store().is_fenced() {
                host.sleep(FENCE_LOOK).await;
            }
            if commit.admit() == Err(Refusal::Closed) {
                return Err(failed("the store is closed"));
            }
            let Room { bytes, first, .. } = room;
            Ok(match room.has_hooks {
                true => commit.write_hooks(bytes, first, encode).await,
                false => commit.write_group(bytes, first, encode).await,
            })
        })
    }
}
