//! Keeps the node's record of gaps current. A *gap* is a period in which an event may not have been stored, so that its
//! provider may have to send it again.
//!
//! A task on core 0 takes a sample of all cores every second. It moves the gaps of the requests that they have refused
//! into the record, and notes when each source was added. `unready` decides whether a failing `/ready` is a gap, and
//! `dropped` whether unverified requests were those of a provider. [`copy`] puts the record into the backups, and
//! [`settled`] stores which gaps an operator has dealt with.

pub mod copy;
mod dropped;
pub mod settled;
mod unready;

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ankusa_config::Config;
use ankusa_cores::{Core, ask};
use ankusa_runtime::gaps::{Cause, Gap, Record};
use ankusa_runtime::metrics::Metric;
use ankusa_wal::{Host, TaskClass};

use self::dropped::Dropped;
use self::unready::{Sample, Unready};
use super::readiness;
use crate::Health;

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval between samples while `/ready` fails. It is short enough to show whether requests still arrive.
const UNREADY_INTERVAL: Duration = Duration::from_millis(200);

/// Starts the task that keeps the record of gaps current. It does nothing on any core but core 0.
pub fn start(core: &Rc<Core>, health: &Health) {
    if core.index() == 0 {
        core.host()
            .start(TaskClass::Dispatch, run(Rc::clone(core), health.clone()));
    }
}

/// Moves the refusals of this core into the node's record.
pub fn flush(core: &Core) {
    if let Some(ingest) = core.ingest() {
        ingest.end_challenges(core.is_stopping());
        ingest.services.gaps.flush();
        // Also record the refusals of the startup thread, which still answers the connections that it accepted
        // before the cores began to serve.
        if let Some(refusals) = &ingest.services.startup_refusals {
            while ingest.record_startup_refusals(refusals) {}
        }
    }
}

/// Whether the node drains before a stop, and no other node is known to take over its requests.
fn is_draining_alone(core: &Core, health: &Health) -> bool {
    health.reports_drain(core) && !core.gaps().has_successor.load(Relaxed)
}

/// Notes that `/ready` has answered with 503, after which a load balancer may withhold requests. That can be a gap only
/// if the node has a fault, or if it drains before a stop and no other node takes its requests. A 503 during the start
/// is ignored, because the node's downtime is already recorded as a gap.
pub(crate) fn note_unready(core: &Core, health: &Health, has_fault: bool) {
    let gaps = core.gaps();
    let is_draining = is_draining_alone(core, health);
    gaps.was_unready.fetch_or(has_fault || is_draining, Relaxed);
    // Record the gap of a drain now, because the process may end before the next sample.
    if is_draining && !gaps.is_unready.load(Relaxed) {
        let now_ms = core.host().wall_ms();
        gaps.record()
            .unready
            .get_or_insert(Gap::new(Cause::Unready, now_ms..now_ms + 1));
    }
}

/// Whether a fault of the disk, the intake log or Redis can make the node refuse verified requests now.
pub fn has_fault(core: &Core, health: &Health) -> bool {
    !readiness::is_undisturbed(core, health)
        || core.registry().total(Metric::DedupeFleetDown, 0) > 0
}

/// Notes in `record` the sources that were added to the configuration file since the last call. Does nothing until
/// the node has begun to serve.
pub fn note_sources(record: &mut Record, config: &Config, now_ms: u64) {
    let Some(seen_ms) = record.sources_seen_ms else {
        return;
    };
    record.sources_seen_ms = Some(now_ms);
    for source in &config.catalog().in_file {
        // If a new source has had a few requests before it existed, they are taken to be the provider's test events,
        // and their gaps are removed. That does not hold in a fleet, where the provider may have been sending real
        // events to the source on another node.
        if record.note_existence(source.name.clone(), seen_ms) && !config.sharing.is_shared {
            record.forget_test_events(source.id());
        }
    }
}

async fn run(core: Rc<Core>, health: Health) {
    let gaps = core.gaps();
    let mut unready = Unready::new(core.host().wall_ms());
    let mut dropped = Dropped::default();
    loop {
        core.host()
            .sleep(if unready.is_open() {
                UNREADY_INTERVAL
            } else {
                INTERVAL
            })
            .await;
        if gaps.record().sources_seen_ms.is_none() && !core.is_stopping() {
            continue;
        }
        let answers = ask::every_core(&core, readiness::timeout(&core), {
            let health = health.clone();
            move |core| {
                flush(&core);
                let ingest = core.ingest();
                let clients = ingest.as_ref().map(|own| own.services.gaps.clients.take());
                Box::pin(std::future::ready((
                    readiness::is_undisturbed(&core, &health),
                    clients,
                )))
            }
        })
        .await;
        if core.is_stopping() {
            return;
        }
        let sample = Sample {
            at_ms: core.host().wall_ms(),
            was_reported: gaps.was_unready.swap(false, Relaxed),
            is_disturbed: is_draining_alone(&core, &health)
                || !answers.iter().all(|answer| matches!(answer, Ok((true, _)))),
            requests: verified_requests(&core),
        };
        let mut record = gaps.record();
        unready.observe(sample, &mut record);
        gaps.is_unready.store(unready.is_open(), Relaxed);
        let clients = answers
            .into_iter()
            .flatten()
            .filter_map(|(_, clients)| clients);
        dropped.observe(clients.collect(), sample.at_ms, &mut record);
        gaps.has_drops.store(!dropped.is_empty(), Relaxed);
        note_sources(&mut record, &core.config(), sample.at_ms);
    }
}

/// Returns the number of verified requests that have reached the commit step since the start. It shows whether requests
/// still arrive while `/ready` fails. Those that could not be stored count too, because they have arrived, and each
/// records a gap of its own.
fn verified_requests(core: &Core) -> u64 {
    use ankusa_runtime::metrics::IngestOutcome::{
        Committed, Duplicate, IntakePending, IntakeUnavailable,
    };
    let registry = core.registry();
    let outcomes = [Committed, Duplicate, IntakePending, IntakeUnavailable];
    outcomes
        .into_iter()
        .map(|outcome| registry.total_requests(outcome))
        .sum()
}
