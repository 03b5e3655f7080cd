//! The thread `fleet-heartbeat`, which writes this node's heartbeats and lists those of the others. It runs only with
//! `fleet.shared`.
//!
//! A *heartbeat* is a signed object in the backup store, with the node's URL, counts and settings. Its number is the
//! time in milliseconds, raised if necessary so that it exceeds all earlier ones. After the heartbeat of a clean stop,
//! no further one is sent.

use std::collections::{BTreeSet, HashSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use ankusa_host_loss::recent_losses::{self, RecentLoss};
use ankusa_jobs::backlog::{self, Backlog};
use ankusa_quarantine::unprotected;
use ankusa_ring::lock;
use ankusa_runtime::metrics::Metric;
use ankusa_runtime::names::SourceId;
use ankusa_runtime::objects::StoreError;

use super::directory::Directory;
use super::node::must_announce;
use super::profile::{LogName, Profile};
use super::{Heartbeat, LastSent, Unfinished, absence};
use crate::rescue::record::Stage;
use crate::{Fleet, peers};

/// How long a clean stop waits for its last heartbeat.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes and lists heartbeats until the process ends.
pub(crate) fn run(fleet: &Fleet) {
    fleet.wait_until_serving();
    let mut beat_at = fleet.system.now();
    let mut is_new = true;
    let mut signed = HashSet::new();
    loop {
        let (interval, now) = (fleet.sharing().heartbeat, fleet.system.now());
        let is_due = now >= beat_at;
        if is_due {
            beat_at = now + interval;
        }
        if let Err(error) =
            absence::note_serving(&fleet.config().node.data_dir, fleet.system.wall_ms())
        {
            let wait = Duration::from_secs(3600);
            ankusa_limits::log_limited!(warn, wait, %error, "cannot write served-at in the data directory");
        }
        let result = round(fleet, is_due, is_new);
        if result.is_ok() && std::mem::take(&mut is_new) {
            let membership = fleet.membership();
            let _ = fleet.on_core(Duration::ZERO, move |core| {
                Box::pin(async move { drop(peers::synchronize(&core, &membership).await) })
            });
        }
        if result.is_ok() && is_due && fleet.place().keys.has_several() && fleet.is_leader() {
            // The next round repeats what has failed.
            drop(sign_again(fleet, &mut signed));
        }
        if is_due || result.is_err() {
            let error = result.err().map(|error| error.to_string());
            let old = std::mem::replace(&mut *lock(&fleet.registry.error), error.clone());
            if let (None, Some(error)) = (old, error) {
                tracing::warn!("cannot exchange heartbeats: {error}");
            }
        }
        cover_down_periods(fleet);
        fleet.rescues.wake();
        let wait = beat_at.saturating_duration_since(fleet.system.now());
        fleet.registry.wake.wait(&fleet.system, wait);
    }
}

/// Marks the periods in which this node was down as *covered* where another node was running and could take the hooks.
fn cover_down_periods(fleet: &Fleet) {
    for (id, node) in fleet.registry.view().iter() {
        if *id != fleet.id
            && let Some(since_ms) = node
                .heartbeat
                .as_ref()
                .and_then(|beat| beat.running_since_ms)
        {
            // The number of a heartbeat is its time.
            fleet.gaps.record().cover(since_ms..node.beat);
        }
    }
}

fn round(fleet: &Fleet, is_due: bool, is_first: bool) -> Result<(), StoreError> {
    if is_first {
        // The first number must be above those of an earlier process, whatever its clock said.
        fleet.registry.list(fleet, false)?;
    }
    if is_due || is_first {
        fleet.check_store(&fleet.place())?;
        send(fleet, false)?;
    }
    let (own, place) = (fleet.registry.list(fleet, false)?, fleet.place());
    let directory = Directory::of(&place);
    if !own.retirements.is_empty() && !fleet.is_retiring() {
        directory.remove_retirements(&fleet.id)?;
    }
    directory.prune(&fleet.id, &own)
}

/// Writes finished rescues and retirements again if they have another key's signature, so that they
/// stay valid after that key is removed. `signed` holds those that were checked.
fn sign_again(fleet: &Fleet, signed: &mut HashSet<(String, [u64; 2])>) -> Result<(), StoreError> {
    let place = fleet.place();
    let directory = Directory::of(&place);
    for (id, node) in fleet.registry.view().iter() {
        let numbers @ [rescue, retired] = [node.rescue_number, node.retirement_number];
        if signed.contains(&(id.clone(), numbers)) {
            continue;
        }
        if let Some(record) = node
            .rescue
            .as_ref()
            .filter(|record| record.stage != Stage::Running)
            && !directory.has_current_key(id, "rescue", rescue)?
        {
            directory.append_rescue(id, rescue, record)?;
        }
        if let Some(retirement) = &node.retirement
            && !directory.has_current_key(id, "retired", retired)?
        {
            directory.add_retirement(id, retired + 1, retirement)?;
        }
        signed.insert((id.clone(), numbers));
    }
    Ok(())
}

/// Writes a heartbeat. Sends nothing if the cores do not answer, or if another process has taken over the ID.
fn send(fleet: &Fleet, is_stopped: bool) -> Result<(), StoreError> {
    let Some(heartbeat) = describe(fleet, is_stopped).filter(|_| !fleet.is_superseded()) else {
        return Ok(());
    };
    let listed = fleet.registry.view().get(&fleet.id).map_or(0, |n| n.beat);
    let mut sent = fleet.system.lock(&fleet.registry.sent);
    if sent.is_final {
        return Ok(());
    }
    let number = (sent.number.max(listed) + 1).max(fleet.system.wall_ms());
    *sent = LastSent {
        number,
        is_final: is_stopped,
    };
    let view = fleet.registry.view();
    let announces = must_announce(&view, &fleet.id, number, &heartbeat.digest());
    Directory::of(&fleet.place()).add_heartbeat(&fleet.id, number, &heartbeat, announces)?;
    Ok(())
}

/// Sends the last heartbeat, after the final backup. Blocking.
pub fn stop(fleet: &std::sync::Arc<Fleet>) {
    if fleet.is_shared && fleet.is_serving() {
        let (done, is_done) = std::sync::mpsc::channel();
        let work = move |fleet: &Fleet| drop(done.send(send(fleet, true)));
        if fleet.spawn("fleet-stop", work).is_ok() {
            drop(fleet.system.recv_timeout(&is_done, STOP_TIMEOUT));
        }
    }
}

impl Fleet {
    /// The name and identity of this node's intake log. Nodes with the same value can read each other's log records.
    pub fn intake_log(&self) -> Option<LogName> {
        let name = self.node.intake.as_ref()?.topic.name.clone();
        // In a bucket, each node has a log of its own.
        let identity = self.node.keeper.facts().intake_log;
        Some((name, identity.filter(|_| !self.config().has_bucket_log())))
    }

    /// The heartbeat that this node would send now. Blocking.
    pub fn describe(&self) -> Option<Heartbeat> {
        describe(self, false)
    }
}

/// The parts of a heartbeat that must be read on a core.
struct CoreReport {
    sinks: Vec<Backlog>,
    quarantined: u64,
    quarantined_not_backed_up: u64,
    unfinished: Unfinished,
    losses: Vec<RecentLoss>,
    /// The sources with an ordered sink that have recently accepted a hook.
    ordered_sources: BTreeSet<SourceId>,
}

/// Builds this node's heartbeat. `None` if a core does not answer.
fn describe(fleet: &Fleet, is_stopped: bool) -> Option<Heartbeat> {
    // The newest backup is read before the counts, so that the counts are never older than the backup that the
    // heartbeat names.
    let backup = fleet.node.backups.newest();
    let health = fleet.node.health.clone();
    let backups = fleet.node.backups.clone();
    let losses = fleet.node.losses.clone();
    let report = fleet.on_core(backlog::TIMEOUT, move |core| {
        Box::pin(async move {
            let (sinks, registry) = (backlog::of_node(&core).await, core.registry());
            let quarantined = registry.total(Metric::QuarantineHooks, 0);
            let quarantined_not_backed_up = match registry.total(Metric::QuarantineNotBackedUp, 0) {
                gauge if gauge == 0 || core.intake().is_some() => 0,
                gauge => unprotected::recount(&core, &backups).await.unwrap_or(gauge),
            };
            let ordered_sources = health.ordered_sources();
            Some(CoreReport {
                sinks: sinks.ok()?,
                quarantined,
                quarantined_not_backed_up,
                unfinished: Unfinished::of_core(&core),
                losses: recent_losses::of_core(&core, &losses),
                ordered_sources,
            })
        })
    });
    let CoreReport {
        sinks,
        quarantined,
        quarantined_not_backed_up,
        unfinished,
        losses,
        ordered_sources: mut active,
    } = report.ok()??;
    let waiting = sinks.iter().filter(|sink| sink.waiting > 0);
    active.extend(waiting.map(|sink| SourceId::owned(&sink.tenant, &sink.source)));
    let (config, place, intake) = (fleet.config(), fleet.place(), fleet.node.intake.as_ref());
    let sources = place.keys.tag(&[b"sources", &config.sources_fingerprint()]);
    let pull_unreached = lock(&fleet.registry.pull_unreached).clone();
    Some(Heartbeat {
        url: config.advertise_url(),
        pull_url: config.pull_port().map(|port| port.advertise_url),
        pull_unreached,
        version: env!("CARGO_PKG_VERSION").into(),
        interval_ms: config.sharing.heartbeat.as_millis() as u64,
        sources: (place.keys.id().into(), sources),
        configuration: Some(fleet.configuration.shared_number.load(Ordering::SeqCst))
            .filter(|number| *number > 0),
        is_stopped,
        is_unready: fleet.registry.is_unready.load(Ordering::Relaxed),
        partition: intake.and(fleet.node.keeper.facts().intake_partition),
        at_ms: fleet.system.wall_ms(),
        running_since_ms: fleet.node.health.uptime().running_since_ms(),
        waiting: sinks.iter().map(|sink| sink.waiting).sum(),
        dead: sinks.iter().map(|sink| sink.dead).sum(),
        quarantined,
        quarantined_not_backed_up,
        may_quarantine: Some(intake.is_none() && config.may_quarantine()),
        unfinished: Some(unfinished),
        losses,
        profile: Some(Profile::of(&config, fleet.intake_log(), &active)),
        backup,
        log_retention_ms: intake.and_then(|intake| intake.adapter.retention_ms()),
    })
}
