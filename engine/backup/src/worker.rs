//! The thread that takes the backups of one store: it waits until one is due, copies the shards and writes the
//! manifest.
//!
//! A backup is due every `backup.interval_ms`, or earlier on a [`BackupRequest`]. A *run* is one attempt, and its
//! result goes to [`Shared`]. The *manifest* lists the files of a backup. It is written last, so a failed run leaves
//! no incomplete backup. The *prefix* is the node's folder in the store.
//!
//! Blocking; runs at a lower priority than the cores.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use ankusa_config::Config;
use ankusa_cores::Message;
use ankusa_cores::shard::home::HomeKeeper;
use ankusa_recovery::backup::{
    MANIFEST_FORMAT, Manifest, Owner, Prefix, SendError, Sent, SigningKey, hex,
};
use ankusa_recovery::restore::search::newest_in_other_prefix;
use ankusa_ring::lock;
use ankusa_runtime::mesh::Mesh;
use ankusa_runtime::metrics::{BackupResult, Metric, Registry};
use ankusa_runtime::system::System;
use ankusa_wal::{Seq, planted};

use super::copy::{Copies, ShardEnd};
use super::early::EarlyBackups;
use super::last_run::{self, RunInfo};
use super::stores::{Role, SetupError, Store, names_of};
use super::throttle::PIN_TIMEOUT;
use crate::{BackupRequest, Completed, Conflict, Coverage, LastRun, Shared};

/// The nice value of backup threads. The cores have 0.
const NICE: i32 = 10;
/// The time slice of backup threads. From Linux 6.12, a thread with the shorter default slice
/// preempts them as soon as it wakes.
const SLICE_NS: u64 = 10_000_000;
/// The longest wait after a failed backup.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The inputs of a worker.
pub(super) struct Parts {
    pub(super) system: System,
    pub(super) config: Arc<Config>,
    pub(super) store: Store,
    pub(super) key: SigningKey,
    pub(super) home: HomeKeeper,
    pub(super) mesh: Mesh<Message>,
    pub(super) registry: Arc<Registry>,
    pub(super) shared: Arc<Shared>,
    pub(super) inbox: Receiver<BackupRequest>,
    pub(super) pins: ankusa_cores::PerCore<crate::pins::Pins>,
    pub(super) before_checkpoint: crate::BeforeCheckpoint,
}

/// Why a backup failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum RunError {
    #[error("{0}")]
    Send(#[from] SendError),
    #[error("shard {0}: cannot take a checkpoint: {1}")]
    Checkpoint(u16, String),
    #[error(
        "backup_too_slow: shard {shard} was not copied within {minutes} minutes. The next backup reuses the \
         objects already copied. Check the throughput of the store",
        shard = .0,
        minutes = PIN_TIMEOUT.as_secs() / 60
    )]
    TooSlow(u16),
    #[error("shard {0}: cannot run the thread that copies it: {1}")]
    Thread(u16, std::io::Error),
}

impl RunError {
    fn conflict(&self) -> Option<Conflict> {
        match self {
            RunError::Send(SendError::Ahead { .. } | SendError::Foreign { .. }) => {
                Some(Conflict::OtherHooks)
            }
            RunError::Send(SendError::Shared { .. }) => Some(Conflict::Shared),
            _ => None,
        }
    }

    fn word(&self) -> &'static str {
        match self {
            RunError::Send(error) => error.word(),
            RunError::Checkpoint(..) => "checkpoint",
            RunError::TooSlow(_) => "backup_too_slow",
            RunError::Thread(..) => "io",
        }
    }
}

/// Opens a store from a low-priority thread, so that the store's I/O thread inherits that priority.
pub(super) fn open_store(
    system: &System,
    config: &Config,
    role: Role,
) -> Result<Store, SetupError> {
    if system.simulator().is_some() {
        return Store::open(system, config, role);
    }
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || {
            lower_priority();
            Store::open(system, config, role)
        });
        let thread = thread.map_err(|error| SetupError::Client(role.key(), error))?;
        thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

pub(super) fn start(parts: Parts) -> std::io::Result<()> {
    parts.system.clone().spawn("backup", move || {
        if parts.system.simulator().is_none() {
            lower_priority();
        }
        Worker::new(parts).run();
    })
}

/// Makes the calling thread a batch thread, which does not preempt others when it wakes.
fn lower_priority() {
    let attributes = libc::sched_attr {
        size: size_of::<libc::sched_attr>() as u32,
        sched_policy: libc::SCHED_BATCH as u32,
        sched_flags: 0,
        sched_nice: NICE,
        sched_priority: 0,
        sched_runtime: SLICE_NS,
        sched_deadline: 0,
        sched_period: 0,
    };
    #[expect(unsafe_code, reason = "std does not set priorities")]
    // SAFETY: the call only reads the structure, which states its own size. 0 is the calling thread.
    let done = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
    if done != 0 {
        tracing::warn!("cannot lower the priority of the backup thread");
    }
}

struct Worker {
    parts: Parts,
    prefix: Prefix,
    /// Where each shard ended in the last backup of this process.
    last_ends: Vec<Option<ShardEnd>>,
    /// The numbers of the successful runs whose backups will still be among the newest `backup.keep` after the next
    /// backup, oldest first.
    kept_runs: VecDeque<u64>,
    early: EarlyBackups,
    /// The next backup is the final one of a clean stop.
    is_final: bool,
    /// Whether the last attempt of this process to write `last-run.json` has succeeded.
    is_run_recorded: bool,
}

impl Worker {
    fn new(parts: Parts) -> Worker {
        let facts = parts.home.facts();
        let mut writer = [0; 8];
        parts.system.fill_random(&mut writer);
        if let Some(location) = crate::location(&parts.system, &parts.config.node.data_dir) {
            writer[..location.len()].copy_from_slice(&location);
        }
        let me = Owner {
            format: MANIFEST_FORMAT,
            node: parts.config.store_prefix(),
            store: facts.uuid,
            incarnation: facts.incarnation,
            writer: parts.shared.writer.get_or_init(|| hex(&writer)).clone(),
            since_ms: parts.system.wall_ms(),
        };
        let folder = parts.store.objects.folder(&me.node);
        let mut prefix = Prefix::new(
            folder,
            parts.key.clone(),
            me,
            parts.config.backup.keep as usize,
        );
        let file = format!("backup-ahead-{}.json", parts.store.role.name());
        prefix.set_rollback_file(parts.config.node.data_dir.join(file));
        prefix.set_node_name(&parts.config.node.name);
        prefix.defer_pruning_when(Arc::clone(&parts.shared.expects_restart));
        prefix.report_own_incarnation(Arc::clone(&parts.shared.follows_own_incarnation));
        Worker {
            last_ends: Vec::new(),
            kept_runs: VecDeque::new(),
            early: EarlyBackups::default(),
            is_final: false,
            is_run_recorded: false,
            prefix,
            parts,
        }
    }

    fn run(mut self) {
        match self.prefix.newest() {
            Ok(Some(newest)) => {
                let next_seqs = newest.shards.iter().map(|shard| Seq(shard.next_seq));
                self.set_coverage(next_seqs, Some(newest.made_at_ms));
                self.record_success(newest.number, newest.began_at_ms);
            }
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot read the backups in {}", self.prefix.describe())
            }
        }
        let mut due: Option<Instant> = None;
        let interval = Duration::from_millis(self.parts.config.backup.interval_ms);
        loop {
            // A requested backup can make the next one due earlier. Before `Begin`, nothing is due, and the first
            // backup covers all earlier requests.
            due = due.map(|due| self.early.due().map_or(due, |early| early.min(due)));
            let left = due.map_or(interval, |due| {
                due.saturating_duration_since(self.parts.system.now())
            });
            match self.parts.system.recv_timeout(&self.parts.inbox, left) {
                Ok(BackupRequest::Begin) => due = Some(self.parts.system.now()),
                Ok(BackupRequest::Now) => {
                    let next = self.back_up();
                    due = due.map(|_| next);
                }
                Ok(BackupRequest::Early(trigger)) => {
                    if self.parts.shared.requested[trigger as usize].load(Ordering::SeqCst) {
                        self.early.request(trigger, self.parts.system.now());
                    }
                }
                Ok(BackupRequest::PrepareLast(done)) => {
                    self.prepare_last();
                    let _ = done.try_send(());
                }
                Ok(BackupRequest::Last(_))
                    if planted!(StopOnlyCopiesAhead)
                        && self.parts.shared.expects_restart.load(Ordering::SeqCst) =>
                {
                    return;
                }
                Ok(BackupRequest::Last(done)) => {
                    self.is_final = true;
                    self.back_up();
                    let _ = done.try_send(());
                    return;
                }
                Err(RecvTimeoutError::Timeout) => {
                    if due.is_some_and(|due| due <= self.parts.system.now()) {
                        due = Some(self.back_up());
                    }
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn record_success(&self, number: u64, began_at_ms: u64) {
        let shared = &self.parts.shared;
        shared.newest_number.store(number, Ordering::SeqCst);
        shared.newest_ms.store(began_at_ms.max(1), Ordering::SeqCst);
    }

    /// Adds a successful run to `kept_runs`. Advances `Shared::oldest_run` once the older backups have been deleted.
    fn record_kept(&mut self, run: u64) {
        self.kept_runs.push_back(run);
        if self.kept_runs.len() as u64 >= self.parts.config.backup.keep
            && let Some(oldest) = self.kept_runs.pop_front()
            && self.prefix.is_pruned()
        {
            self.parts.shared.oldest_run.store(oldest, Ordering::SeqCst);
        }
    }

    fn set_coverage(&self, next_seqs: impl Iterator<Item = Seq>, made_at_ms: Option<u64>) {
        let shards = next_seqs.map(|next_seq| Coverage {
            next_seq,
            made_at_ms,
        });
        let coverage = self.parts.shared.coverage.lock();
        *coverage.unwrap_or_else(PoisonError::into_inner) = shards.collect();
    }

    /// Writes [`RunInfo`] after the first backup of this process and after its final one.
    fn record_run(&mut self, number: u64) {
        // The file is always written after backup number 1, because the prefix may have been emptied or set aside.
        if self.is_run_recorded && !self.is_final && number > 1 {
            return;
        }
        let (config, writer) = (&self.parts.config, self.parts.shared.writer.get());
        let writer = writer.map_or("", String::as_str);
        let info = RunInfo::new(config, writer, self.is_final.then_some(number));
        let written = info.write(&*self.parts.store.objects.folder(&config.store_prefix()));
        self.is_run_recorded = written
            .inspect_err(
                |error| tracing::warn!(%error, "cannot write last-run.json to the backup store"),
            )
            .is_ok();
    }

    /// Reopens the store if a reload has changed the credentials.
    fn apply_reload(&mut self) {
        let parts = &mut self.parts;
        let reloaded = parts.shared.reloaded.lock();
        let reloaded = reloaded.unwrap_or_else(PoisonError::into_inner).take();
        let Some(config) = reloaded.filter(|config| !config.has_backup_stores_of(&parts.config))
        else {
            return;
        };
        match Store::open(&parts.system, &config, parts.store.role) {
            Ok(store) => {
                self.prefix
                    .set_folder(store.objects.folder(&config.store_prefix()));
                (parts.store, parts.config) = (store, config);
            }
            Err(error) => tracing::error!("{error}. The previous credentials stay in use"),
        }
    }

    /// Copies the shards that have changed, so that the final backup has less to copy. A failure is only logged,
    /// because the final backup copies whatever is missing.
    fn prepare_last(&mut self) {
        // Without a successful backup, this process may not own the prefix, or the store may hang.
        if self.last_ends.is_empty() {
            return;
        }
        self.apply_reload();
        self.prefix.set_facts(&self.parts.home.facts());
        self.prefix.set_newer_backup(None);
        let copied = self.prefix.copy_ahead(self.parts.system.wall_ms(), |run| {
            Copies::new(&self.parts, run).add_changed(&self.last_ends)
        });
        if let Err(error) = copied {
            tracing::warn!("cannot prepare the final backup: {error}");
        }
    }

    /// Takes one backup and returns when the next is due.
    fn back_up(&mut self) -> Instant {
        let mut next =
            self.parts.system.now() + Duration::from_millis(self.parts.config.backup.interval_ms);
        self.apply_reload();
        let shared = Arc::clone(&self.parts.shared);
        let run = shared.begun.fetch_add(1, Ordering::SeqCst) + 1;
        self.early.begin(self.parts.system.now());
        for requested in &shared.requested {
            requested.store(false, Ordering::SeqCst);
        }
        let began_at_ms = self.parts.system.wall_ms();
        *lock(&shared.running) = Some(shared.mark(&self.parts.system));
        let result = self.attempt(began_at_ms);
        *lock(&shared.running) = None;
        let mut last = LastRun {
            run,
            began_at_ms,
            ended_at_ms: self.parts.system.wall_ms(),
            ..LastRun::default()
        };
        let counted = match result {
            Ok(sent) => {
                let ends = self.last_ends.iter().flatten();
                self.set_coverage(ends.map(|end| end.next_seq), None);
                self.record_run(sent.number);
                self.record_kept(run);
                *lock(&shared.completed) = Some(Completed {
                    run,
                    bytes_whole: sent.bytes_whole,
                    copied_bytes: shared.copied_bytes.load(Ordering::Relaxed),
                });
                self.record_success(sent.number, began_at_ms);
                (last.number, last.bytes) = (Some(sent.number), sent.bytes);
                last.bytes_whole = sent.bytes_whole;
                tracing::debug!(
                    number = sent.number,
                    bytes = sent.bytes,
                    objects = sent.objects,
                    removed = sent.removed,
                    ms = last.ended_at_ms.saturating_sub(began_at_ms),
                    "backed up"
                );
                BackupResult::Ok
            }
            Err(error) => {
                next = next.min(self.parts.system.now() + RETRY_DELAY);
                self.last_ends.clear();
                let (role, place) = (self.parts.store.role, &shared.place);
                let text = format!("backup to {place} failed: {error}");
                let text = self.parts.config.in_commands(&text);
                tracing::error!(store = role.name(), place, "{text}");
                last.error = Some((error.word(), text));
                last.conflict = error.conflict();
                self.parts
                    .registry
                    .node_add(Metric::BackupStoreFailures, role as usize, 1);
                BackupResult::Failed
            }
        };
        let registry = &self.parts.registry;
        registry.node_add(Metric::BackupRuns, counted as usize, 1);
        *shared.last.lock().unwrap_or_else(PoisonError::into_inner) = last;
        shared.ended.fetch_add(1, Ordering::SeqCst);
        next
    }

    fn attempt(&mut self, began_at_ms: u64) -> Result<Sent, RunError> {
        let Worker {
            parts,
            prefix,
            last_ends,
            ..
        } = self;
        // Reread the store's facts: the intake log's identity and a new incarnation may have been recorded
        // since startup.
        let mut facts = parts.home.facts();
        prefix.set_facts(&facts);
        if let Some(id) = facts
            .intake_node
            .as_ref()
            .filter(|_| last_ends.is_empty() && parts.config.intake.is_none())
            && let Err(error) = last_run::leave_dual(&*parts.store.objects.folder(id), &facts)
        {
            tracing::warn!(%error, "cannot record the return to disk mode in the backup store");
        }
        // Look for a newer backup in the node's other prefix only before the first backup and after a failed one.
        // `last_ends` is empty in exactly those cases.
        let newer = last_ends.is_empty().then(|| newer_backup(parts));
        prefix.set_newer_backup(newer.flatten());
        last_ends.resize(usize::from(facts.shards), None);
        let mut run = prefix.begin(began_at_ms)?;
        Copies::new(parts, &mut run).add_all(last_ends)?;
        // The store can have been upgraded while the shards were copied.
        facts.format = parts.home.facts().format;
        let sent = run.finish(&facts, parts.system.wall_ms())?;
        record_location(parts);
        Ok(sent)
    }
}

/// A node can have one prefix for `disk` mode and another for `dual` mode. Returns its newest backup if that is in the
/// prefix that is not in use. An unreadable prefix of another node must not prevent backups, so an error is only
/// logged.
fn newer_backup(parts: &Parts) -> Option<Manifest> {
    let found = newest_in_other_prefix(&*parts.store.objects, &parts.key, &names_of(&parts.config));
    found.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot check for newer backups from before a mode switch");
        None
    })
}

/// Records the store's location in `store.json`, so that an unmounted directory is detected after a
/// restart.
fn record_location(parts: &Parts) {
    let line = parts.store.role as usize;
    if let Err(error) = parts.home.note_backup_store(line, &parts.shared.place) {
        tracing::warn!("cannot record the backup location in store.json: {error}");
    }
}
