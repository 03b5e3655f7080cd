//! `intake.type: bucket`: the intake log as immutable, signed objects in `backup.store`.
//!
//! Each node ID has a log of its own with one partition. An object holds consecutive records and is named
//! after the position of the first. Objects are only created, never replaced, so the store decides between
//! two writers and no clock is involved. Requests run on threads of their own.
//!
//! A *position* is the number of a record. The *head* is the position after the last record, and the *floor* is the
//! first one that is kept. A *trim* raises the floor and deletes the objects below it. This file owns the state that
//! the cores share, such as the queue of records and the last known head.

mod format;
mod prefix;
mod read;
mod signers;
#[cfg(test)]
mod tests;
mod write;

use std::collections::VecDeque;
use std::io;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use ankusa_bucket::Traffic;
use ankusa_commit::dual::NodeLog;
use ankusa_config::{Config, IntakeConfig, Secret};
use ankusa_intake::queue::Queued;
use ankusa_intake::{
    Answering, AskError, Asked, Bounds, Expected, IntakeLog, Readiness, Replay, ReplayRequest,
    Verified, question, stream,
};
use ankusa_recovery::objects::BackupStore;
use ankusa_ring::lock;
use ankusa_runtime::system::System;
use ankusa_wal::planted;

use self::format::Keys;
use self::signers::Signers;

pub(crate) use prefix::Prefix;
pub use prefix::{Pass, ROOT};

/// How often the floor and the head are read from a listing, which costs as much as a write.
const LIST_INTERVAL: Duration = Duration::from_secs(60);

/// The warning about a bucket with versioning. The caller puts the name of the store before it.
pub const VERSIONING_ADVICE: &str = "has versioning, so deleted objects are billed and slow down \
    listings. Check that a lifecycle rule expires old versions and delete markers";

/// The first trim of a process lists the whole log, and so does one in this many afterwards. With the default
/// backup interval, that is daily.
const FULL_TRIM_EVERY: u64 = 1440;

type Job = Box<dyn FnOnce() + Send>;

/// The log of one node ID. Clones share it.
#[derive(Clone)]
pub struct BucketLog {
    client: Arc<Client>,
    node: String,
    /// False for the log of another node, to which this one appends nothing.
    is_own: bool,
    state: Arc<Mutex<State>>,
    /// Held during the first listing, whose result several tasks of a starting node need.
    first_listing: Arc<Mutex<()>>,
}

struct Client {
    system: System,
    keys: Arc<Keys>,
    store: Mutex<Arc<dyn BackupStore>>,
    /// The configuration in effect, which has the credentials of `store`.
    config: Mutex<Arc<Config>>,
    /// Passes jobs to a thread that starts one thread for each. If a core started those threads, they would inherit
    /// its CPU affinity.
    jobs: Sender<Job>,
    signers: Signers,
}

#[derive(Default)]
struct State {
    /// The records that wait for the writer. The queue has no limit, because each publisher limits its own records.
    queue: VecDeque<Queued>,
    /// The *progress records*, which list deliveries that have ended. They wait here to share an object with hooks.
    /// The list stays short, because a shard sends one only after its previous one was answered or has timed out.
    progress: Vec<Queued>,
    /// The time at which `progress` is to be written even if no hook has arrived. `None` while it is empty.
    progress_due_at: Option<Instant>,
    /// A thread will write `progress` if no hook comes.
    has_progress_timer: bool,
    /// When progress records were last queued without a hook.
    progress_written_at: Option<Instant>,
    /// The callers of `confirmed_head` that wait for the next write. If no record is waiting, the writer appends a
    /// *probe* for them, which is a record whose only purpose is to confirm the head.
    probes: Vec<Answering<u64>>,
    /// Whether the writer's thread is running. It exists only while there is work.
    is_writing: bool,
    /// Counts the starts of the writer's thread, so that `find_bounds` can tell whether it ran during a listing.
    runs: u64,
    /// The position after the writer's last object. `None` if the writer must first find the head again, as after a
    /// failed write or after another process has appended.
    next: Option<u64>,
    /// The first position and the head, as last known. The head is never lowered, so that this process uses no
    /// position twice.
    bounds: Option<Bounds>,
    listed_at: Option<Instant>,
    /// Whether the head is from a listing after the last write.
    is_head_listed: bool,
    /// Whether the store has passed the check that it refuses to replace an existing object.
    has_conditional_writes: bool,
    /// Whether a read has failed since the last read or write that succeeded.
    has_failed_read: bool,
    read_error: Option<AskError>,
    write_error: Option<String>,
    trim_fault: Option<String>,
    /// When an upload was last so slow or so full that hooks had to wait for it, and the rate of that upload in bytes
    /// per second.
    saturated: Option<(Instant, u64)>,
    /// The number of trims that have succeeded.
    trims: u64,
    node_log: Option<Arc<NodeLog>>,
}

impl State {
    /// Records the result of a read. A read error makes the node refuse hooks although writes may still work, so it
    /// counts only if access is denied or the previous read has failed too.
    fn note_read(&mut self, error: Option<AskError>) {
        let is_repeated = std::mem::replace(&mut self.has_failed_read, error.is_some());
        self.read_error = error.filter(|error| is_repeated || matches!(error, AskError::Denied(_)));
    }

    /// Merges the result of a listing into `bounds`, and returns them. A head above the known one means that
    /// another process has appended.
    fn learn(&mut self, found: Bounds) -> Bounds {
        let known = self.bounds.unwrap_or(found).head;
        if found.head > known {
            self.next = None;
            // IMPORTANT: report the other writer's records as unread before any shard learns the new head. If a
            // shard stored a position beyond those hooks, a trim could delete them unread.
            if let Some(log) = self
                .node_log
                .as_ref()
                .filter(|_| !planted!(BucketOtherWriterIgnored))
            {
                log.overlap.note_unread(known);
            }
        }
        *self.bounds.insert(Bounds {
            head: found.head.max(known),
            ..found
        })
    }
}

fn open_store(system: &System, config: &Config) -> io::Result<Arc<dyn BackupStore>> {
    Ok(Arc::from(match system.simulator() {
        Some(simulator) => simulator.backup_store(),
        None => config.open_store("backup.store", Traffic::IntakeLog)?,
    }))
}

/// Runs a job on a new thread, or on this one if no thread can be started.
fn start(job: Job) {
    let job = Arc::new(Mutex::new(Some(job)));
    let run = move || lock(&job).take().into_iter().for_each(|job| job());
    if System::REAL.spawn("intake-bucket", run.clone()).is_err() {
        run();
    }
}

impl BucketLog {
    /// Creates the client of this node's log and starts its threads. It sends no request to the store.
    pub fn open(system: &System, config: &Config, intake: &IntakeConfig) -> io::Result<BucketLog> {
        let keys = Keys::derive(config.backup_signing_keys().map(Secret::expose));
        let (jobs, inbox) = channel::<Job>();
        if system.simulator().is_none() {
            system.spawn("intake-bucket", move || inbox.into_iter().for_each(start))?;
        }
        Ok(BucketLog {
            client: Arc::new(Client {
                system: system.clone(),
                keys: Arc::new(
                    keys.ok_or_else(|| io::Error::other("backup.signing_key is not set"))?,
                ),
                store: Mutex::new(open_store(system, config)?),
                config: Mutex::new(Arc::new(config.clone())),
                jobs,
                signers: Signers::start(system, config.core_count() as usize)?,
            }),
            node: intake.node_id.clone(),
            is_own: true,
            first_listing: Arc::default(),
            state: Arc::default(),
        })
    }

    /// The log of another node in the same store.
    pub fn of_node(&self, node: &str) -> BucketLog {
        BucketLog {
            client: Arc::clone(&self.client),
            node: node.into(),
            is_own: false,
            first_listing: Arc::default(),
            state: Arc::default(),
        }
    }

    /// Checks in the background, while the shards open, that the bucket refuses to replace an existing object.
    /// [`BucketLog::attach`] repeats the check unless it has passed, and reports its failure. A directory is not
    /// checked, because it may not be mounted.
    pub fn check_ahead(&self) {
        self.spawn(|log| {
            let prefix = log.prefix();
            if prefix.objects().is_bucket() {
                let _ = log.check_once(&prefix);
            }
        });
    }

    /// Prepares the log for a node whose data directory last used the log with the identity `known`. It creates the
    /// directories, checks conditional writes, and writes a *pin* for `incarnation`, the number that each restore
    /// raises. Until a backup has that incarnation, the pin keeps older processes of this ID from trimming records
    /// that this one has not read.
    pub fn attach(
        &self,
        node_log: &Arc<NodeLog>,
        known: Option<&str>,
        incarnation: u32,
    ) -> Asked<()> {
        self.state().node_log = Some(Arc::clone(node_log));
        let is_first = !known.is_some_and(|known| known.starts_with(prefix::IDENTITY));
        self.ask(move |log, prefix| {
            prefix.make_dirs(is_first)?;
            log.check_once(prefix)?;
            prefix.pin(incarnation)?;
            if prefix.keeps_versions() {
                tracing::warn!("backup.store {VERSIONING_ADVICE}");
            }
            Ok(())
        })
    }

    /// Applies the credentials of a reload.
    pub fn set_config(&self, config: &Arc<Config>) {
        let old = std::mem::replace(&mut *lock(&self.client.config), Arc::clone(config));
        if !config.has_backup_stores_of(&old) {
            self.spawn(|log| match open_store(&log.client.system, &log.config()) {
                Ok(store) => *lock(&log.client.store) = store,
                Err(error) => {
                    tracing::error!("backup.store: {error}. The previous credentials stay in use")
                }
            });
        }
    }

    /// The configuration that was last passed to [`BucketLog::set_config`], or else the one at the start.
    pub fn config(&self) -> Arc<Config> {
        Arc::clone(&lock(&self.client.config))
    }

    /// Returns the error of a denied or repeatedly failing read, or else that of the last write if it has failed.
    pub fn error(&self) -> Option<String> {
        let state = self.state();
        state
            .read_error
            .as_ref()
            .map(ToString::to_string)
            .or_else(|| state.write_error.clone())
    }

    /// Gives direct access to the log's objects. Its methods block, so a core must not call them.
    pub fn prefix(&self) -> Prefix {
        Prefix {
            system: self.client.system.clone(),
            store: Arc::clone(&lock(&self.client.store)),
            keys: Arc::clone(&self.client.keys),
            node: self.node.clone(),
        }
    }

    /// Deletes the records below `floor`. Blocking.
    pub fn trim(&self, floor: u64) -> Result<(), AskError> {
        self.note_floor(floor);
        let is_full = self.state().trims.is_multiple_of(FULL_TRIM_EVERY);
        self.prefix()
            .trim(floor, if is_full { Pass::Full } else { Pass::FromFloor })?;
        self.state().trims += 1;
        Ok(())
    }

    /// Why the log is not trimmed.
    pub fn trim_fault(&self) -> Option<String> {
        self.state().trim_fault.clone()
    }

    /// Records why the log is not trimmed, for [`BucketLog::trim_fault`]. `None` clears the fault.
    pub fn set_trim_fault(&self, fault: Option<String>) {
        self.state().trim_fault = fault;
    }

    fn note_floor(&self, floor: u64) {
        let mut state = self.state();
        match &mut state.bounds {
            Some(bounds) if floor <= bounds.head => bounds.earliest = bounds.earliest.max(floor),
            _ => state.listed_at = None,
        }
    }

    /// Runs blocking work on a thread of its own.
    pub fn spawn(&self, work: impl FnOnce(&BucketLog) + Send + 'static) {
        let log = self.clone();
        let job: Job = Box::new(move || work(&log));
        match self.client.system.simulator() {
            Some(simulator) => simulator.spawn(job),
            None => drop(self.client.jobs.send(job)),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn ask<T: Send + 'static>(
        &self,
        work: impl FnOnce(&BucketLog, &Prefix) -> Result<T, AskError> + Send + 'static,
    ) -> Asked<T> {
        let (answering, asked) = question();
        self.spawn(move |log| answering.answer(work(log, &log.prefix())));
        asked
    }

    fn check_once(&self, prefix: &Prefix) -> Result<(), AskError> {
        if !self.state().has_conditional_writes {
            prefix.check_conditional_writes()?;
            self.state().has_conditional_writes = true;
        }
        Ok(())
    }

    /// Finds the first position and the head, and avoids a listing if it can. A running writer knows the head.
    /// Shortly after a listing, one read at the known head shows whether another process has appended.
    fn find_bounds(&self, prefix: &Prefix) -> Result<Bounds, AskError> {
        let is_first = self.state().bounds.is_none();
        let _listing = is_first.then(|| prefix.system.lock(&self.first_listing));
        let (now, state) = (prefix.system.now(), self.state());
        let (known, runs, is_writing) = (state.bounds, state.runs, state.is_writing);
        let is_recent = self.is_own && state.listed_at.is_some_and(|at| now < at + LIST_INTERVAL);
        drop(state);
        if let Some(known) = known.filter(|_| is_writing) {
            return Ok(known);
        }
        let look = || match known.filter(|_| is_recent) {
            Some(known) if prefix.read(&prefix::path(known.head), 1)?.is_none() => {
                prefix.check_mounted().map(|()| None)
            }
            _ => prefix.bounds().map(Some),
        };
        let found: Result<Option<Bounds>, AskError> = look();
        let mut state = self.state();
        state.note_read(found.clone().err());
        // If the writer has run meanwhile, the listing may show one of its objects that is not confirmed yet. That
        // would look like an append by another process, so use the known bounds in that case.
        let is_exact = !is_writing && state.runs == runs;
        let found = match found? {
            Some(found) if is_exact => found,
            found => return Ok(state.bounds.or(found).unwrap_or_default()),
        };
        state.listed_at = Some(now);
        state.is_head_listed = true;
        let bounds = state.learn(found);
        drop(state);
        if self.is_own && known.is_some_and(|known| found.head < known.head) {
            // The newest objects were deleted. Write a new one, because only a later object makes that gap visible
            // to a replacement of this node.
            drop(self.confirmed_head(0));
        }
        Ok(bounds)
    }
}

impl IntakeLog for BucketLog {
    fn verify(&self, _: Expected) -> Asked<Verified> {
        self.ask(|_, prefix| {
            Ok(Verified {
                identity: prefix
                    .identity()?
                    .map_or_else(|| prefix.create_identity(), Ok)?,
                partitions: 1,
                replicas: 1,
                min_insync: 1,
                ..Verified::default()
            })
        })
    }

    fn bounds(&self, partition: u32) -> Asked<Bounds> {
        match partition {
            0 => self.ask(BucketLog::find_bounds),
            _ => Asked::known(Err(AskError::NotFound(format!("partition {partition}")))),
        }
    }

    fn confirmed_head(&self, _: u32) -> Asked<u64> {
        if !self.is_own {
            return self.ask(|_, prefix| Ok(prefix.bounds()?.head));
        }
        let (answering, asked) = question();
        self.enqueue(|state| state.probes.push(answering));
        asked
    }

    fn replay(&self, request: ReplayRequest) -> Box<dyn Replay> {
        let (mut feed, replay) = stream(8);
        self.spawn(move |log| {
            let prefix = log.prefix();
            let below = request
                .below
                .map_or_else(|| log.find_bounds(&prefix).map(|bounds| bounds.head), Ok);
            if let Err(error) =
                below.and_then(|below| read::replay(&prefix, request, below, &mut feed))
            {
                if let AskError::Truncated { earliest, .. } = error {
                    log.note_floor(earliest);
                }
                prefix.system.wait_for(feed.push(Err(error)));
            }
        });
        Box::new(replay)
    }

    fn assign_partition(&self, _: &str) -> Asked<u32> {
        Asked::known(Ok(0))
    }

    fn watch(&self, _: u32) {}

    fn ready(&self) -> Readiness {
        let state = self.state();
        match state.read_error {
            Some(AskError::Denied(_)) => Readiness::Denied,
            Some(_) => Readiness::Unreachable,
            None if state.bounds.is_some() => Readiness::Up,
            None => Readiness::Unknown,
        }
    }

    fn describe(&self) -> String {
        self.prefix().describe()
    }
}
