//! The readiness check: tests whether every core can commit a hook now. Runs on the shard cores.
//!
//! A failed or stalled commit shows at once. An idle node has no commits, so the cores also take turns to test the disk
//! with a synced write.
//!
//! A core's *home shard* is the one that takes its new hooks. The node is ready if each home shard admits hooks, the
//! intake log and the backups allow it to serve, and it is not *draining* before a stop. Anyone can request `/ready`,
//! so the results are cached for a second.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ankusa_cores::Core;
use ankusa_cores::ask::{self, NoAnswer};
use ankusa_cores::ingest::Readiness;
use ankusa_cores::shard::Shard;
use ankusa_runtime::disk::NodeDisk;
use ankusa_runtime::states::{LogState, StoreState};
use ankusa_wal::Host;
use ankusa_wal::host::LocalFuture;

use crate::Health;
use crate::ready_cache::CoreReadiness;

/// How long a result is cached.
const CACHE_US: u64 = 1_000_000;
/// How long a check on the ingest port waits for the other cores to start.
const START_US: u64 = 1_000_000;
/// In each such period, the first check makes one core test the disk.
const PROBE_PERIOD_MS: u64 = 60_000;
/// How long the node stays unready after a failed write.
const FAILURE_US: u64 = 5_000_000;

/// The combined readiness of all cores.
pub struct Whole {
    /// Whether every core would commit a hook now.
    pub is_ready: bool,
    /// The worst store state of any core.
    pub store: &'static str,
    /// The store state of each core, or the reason why the core has not answered.
    pub cores: Vec<Result<&'static str, NoAnswer>>,
}

/// The combined readiness of all cores. Unlike [`Whole`], it has each store state as an enum instead of a word.
pub struct Checked {
    /// Whether the node is in service, and every core would commit a hook now.
    pub is_ready: bool,
    /// The worst store state of any core. A core that has not answered counts as down.
    pub store: StoreState,
    is_starting: bool,
    cores: Vec<Result<StoreState, NoAnswer>>,
}

impl Checked {
    /// The number of cores that have not answered, if the store of every other core is up. `store` is then `down`,
    /// but nothing points to the disk.
    pub fn late_cores(&self) -> usize {
        let answers = || self.cores.iter().flatten();
        match answers().all(|state| *state == StoreState::Up) {
            true => self.cores.len() - answers().count(),
            false => 0,
        }
    }

    fn into_words(self) -> Whole {
        let cores = self.cores.into_iter().map(|own| own.map(StoreState::word));
        Whole {
            is_ready: self.is_ready,
            store: self.store.word(),
            cores: cores.collect(),
        }
    }
}

/// The timeout for a core's reply. It exceeds `wal.stall_ms`, so a core can report a slow disk itself.
pub(super) fn timeout(core: &Core) -> Duration {
    Duration::from_millis(core.config().wal.stall_ms) + ask::TIMEOUT
}

/// Checks every core, including this one. A core that does not reply in time counts as down.
pub async fn whole(core: &Rc<Core>, health: &Health) -> Whole {
    check(core, health, false).await.into_words()
}

/// Like `whole`, but for a response of `/ready`. A load balancer may withhold requests after a 503, so an unready
/// result is noted as a possible *gap*, a period in which events may have been missed.
pub async fn for_response(core: &Rc<Core>, health: &Health) -> Whole {
    check(core, health, true).await.into_words()
}

/// Checks every core. With `is_response`, the result goes to a balancer, so unreadiness is noted as a possible gap.
pub async fn check(core: &Rc<Core>, health: &Health, is_response: bool) -> Checked {
    let answers = ask::every_core(core, timeout(core), {
        let health = health.clone();
        move |core| Box::pin(own(core, health.clone()))
    })
    .await;
    let serve = answers.iter().all(|a| a.as_ref().is_ok_and(|a| a.serves));
    let is_starting = answers.iter().flatten().any(|own| !own.serves);
    let cores: Vec<_> = answers.into_iter().map(|a| a.map(|a| a.store)).collect();
    let states = cores
        .iter()
        .map(|own| *own.as_ref().unwrap_or(&StoreState::Down));
    let store = states.max().unwrap_or(StoreState::Down);
    let is_running = serve && !health.is_draining(core) && !core.is_stopping();
    let is_in_service = is_running || health.stays_ready(core);
    let is_up = store == StoreState::Up && has_services(core, health);
    if is_response && !(is_in_service && is_up) {
        super::gaps::note_unready(core, health, !is_up && !is_starting);
    }
    Checked {
        is_ready: is_in_service && is_up,
        is_starting: is_starting && !core.is_stopping(),
        store,
        cores,
    }
}

/// Whether the readiness check would pass, judging by this core's current state. It does not test the disk.
pub(super) fn is_undisturbed(core: &Core, health: &Health) -> bool {
    let can_write =
        || core.home().is_ok_and(|home| home.commit.admit().is_ok()) && !is_recovering(core);
    has_services(core, health) && (core.direct().is_some() || can_write())
}

/// Whether the intake log and the backups allow the node to serve.
fn has_services(core: &Core, health: &Health) -> bool {
    has_log(core) && health.backups.lets_serve(core.host().wall_ms())
}

fn is_recovering(core: &Core) -> bool {
    let since_us = core.since_failure_us();
    since_us.is_some_and(|us| us < FAILURE_US)
}

/// Whether the intake log, if there is one, admits hooks.
fn has_log(core: &Core) -> bool {
    (core.intake()).is_none_or(|intake| intake.state() == LogState::Up)
}

/// Answers `/ready` on the ingest port. Anyone can reach that port, so each core runs only one check at a time.
/// Meanwhile it repeats its last answer, unless that is too old.
pub fn ask(core: &Rc<Core>, health: &Health) -> LocalFuture<Readiness> {
    let (core, health) = (Rc::clone(core), health.clone());
    Box::pin(async move {
        let cache = health.ready.get(&core);
        loop {
            let now_us = core.host().mono_us();
            let is_checking = cache.is_checking.get();
            let valid_us = match is_checking {
                true => CACHE_US + timeout(&core).as_micros() as u64,
                false => CACHE_US,
            };
            if let Some((at_us, answer)) = &*cache.node.borrow()
                && now_us.saturating_sub(*at_us) < valid_us
                && (!answer.ready || has_log(&core))
            {
                return answer.clone();
            }
            if !is_checking {
                break;
            }
            core.host().sleep(Duration::from_millis(5)).await;
        }
        let guard = CheckGuard::begin(&cache.is_checking);
        let answer = answer(
            &core,
            &health,
            &check_after_start(&core, &health).await.into_words(),
        );
        *cache.node.borrow_mut() = Some((core.host().mono_us(), answer.clone()));
        drop(guard);
        answer
    })
}

/// Checks every core, and repeats the check for up to `START_US` while some are still starting. After a restart,
/// the first core to start takes the requests that have waited on the listening socket. A 503 for those would make
/// the balancer withhold hooks.
async fn check_after_start(core: &Rc<Core>, health: &Health) -> Checked {
    let until_us = core.host().mono_us() + START_US;
    loop {
        let checked = check(core, health, true).await;
        if !checked.is_starting || core.host().mono_us() >= until_us {
            return checked;
        }
        core.host().sleep(Duration::from_millis(5)).await;
    }
}

/// Marks a check as running. Dropping it clears the mark, even if the caller was cancelled.
struct CheckGuard<'a>(&'a Cell<bool>);

impl CheckGuard<'_> {
    fn begin(is_checking: &Cell<bool>) -> CheckGuard<'_> {
        is_checking.set(true);
        CheckGuard(is_checking)
    }
}

impl Drop for CheckGuard<'_> {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

/// Builds the response with the state of each component. The intake log and backups appear only if enabled.
fn answer(core: &Core, health: &Health, whole: &Whole) -> Readiness {
    let intake = core.intake().map(|intake| intake.word());
    let backups = &health.backups;
    let backup = backups.is_on().then(|| backups.word(core.host().wall_ms()));
    let mut body = format!("{{\"store\":\"{}\"", whole.store);
    for (name, word) in [("intake", intake), ("backup", backup)] {
        if let Some(word) = word {
            body.push_str(&format!(",\"{name}\":\"{word}\""));
        }
    }
    if health.reports_drain(core) {
        body.push_str(",\"draining\":true");
    }
    body.push('}');
    Readiness {
        ready: whole.is_ready,
        body,
    }
}

/// The cached or newly probed readiness of this core.
async fn own(core: Rc<Core>, health: Health) -> CoreReadiness {
    let now_us = core.host().mono_us();
    if let Some((at_us, own)) = health.ready.get(&core).own.get()
        && now_us.saturating_sub(at_us) < CACHE_US
        && (own.serves || !core.is_serving() || core.is_stopping())
    {
        return own;
    }
    let store = probe(&core, &health).await;
    let own = CoreReadiness {
        serves: core.is_serving() && !core.is_stopping(),
        store,
    };
    health
        .ready
        .get(&core)
        .own
        .set(Some((core.host().mono_us(), own)));
    own
}

/// The state of the core's home shard. Without a WAL it is always `up`.
async fn probe(core: &Rc<Core>, health: &Health) -> StoreState {
    if core.direct().is_some() {
        return StoreState::Up;
    }
    let Ok(home) = core.home() else {
        return StoreState::Down;
    };
    match home.commit.admit() {
        Err(ankusa_wal::Refusal::Full) => return StoreState::Full,
        Err(ankusa_wal::Refusal::Stalled) => return StoreState::Stalled,
        Err(_) => return StoreState::Down,
        Ok(()) => {}
    }
    let within = Duration::from_millis(core.config().wal.stall_ms);
    let period = core.host().steady_ms() / PROBE_PERIOD_MS;
    let has_turn = period % core.cores() as u64 == core.index() as u64
        && health.ready.get(core).probed_in.replace(period) != period;
    let was_up = health
        .ready
        .get(core)
        .own
        .get()
        .is_some_and(|(_, own)| own.store == StoreState::Up);
    if (has_turn || !was_up) && !test_disk(&home, within).await {
        return StoreState::Stalled;
    }
    if is_recovering(core) {
        StoreState::Recovering
    } else {
        StoreState::Up
    }
}

/// Whether a synced write completes `within` this time. It prefers an empty WAL frame to a probe through the commit
/// queue. Such a probe would cause a second frame, and a checkpoint at the next backup.
async fn test_disk(shard: &Shard<NodeDisk>, within: Duration) -> bool {
    let store = &shard.store;
    if !store.write_empty_frame() {
        return shard.commit.probe(within).await;
    }
    let lsn = store.applied_lsn();
    // The store counts a *fence* when a write fails. A new fence therefore means that the test has failed.
    let fences = store.stats().fences;
    let was_fenced = || store.stats().fences != fences;
    store
        .wait_until(within, || store.durable_lsn() >= lsn || was_fenced())
        .await
        && !was_fenced()
}
