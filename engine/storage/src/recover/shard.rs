//! The recovery of one shard. Replayed records go through the shard's group commit, and hooks that exist only
//! locally are republished by the dual commit's feeder.
//!
//! It is generic over the disk, so the node, `ankusa recover` and the simulation run the same code. Runs on
//! the shard's core.

use std::ops::Deref;
use std::rc::Rc;
use std::time::Duration;

use ankusa_commit::Engine;
use ankusa_recovery::apply::{Encode, Resumed, Room, Settings};
use ankusa_recovery::port::{PortError, Republished};
use ankusa_recovery::{CurrentSources, Groups, ShardApply};
use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::format::no_source;
use ankusa_wal::host::LocalFuture;
use ankusa_wal::state::SeqSet;
use ankusa_wal::{Disk, Host, Outcome, Refusal, Seq, Store};

use super::failed;

/// The polling interval while the store is fenced.
const FENCE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long to wait for the log offset and watermark to be written. After a timeout, they are still written.
const MARKS_TIMEOUT: Duration = Duration::from_secs(2);

/// The owner of an [`Engine`] that is being recovered.
pub trait RecoveredShard<D: Disk>: Deref<Target = Engine<D>> {
    /// A lost host has already made these deliveries, so they have ended without an attempt here.
    fn resumed(&self, _deliveries: &[Resumed]) {}
}

impl<D: Disk> RecoveredShard<D> for Rc<Engine<D>> {}

/// The recovery settings of one shard.
#[derive(Clone, Debug)]
pub struct Part {
    /// Where the store's content came from.
    pub origin: StoreOrigin,
    /// Whether to skip records that only a newer release can read.
    pub give_up: bool,
    /// Whether the log is replayed. Only then may the stored offset advance.
    pub replays: bool,
    /// Live hooks whose bytes are damaged.
    pub damaged: Vec<Seq>,
    /// The lost seqs, as ranges with an exclusive end.
    pub lost: Vec<(Seq, Seq)>,
    /// The size limit of a group.
    pub group_bytes: usize,
    /// The memory in which the shard remembers the dedupe keys of its hooks, for [`RecoveredShard::resumed`].
    pub subject_bytes_max: usize,
    /// How long republishing waits while the log confirms no hook. `None` waits forever.
    pub patience: Option<Duration>,
}

/// The recovery state of one shard.
pub struct ShardRecovery<D: Disk> {
    /// The shard being recovered.
    pub shard: Rc<dyn RecoveredShard<D>>,
    /// Applies log records to the shard.
    pub apply: ShardApply<D>,
    replays: bool,
    timeout: Option<Duration>,
}

impl<D: Disk> ShardRecovery<D> {
    /// Prepares the recovery of a shard that is open but does not accept hooks yet.
    pub fn new(
        shard: Rc<dyn RecoveredShard<D>>,
        host: Rc<dyn Host>,
        sources: Rc<dyn CurrentSources>,
        part: Part,
    ) -> ShardRecovery<D> {
        let groups = Rc::new(CommitGroups {
            shard: Rc::clone(&shard),
            host,
        });
        // A shard that lost everything adopts the seqs of earlier incarnations, as a fresh store does.
        // Otherwise the hooks that it delivers would come back with the next full replay of the log.
        let is_all_lost = |&(first, end): &(Seq, Seq)| first <= Seq(1) && end == Seq(u64::MAX);
        let origin = match part.origin {
            StoreOrigin::Existing if part.lost.iter().any(is_all_lost) => StoreOrigin::Fresh,
            origin => origin,
        };
        let settings = Settings {
            shard: shard.id,
            unroutable_sink: no_source::SINK,
            unroutable_reason: no_source::DEAD_REASON,
            origin,
            damaged: part.damaged,
            lost: part.lost,
            give_up: part.give_up,
            group_bytes: part.group_bytes,
            subject_bytes_max: part.subject_bytes_max,
        };
        ShardRecovery {
            apply: ShardApply::new(groups, sources, settings),
            shard,
            replays: part.replays,
            timeout: part.patience,
        }
    }

    /// Publishes the hooks that exist only on this host. Afterwards the shard's offset and watermark may
    /// advance.
    ///
    /// # Errors
    /// The log confirmed no hook within the timeout.
    pub async fn republish(&self) -> Result<Republished, PortError> {
        let offset = self.apply.mark().offset.offset;
        if let (Some(log), Some(offset)) = (self.shard.log(), offset) {
            log.has_read_below(offset.0 + 1);
        }
        let seen: SeqSet = self.apply.seen();
        let republished = self
            .shard
            .republish_local(self.timeout, |seq| seen.contains(seq));
        let done = republished.await;
        if done.is_given_up {
            return Err(PortError::Unconfirmed(self.shard.id));
        }
        if let Some(log) = self.shard.log()
            && self.replays
        {
            // Without a replay the offset must not advance, because the records beyond it are still unread.
            log.offset_may_move();
        }
        // Persist the marks now. Otherwise, if the node stopped before its first tick, the next startup would
        // republish hooks that were just seen in the log.
        self.shard.commit.settle_marks(MARKS_TIMEOUT).await;
        Ok(Republished {
            published: done.records,
            stuck: done.refused + done.unreadable,
        })
    }
}

/// Writes recovery's groups through the shard's group commit.
struct CommitGroups<D: Disk> {
    shard: Rc<dyn RecoveredShard<D>>,
    host: Rc<dyn Host>,
}

impl<D: Disk> Groups<D> for CommitGroups<D> {
    fn store(&self) -> &Store<D> {
        self.shard.commit.store()
    }

    fn allow_rows(&self) -> LocalFuture<Result<(), PortError>> {
        let commit = self.shard.commit.clone();
        Box::pin(async move { commit.allow_rows().await.map_err(failed) })
    }

    fn pause(&self) -> LocalFuture<()> {
        let host = Rc::clone(&self.host);
        Box::pin(async move {
            if host.must_yield() {
                host.yield_now().await;
            }
        })
    }

    fn resumed(&self, deliveries: &[Resumed]) {
        self.shard.resumed(deliveries);
    }

    fn write(&self, room: Room, encode: Encode<D>) -> LocalFuture<Result<Outcome, PortError>> {
        let (commit, host) = (self.shard.commit.clone(), Rc::clone(&self.host));
        Box::pin(async move {
            while commit.store().is_fenced() {
                host.sleep(FENCE_POLL_INTERVAL).await;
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
