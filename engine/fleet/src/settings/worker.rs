//! The thread `fleet-settings`, which follows the settings log in the backup store and appends to it.
//!
//! It handles one request of the admin API at a time, and polls the log between them. An ordinary read only fetches new
//! entries. A *thorough* one also checks that the store still has the entries that this node has applied, and repairs
//! it. Core 0 stores the result and puts it into effect.
//!
//! A *pending* pause is in effect on this node but not in the log yet. The thread appends it as soon as it can.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use ankusa_backup::stores::SetupError;
use ankusa_commit::rows::Batch;
use ankusa_config::Config;
use ankusa_intake::Answering;
use ankusa_recovery::backup::owner;
use ankusa_ring::lock;
use ankusa_runtime::system::System;

use super::log::Remote;
use super::replica::{Proposal, Replica, Row};
use super::{Fault, PAUSE, PENDING_PAUSE, SOURCE, SettingsError, local};
use crate::place::{Place, SHARED};
use crate::{Fleet, Timeout, managed, startup};

/// How often a shared log is read, and the delay after a failure.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often the node checks that the store still has its log, in heartbeats.
const CHECK_HEARTBEATS: u32 = 3;

pub(super) enum Task {
    Sync,
    Rejoin,
    Commit(Proposal, Batch),
}

pub(crate) struct Request {
    pub(super) task: Task,
    pub(super) deadline: Instant,
    pub(super) reply: Answering<Result<u64, SettingsError>>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error(transparent)]
    Setup(#[from] SetupError),
    #[error(transparent)]
    Log(#[from] SettingsError),
}

struct Worker<'a> {
    fleet: &'a Fleet,
    replica: Replica,
    /// When the next thorough read is due.
    check_at: Instant,
}

/// Follows the log and handles requests until the process ends.
pub(crate) fn run(fleet: &Fleet, inbox: &Receiver<Request>) {
    fleet.wait_until_open();
    let rows = fleet.on_core(Duration::MAX, |core| {
        Box::pin(async move {
            core.home()
                .map(|home| local::read(&core.config(), &home.store.state()))
        })
    });
    let Ok(Ok(rows)) = rows else { return };
    let mut worker = Worker {
        fleet,
        replica: Replica::from_rows(rows, fleet.is_shared),
        check_at: fleet.system.now(),
    };
    loop {
        let is_thorough = fleet.system.now() >= worker.check_at;
        let is_current = worker.sync(is_thorough).is_ok() && worker.log_pending_pauses().is_ok();
        let heartbeat = fleet.sharing().heartbeat;
        let next = fleet.system.now()
            + match fleet.is_shared || !is_current {
                true => POLL_INTERVAL.min(heartbeat),
                false => heartbeat * CHECK_HEARTBEATS,
            };
        loop {
            match fleet.system.recv_timeout(inbox, fleet.system.until(next)) {
                Ok(request) => {
                    if !worker.handle(request) || fleet.system.now() >= next {
                        break;
                    }
                }
                Err(RecvTimeoutError::Timeout) => break,
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }
}

/// Runs `work` with the node's log. A node's own log is in its own prefix, because its access to the
/// store can be limited to that.
fn with_remote<T>(place: &Place, is_shared: bool, work: impl FnOnce(&Remote<'_>) -> T) -> T {
    let has_backups = || {
        let folder = place.folder(0, place.node());
        folder.as_bucket().is_some() || matches!(owner::read(&*folder), Ok(Some(_)))
    };
    work(&Remote {
        objects: place.objects(if is_shared { SHARED } else { place.node() }),
        keys: &place.keys,
        node: place.node(),
        is_shared,
        may_upload: &has_backups,
    })
}

/// Reads the log entries that the stored `rows` lack, and applies their changes to the catalog of managed sources.
pub(super) fn read_sources(
    config: &Config,
    rows: BTreeMap<String, Vec<u8>>,
) -> Result<(), ReadError> {
    let (place, is_shared) = (
        Place::open(&System::REAL, config)?,
        config.sharing.is_shared,
    );
    let replica = Replica::from_rows(rows, is_shared);
    for (key, value) in with_remote(&place, is_shared, |remote| replica.preview(remote))? {
        match (key.strip_prefix(SOURCE), value) {
            (Some(key), Some(row)) => {
                managed::load_row(config, key.as_bytes(), row.to_string().as_bytes());
            }
            (Some(key), None) => config.managed.set(key.into(), None),
            (None, _) => {}
        }
    }
    Ok(())
}

fn write_on_core(fleet: &Fleet, rows: Vec<Row>, batch: Batch) -> Result<(), SettingsError> {
    fleet.on_core(Duration::MAX, move |core| {
        Box::pin(async move { local::write(&core, rows, batch).await })
    })?
}

impl Worker<'_> {
    /// Runs and answers a request. Returns whether it succeeded.
    fn handle(&mut self, request: Request) -> bool {
        let result = match request.task {
            _ if self.fleet.system.now() >= request.deadline => Err(Timeout.into()),
            Task::Sync => self.sync(self.fleet.system.now() >= self.check_at),
            Task::Rejoin => {
                self.replica.leave();
                self.sync(true)
            }
            Task::Commit(proposal, batch) => self.commit(&proposal, batch, request.deadline),
        };
        let is_ok = result.is_ok();
        let number = self.replica.number();
        request.reply.answer(Ok(result.map(|()| number)));
        is_ok
    }

    fn sync(&mut self, is_thorough: bool) -> Result<(), SettingsError> {
        let fleet = self.fleet;
        let incarnation = fleet.node.keeper.facts().incarnation;
        let mut write = |rows| write_on_core(fleet, rows, Batch::default());
        let result = with_remote(&fleet.place(), fleet.is_shared, |remote| {
            if fleet.is_shared {
                fleet.check_store(&fleet.place())?;
            }
            (self.replica).sync(remote, is_thorough, incarnation, &mut write)
        });
        match &result {
            Ok(()) if is_thorough => {
                self.check_at =
                    self.fleet.system.now() + fleet.sharing().heartbeat * CHECK_HEARTBEATS;
            }
            Ok(()) => {}
            // Only a thorough read can show that the fault has ended.
            Err(_) => self.check_at = self.fleet.system.now(),
        }
        if result.is_ok() {
            startup::release_deliveries(fleet);
        }
        self.publish(result.as_ref().err());
        result
    }

    fn commit(
        &mut self,
        proposal: &Proposal,
        mut batch: Batch,
        deadline: Instant,
    ) -> Result<(), SettingsError> {
        let fleet = self.fleet;
        self.sync(true)?;
        loop {
            if self.fleet.system.now() >= deadline {
                return Err(Timeout.into());
            }
            let propose = |remote: &Remote<'_>| self.replica.propose(remote, proposal);
            if with_remote(&fleet.place(), fleet.is_shared, propose)? {
                break;
            }
            self.sync(false)?;
        }
        let incarnation = fleet.node.keeper.facts().incarnation;
        let mut write = |rows| write_on_core(fleet, rows, std::mem::take(&mut batch));
        let written = self.replica.write(fleet.is_shared, incarnation, &mut write);
        self.publish(written.as_ref().err());
        written?;
        // The log now has the pauses of these sinks, so they are no longer pending.
        let pending = fleet.config().managed.pauses().pending();
        let sinks = proposal.changes.iter().filter_map(|(key, value)| {
            let sink = key.strip_prefix(PAUSE)?;
            (pending.contains(sink) && *value == Some(true.into())).then_some(sink)
        });
        let rows: Vec<Row> = sinks
            .map(|sink| (format!("{PENDING_PAUSE}{sink}"), None))
            .collect();
        match rows.is_empty() {
            true => Ok(()),
            false => write_on_core(fleet, rows, Batch::default()),
        }
    }

    fn log_pending_pauses(&mut self) -> Result<(), SettingsError> {
        for sink in self.fleet.config().managed.pauses().pending() {
            let proposal = Proposal {
                changes: super::pauses::changes(&sink, Some(true), true).into(),
                expected: None,
            };
            self.commit(
                &proposal,
                Batch::default(),
                self.fleet.system.now() + super::TIMEOUT,
            )?;
        }
        Ok(())
    }

    fn publish(&self, error: Option<&SettingsError>) {
        let Some(service) = &self.fleet.settings else {
            return;
        };
        let fault = error.map(|error| {
            let kind = match error {
                SettingsError::Fork(_) => Fault::Fork,
                SettingsError::Invalid(..)
                | SettingsError::Unusable(..)
                | SettingsError::Sinks(_) => Fault::Invalid,
                _ => Fault::Unavailable,
            };
            (kind, error.to_string())
        });
        let (conflicts, mut report) = (self.replica.conflicts(), lock(&service.report));
        match (&report.fault, &fault) {
            (old, Some((kind, text))) if old.as_ref().is_none_or(|(old, _)| old != kind) => {
                tracing::warn!("cannot follow the settings log: {text}");
            }
            (Some(_), None) => tracing::info!("the settings log is readable again"),
            _ => {}
        }
        for key in conflicts
            .iter()
            .filter(|key| !report.conflicts.contains(key))
        {
            tracing::warn!(
                "the settings log has another value for {key}; this node keeps its own until that setting is changed"
            );
        }
        report.was_read |= fault.is_none();
        report.number = self.replica.number();
        (report.fault, report.conflicts) = (fault, conflicts);
    }
}
