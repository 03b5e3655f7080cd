//! Takes a node out of service: it drains, stops, waits until a peer has rescued what is left, and
//! leaves a signed retirement.
//!
//! A *retirement* is an object in the backup store that says that other nodes have all undelivered hooks of a node. A
//! *rescue* is the copying of those hooks. The *mark* is a file in the retired node's data directory, which makes its
//! next start drop the hooks that were taken over.
//!
//! [`begin`] runs on a core. [`finish`] and [`other`] block, so they must not.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ankusa_config::Config;
use ankusa_cores::log::Pass;
use ankusa_cores::{Core, Event, ask};
use ankusa_jobs::backlog;
use ankusa_ring::lock;
use ankusa_runtime::objects::StoreError;
use ankusa_runtime::states::PeerState;
use ankusa_wal::disk::flush;
use ankusa_wal::{Host, TaskClass};
use serde::{Deserialize, Serialize};

use super::Fleet;
use super::registry::directory::Directory;
use super::registry::{self, Node, Unfinished};
use super::rescue::record::{BackupId, Record, Stage};

/// In the data directory from the stop of a retiring node until it serves again.
const MARK_FILE: &str = "retired";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the stopped node waits for the command to fetch the result.
const RESULT_TIMEOUT: Duration = Duration::from_secs(5);

/// States that other nodes have all undelivered hooks of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Retirement {
    /// The number of the node's last heartbeat.
    pub(super) heartbeat: u64,
    /// The number of its newest backup in each store.
    pub(super) backups: Vec<Option<u64>>,
    /// The node does not know of its retirement, so its rescuer still watches the intake log.
    #[serde(default)]
    pub(super) is_watched: bool,
    /// No operator has asked for it.
    #[serde(default)]
    pub(super) is_automatic: bool,
}

/// Why a node cannot be retired.
#[derive(Debug, thiserror::Error)]
pub enum RetireError {
    /// A request for the fleet's objects failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The backups cannot be read, or the mark in the data directory cannot be changed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The node's newest backup is not that of a clean stop.
    #[error("the final backup did not complete, so no other node can take over all hooks")]
    NoFinalBackup,
    /// The rescue has ended with these faults, so hooks may be missing.
    #[error("the rescue is incomplete: {0}")]
    Incomplete(String),
    /// The process was told to exit while it waited for the rescue.
    #[error("the node was stopped before its hooks were rescued")]
    Interrupted,
    /// The other node has no complete rescue, or has made a backup since.
    #[error("its hooks have not been rescued")]
    NotRescued,
}

/// How far this node's retirement is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The node reports that it is unready, and waits for its deliveries.
    Draining,
    /// The node shuts down and takes its final backup.
    Stopping,
    /// The node waits until a peer has copied the remaining hooks.
    AwaitingRescue,
    /// The retirement is stored, and the host can be removed.
    Done,
    /// The node has stopped, but is not retired, for this reason.
    Failed(String),
}

#[derive(Default)]
pub(super) struct Progress {
    step: Mutex<Option<Step>>,
    is_result_seen: AtomicBool,
}

impl Retirement {
    /// Whether the node has made no backup since. `numbers` are its newest.
    pub(super) fn covers(&self, numbers: &[Option<u64>]) -> bool {
        !registry::has_newer(&self.backups, numbers)
    }
}

impl Fleet {
    /// Whether `ankusa node retire` has asked this process to stop.
    pub fn is_retiring(&self) -> bool {
        lock(&self.retirement.step).is_some()
    }

    /// The current step, for the command that waits for the retirement. The process exits once the command has seen the
    /// last one.
    pub fn retirement_step(&self) -> Option<Step> {
        let step = lock(&self.retirement.step).clone();
        let is_last = matches!(step, Some(Step::Done | Step::Failed(_)));
        (self.retirement.is_result_seen).store(is_last, Ordering::SeqCst);
        step
    }

    fn set_step(&self, step: Step) {
        *lock(&self.retirement.step) = Some(step);
    }
}

/// Makes the node unready, waits up to `drain` for its deliveries, and then stops it.
pub fn begin(core: &Rc<Core>, fleet: &Arc<Fleet>, drain: Duration) {
    if fleet.is_retiring() {
        return;
    }
    fleet.set_step(Step::Draining);
    fleet
        .gaps
        .has_successor
        .store(true, std::sync::atomic::Ordering::Relaxed);
    tracing::info!("retiring: /ready returns 503, and the node stops when it has drained");
    let (host, core, fleet) = (core.host(), Rc::clone(core), Arc::clone(fleet));
    host.start(TaskClass::Dispatch, async move {
        ask::every_core(&core, ask::TIMEOUT, {
            let health = fleet.node.health.clone();
            move |core| {
                let health = health.clone();
                health.begin_drain(&core);
                Box::pin(async {})
            }
        })
        .await;
        let end = fleet.system.now() + drain;
        while fleet.system.now() < end {
            let is_idle = Unfinished::of_core(&core).is_empty();
            match backlog::of_node(&core).await {
                Ok(sinks) if is_idle && sinks.iter().all(|sink| sink.waiting == 0) => break,
                _ => core.host().sleep(POLL_INTERVAL).await,
            }
        }
        fleet.set_step(Step::Stopping);
        let _ = fleet.node.main_thread.send(Event::Signal(libc::SIGTERM));
    });
}

/// Completes the retirement after the final backup. `wait` sleeps, and returns false to give up.
/// Blocking.
pub fn finish(fleet: &Fleet, mut wait: impl FnMut(Duration) -> bool) -> Result<(), RetireError> {
    fleet.set_step(Step::AwaitingRescue);
    let result = loop {
        match try_finish(fleet) {
            Ok(true) => break Ok(()),
            Ok(false) => {}
            Err(error @ (RetireError::Store(_) | RetireError::Io(_))) => {
                ankusa_limits::log_limited!(warn, Duration::from_secs(30), "retiring: {error}");
            }
            Err(error) => break Err(error),
        }
        if !wait(fleet.sharing().heartbeat.min(POLL_INTERVAL * 4)) {
            break Err(RetireError::Interrupted);
        }
    };
    fleet.set_step(match &result {
        Ok(()) => Step::Done,
        Err(error) => Step::Failed(error.to_string()),
    });
    let (end, seen) = (
        fleet.system.now() + RESULT_TIMEOUT,
        &fleet.retirement.is_result_seen,
    );
    // Wait once more after the command has asked, so that the response is sent before the process exits.
    loop {
        let is_over = seen.load(Ordering::SeqCst) || fleet.system.now() >= end;
        if !wait(POLL_INTERVAL) || is_over {
            return result;
        }
    }
}

/// Requests a rescue if one is needed, and writes the retirement once it is complete. Returns false until then.
fn try_finish(fleet: &Fleet) -> Result<bool, RetireError> {
    let place = fleet.place();
    let found = place.backups(&fleet.id, &[])?;
    let backup = found.newest.filter(|backup| backup.is_final());
    let backup = backup.ok_or(RetireError::NoFinalBackup)?;
    let view = fleet.registry.refresh(fleet, false)?;
    let own = view.get(&fleet.id).cloned().unwrap_or_default();
    // A rescue is requested also for work other than hooks, so that its record names what no node takes over.
    let has_work = (own.heartbeat.as_ref()).is_some_and(|heartbeat| !heartbeat.holds_nothing());
    if backup.manifest.hooks() > 0 || (has_work && fleet.live_nodes().len() > 1) {
        let record = own.rescue.clone().unwrap_or_default();
        let is_current = record.cursor.backup == Some(BackupId::of(&backup.manifest));
        match record.stage {
            Stage::Complete if is_current && record.faults.is_empty() => {}
            Stage::Complete if is_current => {
                return Err(RetireError::Incomplete(record.faults.join("; ")));
            }
            Stage::Requested | Stage::Running if own.rescue.is_some() => return Ok(false),
            _ => {
                let request = Record {
                    stage: Stage::Requested,
                    ..Record::default()
                };
                Directory::of(&place).append_rescue(&fleet.id, own.rescue_number, &request)?;
                return Ok(false);
            }
        }
    }
    super::counts::save_own(fleet, &backup);
    write_mark(&fleet.config())?;
    write(fleet, &fleet.id, &own, found.numbers, Kind::Final)?;
    remove_log(fleet, &fleet.id, |log| {
        ankusa_backup::log_trim::first_needed(&backup.manifest, log)
    });
    Ok(true)
}

/// Retires another node, whose rescue is complete. Blocking.
pub fn other(fleet: &Fleet, id: &str) -> Result<(), RetireError> {
    let view = fleet.registry.refresh(fleet, false)?;
    let node = view.get(id).ok_or(RetireError::NotRescued)?;
    let numbers = fleet.place().backup_numbers(id)?;
    match (node.state(), &node.rescue) {
        (PeerState::Retired, Some(record)) if node.is_missed() => {
            Ok(write(fleet, id, node, record.backups.clone(), Kind::Final)?)
        }
        (PeerState::Retired, _) => Ok(()),
        (PeerState::Rescued, Some(record)) if !registry::has_newer(&record.backups, &numbers) => {
            let kind = if fleet.is_shared {
                Kind::Watched
            } else {
                Kind::Final
            };
            Ok(write(fleet, id, node, numbers, kind)?)
        }
        _ => Err(RetireError::NotRescued),
    }
}

/// How a retirement came about, which decides the flags of `Retirement`.
///
/// `Watched` is an operator's retirement of another node of a fleet. That node may still run, so its rescuer keeps
/// checking its intake log. `Automatic` ends such checks for a node that no operator has retired. `Final` is any other
/// retirement.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Kind {
    Final,
    Watched,
    Automatic,
}

pub(super) fn write(
    fleet: &Fleet,
    id: &str,
    node: &Node,
    backups: Vec<Option<u64>>,
    kind: Kind,
) -> Result<(), StoreError> {
    let retirement = Retirement {
        heartbeat: node.beat,
        backups,
        is_watched: kind == Kind::Watched,
        is_automatic: kind == Kind::Automatic,
    };
    let number = (node.beat.max(node.retirement_number + 1)).max(fleet.system.wall_ms());
    Directory::of(&fleet.place()).add_retirement(id, number, &retirement)?;
    if kind != Kind::Watched && id != fleet.id {
        remove_rescued_log(fleet, id, node);
    }
    fleet.registry.refresh(fleet, false).map(drop)
}

/// Deletes the records that a complete rescue has copied.
pub(super) fn remove_rescued_log(fleet: &Fleet, id: &str, node: &Node) {
    let rescue = node
        .current_rescue()
        .filter(|record| record.stage == Stage::Complete);
    if let Some(Record { cursor, .. }) = rescue {
        remove_log(fleet, id, |log| {
            cursor
                .ranges
                .first()
                .filter(|_| cursor.log == log)
                .map_or(0, |range| range.below)
        });
    }
}

/// Deletes a retired node's records from an intake log in `backup.store`. `taken_over` gives, for the log's
/// identity, the position below which other nodes have the hooks.
fn remove_log(fleet: &Fleet, id: &str, taken_over: impl FnOnce(&str) -> u64) {
    let Some(log) = fleet
        .node
        .intake
        .as_ref()
        .and_then(|intake| intake.adapter.bucket())
    else {
        return;
    };
    let prefix = log.of_node(id).prefix();
    if let Err(error) = prefix
        .identity()
        .and_then(|log| prefix.trim(taken_over(&log.unwrap_or_default()), Pass::Full))
    {
        tracing::warn!(
            node = id,
            "the intake log of the retired node stays in {}: {error}",
            prefix.describe()
        );
    }
}

fn mark(config: &Config) -> PathBuf {
    config.node.data_dir.join(MARK_FILE)
}

pub(super) fn write_mark(config: &Config) -> io::Result<()> {
    flush::sync_all(&std::fs::File::create(mark(config))?)?;
    flush::sync_all(&std::fs::File::open(&config.node.data_dir)?)
}

pub(super) fn is_marked(config: &Config) -> bool {
    mark(config).exists()
}

/// Deletes this node's retirement, and then its mark. Blocking.
pub(super) fn end(fleet: &Fleet) -> Result<(), RetireError> {
    Directory::of(&fleet.place()).remove_retirements(&fleet.id)?;
    match std::fs::remove_file(mark(&fleet.config())) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
        // IMPORTANT: the deletion must be durable. If the mark came back after a crash, the next start could drop the
        // hooks that the node has accepted since.
        _ => Ok(flush::sync_all(&std::fs::File::open(
            &fleet.config().node.data_dir,
        )?)?),
    }
}
