//! The recovery of one shard. Replayed records go through the shard's group commit, and hooks that exist only
//! locally are republished by the dual commit's feeder.
//!
//! It is generic over the disk, so the node, `ankusa recover` and the simulation run the same code. Runs on
//! the shard's core.

use std::rc::Rc;
use std::time::Duration;

use ankusa_commit::group::Commit;
use ankusa_cores::shard::Shard;
use ankusa_cores::shard::home::failed;
use ankusa_delivery::dispatch::{DeadReason, Dispatch, EarlierEnd, NO_SOURCE, StoreBacklog};
use ankusa_recovery::apply::{Encode, Resumed, Room, Settings};
use ankusa_recovery::port::{PortError, Republished};
use ankusa_recovery::{CurrentSources, Groups, ShardApply};
use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::host::LocalFuture;
use ankusa_wal::state::SeqSet;
use ankusa_wal::{Disk, Host, Outcome, Refusal, Seq, Store};

/// The polling interval while the store is fenced.
const FENCE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long to wait for the log offset and watermark to be written. After a timeout, they are still written.
const MARKS_TIMEOUT: Duration = Duration::from_secs(2);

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
    /// See [`subject_bytes_max`](super::subject_bytes_max).
    pub subject_bytes_max: usize,
    /// How long republishing waits while the log confirms no hook. `None` waits forever.
    pub patience: Option<Duration>,
}

/// The recovery state of one shard.
pub struct ShardRecovery<D: Disk> {
    /// The shard being recovered.
    pub shard: Rc<Shard<D>>,
    /// Applies log records to the shard.
    pub apply: ShardApply<D>,
    replays: bool,
    timeout: Option<Duration>,
}

impl<D: Disk> ShardRecovery<D> {
    /// Prepares the recovery of a shard that is open but does not accept hooks yet.
    pub fn new(
        shard: Rc<Shard<D>>,
        host: Rc<dyn Host>,
        sources: Rc<dyn CurrentSources>,
        part: Part,
    ) -> ShardRecovery<D> {
        let groups = Rc::new(CommitGroups {
            commit: shard.commit.clone(),
            dispatch: shard.dispatch.clone(),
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
            unroutable_sink: NO_SOURCE,
            unroutable_reason: DeadReason::SourceUnknown.code(),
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
    pub(crate) async fn republish(&self) -> Result<Republished, PortError> {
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
    commit: Commit<D>,
    dispatch: Dispatch<StoreBacklog<D>>,
    host: Rc<dyn Host>,
}

impl<D: Disk> Groups<D> for CommitGroups<D> {
    fn store(&self) -> &Store<D> {
        self.commit.store()
    }

    fn allow_rows(&self) -> LocalFuture<Result<(), PortError>> {
        let commit = self.commit.clone();
        Box::pin(async move { commit.allow_rows().await.map_err(failed) })
    }

    fn pause(&self) -> LocalFuture<()> {
        let host = Rc::clone(&self.host);
        Box::pin(async move { ankusa_routing::yield_if_due(&*host).await })
    }

    fn resumed(&self, deliveries: &[Resumed]) {
        for resumed in deliveries {
            self.dispatch.record_earlier_end(&EarlierEnd {
                id: resumed.id,
                sink: resumed.delivery.sink,
                sinks: resumed.sinks,
                end: resumed.delivery.reason,
                period_ms: resumed.since_ms..=resumed.delivery.due_ms,
                dedupe_key: &resumed.subject.dedupe_key,
                body_bytes: resumed.subject.body_bytes,
            });
        }
    }

    fn write(&self, room: Room, encode: Encode<D>) -> LocalFuture<Result<Outcome, PortError>> {
        let (commit, host) = (self.commit.clone(), Rc::clone(&self.host));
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
