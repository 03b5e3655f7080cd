//! The archive's task on each core: it runs the feeders, or expires holds if there is no store.
//!
//! A *hold* keeps a hook in the WAL until it is archived, and a shard's *feeder* passes the held hooks to the archive's
//! threads. If `archive.store` has been removed, nothing releases the remaining holds, so they expire after
//! `archive.discard_after_ms`.

use std::rc::Rc;
use std::time::Duration;

use ankusa_cores::Core;
use ankusa_cores::shard::SWEEP;
use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_recovery::boot::may_deliver;
use ankusa_runtime::metrics::Metric;
use ankusa_wal::host::next_tick;
use ankusa_wal::{Host, Record, TaskClass};

use super::coverage;
use super::feeder::{Feeder, each_held};
use super::interval::Interval;
use super::writer::Writer;
use crate::Events;

/// How often a task checks whether the node serves, or whether holds have been released.
const TICK: Duration = Duration::from_millis(50);
/// How long a shutdown waits for pending hooks to be archived.
const FLUSH_TIMEOUT_US: u64 = 3_000_000;
/// The interval between searches for expired holds.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
/// The limit on holds of one shard that expire at once.
const EXPIRED_MAX: u64 = 1 << 16;

impl crate::Events {
    /// Starts the archive's task on a core. The core's shards do not have to be open yet.
    pub fn attach(&self, core: &Rc<Core>) {
        let writer = self.archive.writers.get(core.index()).cloned();
        let (host, core, events) = (core.host(), Rc::clone(core), self.clone());
        host.start(TaskClass::Dispatch, async move {
            while !may_release(&core) {
                core.host().sleep(TICK).await;
            }
            match writer {
                Some(writer) => {
                    core.host().start(
                        TaskClass::Maintenance,
                        coverage::maintain(Rc::clone(&core), events.clone()),
                    );
                    feed(&core, &writer).await;
                }
                None => expire(&core).await,
            }
        });
    }
}

/// Whether the task may begin to archive hooks and release holds. Like delivery, it may already run while the node
/// replays its intake log, because that replay may need the space in the WAL that the holds occupy.
fn may_release(core: &Core) -> bool {
    let intake = core.intake().filter(|_| core.is_open());
    core.is_serving()
        || intake.is_some_and(|intake| may_deliver(&core.store().node_state(), &intake.node))
}

fn pending(core: &Core) -> u64 {
    let shards = core.shards();
    shards
        .iter()
        .map(|shard| shard.store.state().counts().held_by_archive)
        .sum()
}

fn set_gauges(core: &Core, oldest_ms: Option<u64>) {
    let age_ms = oldest_ms.map_or(0, |ms| core.host().wall_ms().saturating_sub(ms));
    let metrics = core.metrics();
    metrics.set(Metric::ArchivePending, pending(core));
    metrics.set(Metric::ArchiveOldestPending, age_ms);
}

async fn feed(core: &Core, writer: &Writer) {
    let mut feeders = Vec::new();
    let mut interval = Interval::default();
    loop {
        // A replay of the intake log can add shards.
        for shard in core.shards().iter().skip(feeders.len()) {
            let host = core.shared_host();
            let feeder = Feeder::new(shard.commit.clone(), host);
            feeders.push(feeder.with_body_scans(Rc::clone(&shard.body_scans)));
        }
        let mut has_more = false;
        for (at, feeder) in feeders.iter_mut().enumerate() {
            has_more |= feeder.step(writer).await;
            if let Some(shard) = core.shards().get(at) {
                feeder.report_to(&mut shard.archived.borrow_mut());
            }
        }
        set_gauges(core, feeders.iter().filter_map(Feeder::oldest_ms).min());
        if has_more {
            core.host().yield_now().await;
            continue;
        }
        if core.is_stopping() {
            writer.flush();
        }
        interval = interval.after(feeders.iter_mut().map(Feeder::take_sent_bytes).sum());
        let wait = match pending(core) {
            0 => SWEEP,
            _ => interval.duration(),
        };
        next_tick(core.host(), wait).await;
    }
}

/// Releases the holds that an earlier configuration left, once they reach
/// `archive.discard_after_ms`. Returns when no hold is left.
async fn expire(core: &Core) {
    let limit_ms = core.config().archive.discard_after_ms;
    while pending(core) > 0 {
        let (hooks, now_ms) = (pending(core), core.host().expiry_ms());
        let (mut discarded, mut oldest_ms) = (0, now_ms);
        let shards = core.shards();
        for shard in shards {
            let end = discarded + EXPIRED_MAX;
            each_held(&shard.store, core.host(), |hook| {
                let at_ms = received_ms(&hook.id.0);
                oldest_ms = oldest_ms.min(at_ms);
                if now_ms.saturating_sub(at_ms) >= limit_ms && discarded < end {
                    discarded += u64::from(shard.store.enqueue(Record::Archived(hook.seq)));
                }
            })
            .await;
            shard.commit.nudge();
        }
        set_gauges(core, Some(oldest_ms));
        if discarded > 0 {
            core.metrics().add(Metric::ArchiveDiscarded, discarded);
            tracing::error!(
                core = core.index(),
                hooks = discarded,
                oldest_received_at = oldest_ms,
                "hooks will never be archived: archive.store is not set and archive.discard_after_ms has passed"
            );
        }
        while pending(core) > hooks.saturating_sub(discarded) {
            core.host().sleep(TICK).await;
        }
        if discarded < EXPIRED_MAX && pending(core) > 0 {
            tracing::warn!(
                core = core.index(),
                hooks = pending(core),
                "hooks are waiting for the archive, but archive.store is not set; set it before archive.discard_after_ms passes"
            );
            core.host().sleep(EXPIRY_INTERVAL).await;
        }
    }
    set_gauges(core, None);
}

/// At shutdown, waits a limited time for the core's pending hooks to be archived.
pub async fn wait_until_flushed(core: &Core, events: &Events) {
    if !events.has_archive() || !core.is_serving() {
        return;
    }
    let end_us = core.host().mono_us() + FLUSH_TIMEOUT_US;
    while pending(core) > 0 {
        if core.host().mono_us() >= end_us {
            tracing::warn!(
                core = core.index(),
                hooks = pending(core),
                "hooks are not archived yet; they stay in the WAL until the next start"
            );
            break;
        }
        core.host().sleep(TICK).await;
    }
    coverage::save(core, events).await;
}
