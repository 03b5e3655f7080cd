//! The state of the node's backups, and the handle through which any thread requests one.
//!
//! Each backup store has one [`Shared`], which its worker thread updates, and one queue of [`BackupRequest`]s. A
//! *run* is one attempt at a backup, and runs are numbered from 1 in each process. The node's *prefix* is its folder
//! in the store. A *seq* is the number of a hook within its shard.
//!
//! A run includes every hook that was acknowledged before it began. A caller that needs its change in a backup must
//! therefore wait for the run after the one in progress, whose number [`Backups::now`] returns.
//!
//! At a shutdown the node takes a *final* backup, without the rate limit. [`Backups::last`] and [`Backups::last_on`]
//! block until it ends. No other method waits for a store.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TryRecvError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use ankusa_config::Config;
use ankusa_ring::lock;
use ankusa_runtime::states::BackupState;
use ankusa_runtime::system::System;
use ankusa_wal::{Seq, ShardId};

use super::trim_limit::TrimLimit;

/// The result of a backup run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LastRun {
    /// The number of the run within this process.
    pub run: u64,
    /// When the run began, in milliseconds since 1970.
    pub began_at_ms: u64,
    /// When the run ended, in milliseconds since 1970.
    pub ended_at_ms: u64,
    /// The number of the backup, if one was completed.
    pub number: Option<u64>,
    /// Bytes sent.
    pub bytes: u64,
    /// Bytes of the whole backup.
    pub bytes_whole: u64,
    /// The error code and message, if the run failed.
    pub error: Option<(&'static str, String)>,
    /// Set if the run failed because of another writer of the prefix.
    pub conflict: Option<Conflict>,
}

/// What a failed run has found in the node's prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// The prefix has a backup that is newer than this data directory, or that belongs to another one.
    OtherHooks,
    /// A process with another copy of this data directory writes to the prefix.
    Shared,
}

/// A change that only a backup protects against the loss of the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trigger {
    /// A hook was quarantined. Anyone who knows the URL of a source can cause this.
    Quarantine,
    /// An admin action, or the end of a replay job.
    Admin,
}

impl Trigger {
    /// Every trigger, in the order of its index in [`Shared::requested`].
    pub const ALL: [Trigger; 2] = [Trigger::Quarantine, Trigger::Admin];
}

/// The hooks of one shard that a backup includes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// The first seq that it does not include.
    pub next_seq: Seq,
    /// If an earlier process wrote the backup, the time at which it did. A hook that was received later is not
    /// included whatever its seq is, because a data directory that was rolled back or restored can use its seqs
    /// again.
    pub made_at_ms: Option<u64>,
}

impl Coverage {
    /// Whether the backup includes the hook that has this seq and was received at this time.
    pub fn includes(self, seq: Seq, received_at_ms: u64) -> bool {
        seq < self.next_seq && self.made_at_ms.is_none_or(|at_ms| received_at_ms <= at_ms)
    }
}

/// A reading of [`Shared::copied_bytes`], with its time.
#[derive(Clone, Copy, Debug)]
pub struct CopyMark {
    /// When the counter was read.
    pub at: Instant,
    /// The value of the counter. The difference between two marks gives the rate of the copy.
    pub bytes: u64,
}

/// A successful run.
#[derive(Clone, Copy, Debug)]
pub struct Completed {
    /// The number of the run within this process.
    pub run: u64,
    /// The size of the whole backup, including the objects that it shares with earlier ones.
    pub bytes_whole: u64,
    /// [`Shared::copied_bytes`] when the run ended.
    pub copied_bytes: u64,
}

/// The state of one backup store, shared with its worker thread.
#[derive(Debug, Default)]
pub struct Shared {
    /// `backup.max_age_ms`: the age above which the newest backup is stale.
    pub max_age_ms: Option<u64>,
    /// `backup.require_fresh`: the node is ready only while it has a backup that is not stale.
    pub require_fresh: bool,
    /// The destination of backups, for messages.
    pub place: String,
    /// When the newest backup began, milliseconds since 1970; 0 for none.
    pub newest_ms: AtomicU64,
    /// The name of this process in the owner file of the prefix.
    pub writer: std::sync::OnceLock<String>,
    /// The number of the newest backup. It is valid only if `newest_ms` is not 0.
    pub newest_number: AtomicU64,
    /// The number of runs that this process has begun.
    pub begun: AtomicU64,
    /// The number of runs that this process has ended, with or without success.
    pub ended: AtomicU64,
    /// The number of the oldest run whose backup may still be in the store. 0 while the store has backups of an
    /// earlier process.
    pub oldest_run: AtomicU64,
    /// The intake log in this store has no records below this position.
    pub log_floor: AtomicU64,
    /// Keeps the intake log from being trimmed past a position that the shards must read again.
    pub trim_limit: Mutex<TrimLimit>,
    /// The bytes that this process has read for uploads.
    pub copied_bytes: AtomicU64,
    /// `backup.bytes_per_s`.
    pub bytes_per_s: AtomicU64,
    /// The highest number of files that one shard has so far been allowed to copy at once.
    pub most_files: AtomicUsize,
    /// The time and the byte counter at the start of the running backup, if there is one.
    pub running: Mutex<Option<CopyMark>>,
    /// The last backup that this process has completed.
    pub completed: Mutex<Option<Completed>>,
    /// The first run that includes everything for which a backup has been requested.
    pub needed_run: AtomicU64,
    /// When the shutdown lifted the rate limit.
    pub hurried: std::sync::OnceLock<CopyMark>,
    /// Set at shutdown. The worker then copies without the pauses of the rate limit.
    pub is_hurried: AtomicBool,
    /// Set when the node is stopping. The worker then leaves the deletion of expired backups to the next process.
    pub expects_restart: Arc<AtomicBool>,
    /// Whether the previous owner of the prefix had the same *incarnation* as this data directory, as after every
    /// restart. The incarnation is a number that each restore raises.
    pub follows_own_incarnation: Arc<AtomicBool>,
    /// Makes the worker abort the running backup.
    pub is_given_up: AtomicBool,
    /// The result of the last run that has ended.
    pub last: Mutex<LastRun>,
    /// Whether each [`Trigger`] has requested a backup that has not begun yet.
    pub requested: [AtomicBool; Trigger::ALL.len()],
    /// What the newest backup includes, by shard.
    pub coverage: Mutex<Vec<Coverage>>,
    /// For each shard, the number of quarantined hooks that a backup includes, as last counted. Used only in the
    /// primary.
    pub quarantined_in_backup: Mutex<BTreeMap<ShardId, u64>>,
    /// A reloaded configuration that the worker has not applied yet.
    pub reloaded: Mutex<Option<Arc<Config>>>,
    /// The handle of the secondary store. Set only in the state of the primary.
    pub secondary: Option<Backups>,
}

impl Shared {
    /// Records in `needed_run` that the next run is needed, and returns the number of that run.
    fn need_next_run(&self) -> u64 {
        let run = self.begun.load(Ordering::SeqCst) + 1;
        self.needed_run.fetch_max(run, Ordering::SeqCst);
        run
    }

    fn hurry(&self, system: &System) {
        self.hurried.get_or_init(|| self.mark(system));
        self.is_hurried.store(true, Ordering::SeqCst);
    }

    /// Reads [`Shared::copied_bytes`] together with the current time.
    pub fn mark(&self, system: &System) -> CopyMark {
        CopyMark {
            at: system.now(),
            bytes: self.copied_bytes.load(Ordering::Relaxed),
        }
    }
}

/// A message to the worker thread of one store. If it has a sender, the worker replies there when it has finished.
pub enum BackupRequest {
    /// The node has started to serve, so the first backup is due.
    Begin,
    /// Take a backup now.
    Now,
    /// Take a backup as soon as the rate limit of the trigger allows.
    Early(Trigger),
    /// Copy what the shards have so far, because the final backup follows soon.
    PrepareLast(SyncSender<()>),
    /// Take the final backup before shutdown.
    Last(SyncSender<()>),
}

/// A handle to the node's backups. `place`, `now`, `runs` and `newest` refer to one store: the primary,
/// unless this is the handle of the secondary. The other methods cover both.
#[derive(Clone, Debug)]
pub struct Backups {
    /// The state of this store, which its worker updates.
    pub shared: Arc<Shared>,
    /// The worker's queue, or `None` if backups are disabled.
    pub requests: Option<SyncSender<BackupRequest>>,
}

impl Backups {
    /// A handle for a node without backups.
    pub fn off() -> Backups {
        Backups {
            shared: Arc::default(),
            requests: None,
        }
    }

    /// Whether backups are enabled.
    pub fn is_on(&self) -> bool {
        self.requests.is_some()
    }

    /// The destination of backups, for messages.
    pub fn place(&self) -> &str {
        &self.shared.place
    }

    /// Starts the backup schedule. Call once, when the node begins to serve.
    pub fn begin(&self) {
        for store in self.stores() {
            store.send(BackupRequest::Begin);
        }
    }

    /// Makes the next backups use the credentials in `config`, and the running one its rate limit.
    pub fn reload(&self, config: &Arc<Config>) {
        for store in self.stores().filter(|store| store.is_on()) {
            let limit = config.backup.bytes_per_s;
            if store.shared.bytes_per_s.swap(limit, Ordering::Relaxed) != limit {
                // The mean rate of the running backup was measured under the old limit. Forget its start, so that
                // `status` does not judge the new limit by it.
                *lock(&store.shared.running) = None;
            }
            let reloaded = store.shared.reloaded.lock();
            *reloaded.unwrap_or_else(PoisonError::into_inner) = Some(Arc::clone(config));
        }
    }

    /// The handle of `backup.secondary`, if that is configured and this is the handle of the primary.
    pub fn secondary(&self) -> Option<&Backups> {
        self.shared.secondary.as_ref()
    }

    /// The handle of each store, primary first.
    pub fn stores(&self) -> impl Iterator<Item = &Backups> {
        std::iter::once(self).chain(self.secondary())
    }

    /// Requests a backup now. Returns the number of the run that will include every hook acknowledged before
    /// this call, or `None` if backups are disabled or the worker's queue is full.
    pub fn now(&self) -> Option<u64> {
        let run = self.shared.need_next_run();
        self.send(BackupRequest::Now).then_some(run)
    }

    /// Requests a backup in every store ahead of the schedule. Requests are merged and rate limited.
    pub fn request_early(&self, trigger: Trigger) {
        for store in self.stores().filter(|store| store.is_on()) {
            store.shared.need_next_run();
            let requested = &store.shared.requested[trigger as usize];
            // A full queue holds other requests, and their backups cover this one.
            if !requested.swap(true, Ordering::SeqCst) && !store.send(BackupRequest::Early(trigger))
            {
                requested.store(false, Ordering::SeqCst);
            }
        }
    }

    /// The number of runs that have begun in each store, for [`Backups::outcome_since`].
    pub fn begun(&self) -> Vec<u64> {
        self.stores().map(|store| store.runs().0).collect()
    }

    /// The outcome of the backups that began after `begun`: success if any store has one, an error if
    /// every store failed, and `None` until then.
    pub fn outcome_since(&self, begun: &[u64]) -> Option<Result<(), String>> {
        let runs = self.stores().map(|store| store.runs().2).zip(begun);
        let ended = runs.filter(|(last, begun)| last.run > **begun);
        let errors: Option<Vec<_>> = ended.map(|(last, _)| last.error).collect();
        match errors {
            None => Some(Ok(())),
            Some(errors) if errors.len() < begun.len() => None,
            Some(errors) => errors.into_iter().next().map(|(_, text)| Err(text)),
        }
    }

    /// What the newest backup of each store includes of a shard.
    pub fn coverage(&self, shard: ShardId) -> Vec<Coverage> {
        let of_store = |store: &Backups| {
            let shards = store.shared.coverage.lock();
            let shards = shards.unwrap_or_else(PoisonError::into_inner);
            shards.get(usize::from(shard.0)).copied()
        };
        self.stores().filter_map(of_store).collect()
    }

    fn send(&self, request: BackupRequest) -> bool {
        let requests = self.requests.as_ref();
        requests.is_some_and(|requests| requests.try_send(request).is_ok())
    }

    /// The readiness state of the newest backup in any store: `off`, `none` (no backup yet), `fresh`,
    /// or `stale` (older than `backup.max_age_ms`).
    pub fn word(&self, now_ms: u64) -> &'static str {
        self.state(now_ms).word()
    }

    /// Whether the node has a backup in any store, and whether the newest is within `backup.max_age_ms`.
    pub fn state(&self, now_ms: u64) -> BackupState {
        let newest = self.stores().filter_map(Backups::newest);
        let newest_ms = newest.map(|(_, at_ms)| at_ms).max().unwrap_or(0);
        match (self.is_on(), newest_ms, self.shared.max_age_ms) {
            (false, ..) => BackupState::Off,
            (true, 0, _) => BackupState::NoneYet,
            (true, at, Some(max)) if now_ms.saturating_sub(at) > max => BackupState::Stale,
            _ => BackupState::Fresh,
        }
    }

    /// Whether the state of the backups allows the node to be ready.
    pub fn lets_serve(&self, now_ms: u64) -> bool {
        !self.shared.require_fresh
            || matches!(self.state(now_ms), BackupState::Off | BackupState::Fresh)
    }

    /// The numbers of runs begun and ended, and the result of the last run.
    pub fn runs(&self) -> (u64, u64, LastRun) {
        let shared = &self.shared;
        let last = shared.last.lock().unwrap_or_else(PoisonError::into_inner);
        (
            shared.begun.load(Ordering::SeqCst),
            shared.ended.load(Ordering::SeqCst),
            last.clone(),
        )
    }

    /// The number of the newest backup and when it began.
    pub fn newest(&self) -> Option<(u64, u64)> {
        let at_ms = self.shared.newest_ms.load(Ordering::SeqCst);
        let number = self.shared.newest_number.load(Ordering::SeqCst);
        (at_ms > 0).then_some((number, at_ms))
    }

    /// Takes the final backup of the closed shards in every store at once, and calls `tick` while it
    /// waits. Returns true if at least one store completed the backup within `timeout`.
    pub fn last(&self, timeout: Duration, tick: impl FnMut()) -> bool {
        self.last_on(&System::REAL, timeout, || (), tick, |_, _| None)
    }

    /// Shortens the final backup by copying what the open shards have so far. Returns a function that tells,
    /// without blocking, whether every store has finished that copy.
    pub fn copy_ahead(&self, system: &System) -> impl FnMut() -> bool + use<> {
        let mut pending = Vec::from_iter(self.stores().filter_map(|store| {
            store.shared.expects_restart.store(true, Ordering::SeqCst);
            store.shared.hurry(system);
            let (done, is_done) = sync_channel(1);
            store
                .send(BackupRequest::PrepareLast(done))
                .then_some(is_done)
        }));
        move || {
            pending.retain(|done| done.try_recv() == Err(TryRecvError::Empty));
            pending.is_empty()
        }
    }

    /// Takes the final backup like [`Backups::last`]. If backups are enabled, `meanwhile` runs during the backup.
    ///
    /// `gives_up` is called repeatedly with a store and its `CopyMark` from the start of this call. To end the wait
    /// for that store, it returns the number of bytes that remain to be copied.
    pub fn last_on(
        &self,
        system: &System,
        timeout: Duration,
        meanwhile: impl FnOnce(),
        mut tick: impl FnMut(),
        gives_up: impl Fn(&Backups, CopyMark) -> Option<u64>,
    ) -> bool {
        if !self.is_on() {
            return true;
        }
        let end = system.now() + timeout;
        let pending: Vec<_> = self
            .stores()
            .map(|store| (store.shared.mark(system), store.request_last(system)))
            .collect();
        meanwhile();
        let mut has_succeeded = false;
        for (store, (began, done)) in self.stores().zip(pending) {
            let end = wait(system, &done, end, &mut tick, || gives_up(store, began));
            store.shared.is_given_up.store(true, Ordering::SeqCst);
            match end {
                WaitEnd::Finished => {}
                WaitEnd::TimedOut => {
                    tracing::warn!("the final backup to {} timed out", store.place());
                }
                WaitEnd::GivenUp { lacking_bytes } => tracing::warn!(
                    "gave up the final backup to {}, because at least {} MiB remained and could not be uploaded \
                     in time; the intake log has those hooks, so a replacement recovers them",
                    store.place(),
                    lacking_bytes.div_ceil(1 << 20)
                ),
            }
            let has_ended = matches!(end, WaitEnd::Finished);
            has_succeeded |= has_ended && store.runs().2.error.is_none();
        }
        has_succeeded
    }

    fn request_last(&self, system: &System) -> Receiver<()> {
        self.shared.hurry(system);
        let (done, is_done) = sync_channel(1);
        if !self.send(BackupRequest::Last(done.clone()))
            && let Some(requests) = self.requests.clone()
        {
            // The queue of a stalled store is full. Waiting for it here would delay the other store.
            let (own, mut request) = (system.clone(), BackupRequest::Last(done));
            let _ = system.spawn("backup-last", move || {
                while let Err(std::sync::mpsc::TrySendError::Full(back)) =
                    requests.try_send(request)
                {
                    request = back;
                    own.sleep(Duration::from_millis(10));
                }
            });
        }
        is_done
    }
}

/// Why the wait for a final backup has ended.
#[derive(Clone, Copy)]
enum WaitEnd {
    Finished,
    TimedOut,
    GivenUp { lacking_bytes: u64 },
}

fn wait(
    system: &System,
    done: &Receiver<()>,
    end: Instant,
    tick: &mut impl FnMut(),
    gives_up: impl Fn() -> Option<u64>,
) -> WaitEnd {
    loop {
        tick();
        let left = system.until(end);
        match system.recv_timeout(done, left.min(Duration::from_millis(100))) {
            Ok(()) => return WaitEnd::Finished,
            Err(RecvTimeoutError::Timeout) if !left.is_zero() => {}
            Err(_) => return WaitEnd::TimedOut,
        }
        if let Some(lacking_bytes) = gives_up() {
            return WaitEnd::GivenUp { lacking_bytes };
        }
    }
}
