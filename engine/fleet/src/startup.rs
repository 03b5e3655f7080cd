//! The steps between opening the shards and serving: apply the settings log and the erasures, find out
//! which hooks other nodes have taken over, and end a retirement.
//!
//! Core 0 takes these steps in [`pass`], and the other cores wait for it. The wait for an unavailable backup store is
//! limited, except where serving without it would be wrong: on a new node of a fleet, and on one that is or may be
//! retired.
//!
//! A *retirement* is an object in that store that says that other nodes have all hooks of this one. The *mark* is its
//! counterpart in the data directory. The *cover* is what other nodes have taken over, which a replay of the intake log
//! can skip.

use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use ankusa_config::Config;
use ankusa_cores::{Core, ask};
use ankusa_events::erase;
use ankusa_jobs::revive;
use ankusa_recovery::backup::Manifest;
use ankusa_recovery::boot::History;
use ankusa_ring::lock;
use ankusa_runtime::system::System;
use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::{Host, TaskClass};

use super::place::Place;
use super::registry::directory::Directory;
use super::rescue::record::{BackupId, Stage};
use super::settings::{self, Freshness};
use super::{Fleet, retire, within};
use crate::Membership;

/// How long startup waits for an unavailable store.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
const CORE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Gate {
    /// Set when every core has opened its shards.
    open: OnceLock<()>,
    /// Set when the node serves.
    serving: OnceLock<()>,
    is_passed: AtomicBool,
    is_released: AtomicBool,
    cover: Mutex<Cover>,
    /// Why the node does not serve yet.
    waits_for: Mutex<Option<&'static str>>,
    /// Whether the node was stopped for so long that the others may have retired it, and no longer check the intake log
    /// for its hooks.
    was_stopped_long: bool,
}

impl Gate {
    /// Reads from the data directory when the node last served. Blocking.
    pub(super) fn new(config: &Config, now_ms: u64) -> Gate {
        Gate {
            was_stopped_long: config.sharing.is_shared
                && super::registry::was_stopped_long(&config.node.data_dir, now_ms),
            ..Gate::default()
        }
    }
}

/// The hooks of this node's id that other nodes have taken over.
#[derive(Clone, Debug, Default)]
struct Cover {
    is_retired: bool,
    /// The backup that was rescued without a fault.
    backup: Option<BackupId>,
    /// The log's identity, a partition, and the position below which its records were rescued.
    rescued: Vec<(String, u32, u64)>,
}

impl Fleet {
    pub(super) fn wait_until_open(&self) {
        self.system.wait_until_set(&self.startup.open);
    }

    pub(super) fn wait_until_serving(&self) {
        self.system.wait_until_set(&self.startup.serving);
    }

    /// Starts heartbeats and rescues.
    pub fn set_serving(&self) {
        self.startup.serving.get_or_init(|| ());
    }

    /// Whether [`Fleet::set_serving`] has been called.
    pub fn is_serving(&self) -> bool {
        self.startup.serving.get().is_some()
    }

    fn set_waits_for(&self, what: Option<&'static str>) {
        let old = std::mem::replace(&mut *lock(&self.startup.waits_for), what);
        if let Some(what) = what.filter(|_| old != what) {
            tracing::warn!("not ready: {what}; check that backup.store answers");
        }
    }
}

/// Completes when the core may deliver and replay the intake log. Every core calls it.
pub async fn pass(core: &Rc<Core>, membership: &Membership) {
    let Some(fleet) = membership.get() else {
        return;
    };
    if core.index() == 0 {
        lead(core, membership, fleet).await;
        fleet.startup.is_passed.store(true, Ordering::SeqCst);
    }
    while !fleet.startup.is_passed.load(Ordering::SeqCst) {
        core.host().sleep(POLL_INTERVAL).await;
    }
}

async fn lead(core: &Rc<Core>, membership: &Membership, fleet: &Arc<Fleet>) {
    let (host, facts) = (core.host(), core.store().facts());
    all_open(core).await;
    let freshness = match (&fleet.settings, core.home()) {
        (Some(_), Ok(home)) => settings::freshness(&home.store.state(), &facts, fleet.is_shared),
        _ => Freshness::Own,
    };
    let config = fleet.config();
    let pauses = config.managed.pauses();
    pauses.set_held(freshness != Freshness::Own);
    fleet.startup.open.get_or_init(|| ());
    let settings = async {
        let Some(service) = &fleet.settings else {
            return;
        };
        let was_tried = || {
            let report = service.report();
            report.was_read || report.fault.is_some()
        };
        if fleet.is_shared || freshness != Freshness::Own {
            let _ = within(host, STORE_TIMEOUT, until(host, was_tried)).await;
        }
        if freshness == Freshness::Absent && !service.report().was_read {
            fleet.set_waits_for(Some("this new node has not read the fleet's settings yet"));
            until(host, || service.report().was_read).await;
            fleet.set_waits_for(None);
        }
    };
    let cover = async {
        let may_have_gap = facts.origin != StoreOrigin::Existing || retire::is_marked(&config);
        if core.intake().is_some() && (may_have_gap || fleet.is_shared) {
            let read = || fleet.off_core(host, STORE_TIMEOUT, |fleet| read_cover(&fleet.place()));
            let mut cover = read().await.ok().flatten();
            while cover.is_none() && fleet.startup.was_stopped_long {
                fleet.set_waits_for(Some(
                    "this node was stopped for over a day and cannot check whether it was retired",
                ));
                host.sleep(RETRY_DELAY).await;
                cover = read().await.ok().flatten();
            }
            *lock(&fleet.startup.cover) = cover.unwrap_or_default();
        }
    };
    let erasures = async {
        // Wait for the list of erased hooks only if the node can have or regain a hook that was erased: through another
        // node, its intake log or a restored backup.
        if fleet.is_shared || core.intake().is_some() || facts.origin == StoreOrigin::Restored {
            let was_tried = || fleet.erasures.was_tried();
            let _ = within(host, STORE_TIMEOUT, until(host, was_tried)).await;
            fleet.erasures.report_late();
        }
    };
    futures_util::future::join3(settings, cover, erasures).await;
    if retire::is_marked(&config) {
        remove_handed_over(core, fleet).await;
    }
    if pauses.is_held() && config.managed.count() > 0 {
        tracing::warn!(
            "deliveries of managed sources are held until the settings log has been read"
        );
    }
    if core.intake().is_none() {
        end_retirement(core, membership).await;
    }
}

/// Removes the hooks of this node, which was retired. Another node has taken them over, and may have delivered or
/// purged them since. This node has accepted no hook since it wrote the mark. If the backup store has lost the
/// retirement, it may also have lost the other node's copies, so the hooks stay.
async fn remove_handed_over(core: &Rc<Core>, fleet: &Arc<Fleet>) {
    loop {
        let read = fleet.off_core(core.host(), STORE_TIMEOUT, |fleet| {
            read_cover(&fleet.place())
        });
        match read.await {
            Ok(Some(cover)) if !cover.is_retired => break,
            Ok(Some(_)) => match erase::remove(core, None).await {
                Ok(removed) => {
                    let hooks = removed.len();
                    tracing::info!(hooks, "removed the hooks that another node has taken over");
                    break;
                }
                Err(error) => {
                    tracing::warn!("cannot remove the hooks that were taken over: {error}")
                }
            },
            _ => fleet.set_waits_for(Some("this node was retired and cannot read that mark yet")),
        }
        core.host().sleep(RETRY_DELAY).await;
    }
    fleet.set_waits_for(None);
}

async fn until(host: &dyn Host, is_done: impl Fn() -> bool) {
    while !is_done() {
        host.sleep(POLL_INTERVAL).await;
    }
}

/// Waits until every core has opened its shards.
pub async fn all_open(core: &Rc<Core>) {
    loop {
        let asked = ask::every_core(core, CORE_TIMEOUT, |core| {
            Box::pin(async move { core.is_open() })
        });
        if asked.await.iter().all(|open| *open == Ok(true)) {
            return;
        }
        core.host().sleep(POLL_INTERVAL).await;
    }
}

/// Reads what other nodes have taken over. `None` if the backup store cannot be read.
fn read_cover(place: &Place) -> Option<Cover> {
    let (directory, node) = (Directory::of(place), place.node());
    let names = directory.list().ok()?.remove(node).unwrap_or_default();
    let mut cover = Cover::default();
    if let Some(number) = names.retirements.last()
        && let Some(Ok(retirement)) = directory.retirement(node, *number).ok()?
    {
        // A later backup shows that the node has run since.
        cover.is_retired = retirement.covers(&place.backup_numbers(node).ok()?);
    }
    if let Some(number) = names.rescues.last()
        && let Some(Ok(record)) = directory.rescue(node, *number).ok()?
        && record.stage == Stage::Complete
        && record.faults.is_empty()
    {
        let ranges = record.cursor.ranges.iter();
        let log = &record.cursor.log;
        cover.rescued = ranges
            .map(|r| (log.clone(), r.partition, r.below))
            .collect();
        cover.backup = record.cursor.backup;
    }
    Some(cover)
}

impl Cover {
    fn add_to(self, mut history: History) -> History {
        (history.is_retired, history.rescued) = (self.is_retired, self.rescued);
        history
    }
}

/// Marks a store that was just restored from `restored` as retired, if other nodes have every hook of
/// that backup. In doubt it does nothing, and the hooks are delivered again. Blocking.
pub fn mark_if_handed_over(system: &System, config: &Config, restored: &Manifest) {
    let is_handed_over = || {
        let place = Place::open(system, config).ok()?;
        let backup = place.backups(place.node(), &[]).ok()?.newest?;
        let (cover, id) = (read_cover(&place)?, BackupId::of(&backup.manifest));
        let is_same = backup.is_final() && id == BackupId::of(restored);
        Some(is_same && cover.is_retired && cover.backup == Some(id))
    };
    if is_handed_over() == Some(true)
        && let Err(error) = retire::write_mark(config)
    {
        tracing::warn!(%error, "cannot mark the store as retired; its hooks are delivered again");
    }
}

/// Adds what other nodes have taken over to the history of this node's id.
pub fn with_cover(membership: &Membership, history: History) -> History {
    let cover = membership
        .get()
        .map(|fleet| lock(&fleet.startup.cover).clone());
    cover.unwrap_or_default().add_to(history)
}

/// Like [`with_cover`], for a stopped node. Blocking.
pub fn with_cover_offline(config: &Config, history: History) -> History {
    let cover = Place::open(&System::REAL, config)
        .ok()
        .and_then(|place| read_cover(&place));
    cover.unwrap_or_default().add_to(history)
}

/// Deletes the retirement of this node. Must complete before the node acknowledges a hook, because the
/// object says that no hook of this id needs the intake log.
pub async fn end_retirement(core: &Core, membership: &Membership) {
    let Some(fleet) = membership.get() else {
        return;
    };
    if !lock(&fleet.startup.cover).is_retired && !retire::is_marked(&fleet.config()) {
        return;
    }
    let end = || fleet.off_core(core.host(), STORE_TIMEOUT, retire::end);
    while !matches!(end().await, Ok(Ok(()))) {
        fleet.set_waits_for(Some(
            "this node was retired and cannot delete that mark yet",
        ));
        core.host().sleep(RETRY_DELAY).await;
    }
    fleet.set_waits_for(None);
    tracing::info!("this node was retired and is back in service");
}

/// Starts the deliveries of managed sources, which are held at startup while the node's copy of the settings may be
/// outdated. Called whenever the settings log has been read to its end, but acts only the first time.
pub(super) fn release_deliveries(fleet: &Fleet) {
    if fleet.startup.is_released.swap(true, Ordering::SeqCst) {
        return;
    }
    fleet.config().managed.pauses().set_held(false);
    let _ = fleet.on_core(Duration::ZERO, |core| {
        Box::pin(async move {
            ask::every_core(&core, CORE_TIMEOUT, |core| {
                release_on_core(&core);
                Box::pin(async {})
            })
            .await;
        })
    });
}

fn release_on_core(core: &Rc<Core>) {
    for shard in core.shards().iter() {
        let sinks: Vec<_> = (shard.store.state().names().iter())
            .map(|name| name.sink)
            .collect();
        sinks.into_iter().for_each(|no| shard.dispatch.refresh(no));
    }
    let own = Rc::clone(core);
    core.host().start(TaskClass::Dispatch, async move {
        while !own.is_serving() {
            own.host().sleep(RETRY_DELAY / 10).await;
        }
        // Resend the hooks of managed sources that recovery stored without sinks, because their source was unknown or
        // outdated.
        let config = own.config();
        let is_managed =
            |name: &ankusa_wal::SinkName| config.is_managed(&name.tenant, &name.source);
        revive::all(&own, is_managed).await;
    });
}
