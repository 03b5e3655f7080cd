//! Lists, purges, expires and releases quarantined hooks.
//!
//! A source with `on_verify_failure: quarantine` stores the requests that fail verification, and does not deliver
//! them. [`Quarantine`], in `ankusa-cores`, writes them. This crate does what follows:
//!
//! - [`start`] creates a core's quarantine, and the tasks that update its metrics and delete expired hooks.
//! - [`scan`] lists the hooks of a shard from its *index*, a table with one row for each quarantined hook.
//! - [`Release`] verifies hooks again, and commits those that now pass.
//! - [`by_source`] counts the hooks of each source, and [`unprotected`] those that no backup includes.
//!
//! If the provider may have got a 2xx for a hook, it will not send the hook again, so such a hook is kept at least as
//! long as the others. A request is *stray* if it has nothing that its source expects in a hook. When a request that is
//! not stray expires, the node records a *gap*, a period in which an event may have been missed.
//!
//! Everything runs on the core that owns the shard. A scan yields after each slice of rows, so that requests go on.

#![warn(unreachable_pub, clippy::print_stderr)]

pub mod by_source;
mod release;
pub mod unprotected;

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_commit::rows::table;
use ankusa_config::snapshot::{ACKNOWLEDGED_RETENTION, QUARANTINE_RETENTION};
use ankusa_cores::Core;
use ankusa_cores::ingest::{Entry, Quarantine, QuarantineLimits, Usage};
use ankusa_cores::shard::Shard;
use ankusa_delivery::End;
use ankusa_jobs::drops::{self, Cause, Dropped, Drops};
use ankusa_jobs::replay::job::Selection;
use ankusa_runtime::disk::NodeDisk;
use ankusa_runtime::gaps::{self, Gap};
use ankusa_runtime::metrics::Metric;
use ankusa_runtime::retention::RetentionHold;
use ankusa_wal::host::next_tick;
use ankusa_wal::{Disk, HookId, Host, State, TaskClass, planted};

pub use ankusa_cores::ingest::delete_quarantined as delete;
pub use release::{Release, pending_release};

const REFRESH_INTERVAL: Duration = Duration::from_millis(100);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
const DAY_MS: u64 = 86_400_000;
/// Rows that are examined or deleted without a yield.
const SLICE_ROWS: usize = 512;

/// Creates the quarantine of a core and starts its background tasks. Returns `None` if the core has
/// no shard.
pub fn start(
    core: &Rc<Core>,
    limits: Arc<QuarantineLimits>,
    retention: Arc<RetentionHold>,
) -> Option<Rc<Quarantine<NodeDisk>>> {
    let home = core.home().ok()?;
    let stores = core
        .shards()
        .iter()
        .map(|shard| shard.store.clone())
        .collect();
    let owner = Rc::clone(core);
    let config = Box::new(move || owner.config());
    let quarantine = Quarantine::new(
        core.shared_host(),
        home.commit.clone(),
        home.log().cloned(),
        stores,
        config,
        limits,
    );
    core.host().start(
        TaskClass::Dispatch,
        publish_usage(Rc::clone(core), Rc::clone(&quarantine)),
    );
    core.host()
        .start(TaskClass::Maintenance, expire(Rc::clone(core), retention));
    core.host().start(
        TaskClass::Dispatch,
        by_source::watch(Rc::clone(core), Rc::clone(&quarantine)),
    );
    Some(quarantine)
}

async fn publish_usage(core: Rc<Core>, quarantine: Rc<Quarantine<NodeDisk>>) {
    loop {
        let (usage, metrics) = (quarantine.refresh(), core.metrics());
        metrics.set(Metric::QuarantineHooks, usage.hooks);
        metrics.set(Metric::QuarantineBytes, usage.bytes);
        next_tick(core.host(), REFRESH_INTERVAL).await;
    }
}

/// The times of receipt before which quarantined requests expire.
#[derive(Clone, Copy)]
struct Expiry {
    /// Applies to a request that may be a real event for which the provider got a 2xx. It is 0 if those never expire,
    /// and it is never later than `others_ms`, which applies to all other requests.
    acknowledged_ms: u64,
    others_ms: u64,
}

impl Expiry {
    fn of(core: &Core, retention: &RetentionHold) -> Expiry {
        let config = core.config().quarantine;
        let until_ms = |key, own_days| {
            let days = retention.days(key, own_days);
            days.map_or(0, |days| {
                core.host().expiry_ms().saturating_sub(days * DAY_MS)
            })
        };
        let others_ms = until_ms(QUARANTINE_RETENTION, config.retention_days);
        let acknowledged_ms = match config.keeps_acknowledged {
            _ if planted!(AcknowledgedQuarantineExpires) => others_ms,
            true => 0,
            false => until_ms(ACKNOWLEDGED_RETENTION, config.retention_days).min(others_ms),
        };
        Expiry {
            acknowledged_ms,
            others_ms,
        }
    }
}

/// Deletes the hooks whose retention has ended.
async fn expire(core: Rc<Core>, retention: Arc<RetentionHold>) {
    // The last hook that was examined in each shard. Each round continues after it, because a round that began with the
    // oldest hooks might see only hooks that never expire.
    let mut cursors = HashMap::new();
    while !core.is_stopping() {
        let expiry = Expiry::of(&core, &retention);
        let shards = core.shards();
        for shard in shards {
            let cursor = cursors.entry(shard.id).or_default();
            let (ids, dropped) =
                expired(&shard.store.state(), expiry, cursor, core.host().wall_ms());
            if drops::record(&shard, &dropped).await.is_err() {
                continue;
            }
            add_gaps(&core, &shard.store.state(), &ids);
            // A failed deletion is repeated in the next pass over the index.
            if let Ok(Usage {
                hooks: hooks @ 1.., ..
            }) = delete(&core, &shard, &ids, End::Expired).await
            {
                ankusa_limits::log_limited!(
                    warn,
                    Duration::from_secs(60),
                    hooks,
                    "deleted quarantined hooks older than quarantine.retention_days"
                );
            }
        }
        core.host().sleep(EXPIRY_INTERVAL).await;
    }
}

/// Records a gap for each hook in `expired` that is not stray. The gap lasts from the hook's receipt until now, so
/// that a daily report includes it.
fn add_gaps(core: &Core, state: &State, expired: &[HookId]) {
    let index = state.table(table::QUARANTINE);
    let entries = expired
        .iter()
        .filter_map(|id| Some(Entry::read(&id.0, index.get(&id.0)?)));
    for entry in entries.filter(|entry| !entry.is_stray) {
        let gap = Gap::new(
            gaps::Cause::QuarantineExpired,
            entry.received_at_ms..core.host().wall_ms(),
        );
        core.gaps()
            .record()
            .add(Some(entry.names().as_deref()), gap);
    }
}

/// Examines one slice of rows after `cursor`. Returns the IDs of the expired hooks, and their counts by source.
/// Advances `cursor`, or resets it to `None` when no more rows are old enough to expire.
fn expired(
    state: &State,
    expiry: Expiry,
    cursor: &mut Option<HookId>,
    at_ms: u64,
) -> (Vec<HookId>, Drops) {
    let after = cursor.take();
    let rows = state
        .table(table::QUARANTINE)
        .after(after.as_ref().map(|id| &id.0[..]));
    let entries = rows
        .take(SLICE_ROWS)
        .map(|(key, value)| Entry::read(key, value));
    let mut expired =
        Vec::from_iter(entries.take_while(|entry| entry.received_at_ms < expiry.others_ms));
    *cursor = expired.get(SLICE_ROWS - 1).map(|last| last.id);
    expired.retain(|entry| {
        !entry.may_be_acknowledged_event() || entry.received_at_ms < expiry.acknowledged_ms
    });
    let dropped = expired.iter().map(|entry| {
        let (from_ms, until_ms) = (entry.received_at_ms, entry.received_at_ms);
        (
            Cause::Expired(entry.names()),
            Dropped {
                hooks: 1,
                from_ms,
                until_ms,
                at_ms,
            },
        )
    });
    (
        expired.iter().map(|entry| entry.id).collect(),
        drops::sum(dropped),
    )
}

/// The order of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// By ascending hook ID, which begins with the time of receipt.
    OldestFirst,
    /// By descending hook ID.
    NewestFirst,
}

/// The id and index value of the first `limit` selected hooks that follow `cursor`.
pub async fn scan<D: Disk>(
    host: &dyn Host,
    shard: &Shard<D>,
    selection: &Selection,
    direction: Direction,
    mut cursor: Option<HookId>,
    limit: usize,
) -> Vec<(HookId, Vec<u8>)> {
    let mut found = Vec::new();
    loop {
        {
            let state = shard.store.state();
            let index = state.table(table::QUARANTINE);
            let from = cursor.as_ref().map(|id| &id.0[..]);
            let rows: Vec<_> = match direction {
                Direction::OldestFirst => index.after(from).take(SLICE_ROWS).collect(),
                Direction::NewestFirst => index.before(from).take(SLICE_ROWS).collect(),
            };
            for &(key, value) in &rows {
                let entry = Entry::read(key, value);
                cursor = Some(entry.id);
                if is_selected(selection, &entry) {
                    found.push((entry.id, value.to_vec()));
                }
                if found.len() == limit {
                    return found;
                }
            }
            if rows.len() < SLICE_ROWS {
                return found;
            }
        }
        host.yield_now().await;
    }
}

fn is_selected(selection: &Selection, entry: &Entry<'_>) -> bool {
    selection.has_hook(entry.id, entry.received_at_ms)
        && selection.has_source(entry.tenant, entry.source)
        && selection.has_reason(entry.reason)
}
