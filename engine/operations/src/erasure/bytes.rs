//! Removes the bytes of erased hooks from the WAL, and follows them until the backups and the intake log in
//! `backup.store` have dropped them too. Runs on core 0.
//!
//! Each erasure has a row in shard 0 until then, so the work continues after a crash or a restore.
//!
//! A *pass* rewrites the WAL of every shard without the erased hooks, each on its own core. A row's value is the
//! `process_mark` until a pass has completed, and is empty afterwards. The row is deleted when no backup or log record
//! from before that pass remains.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ankusa_backup::Backups;
use ankusa_commit::rows::table::ERASURES;
use ankusa_commit::rows::{Batch, RowError};
use ankusa_config::Config;
use ankusa_cores::shard::Shard;
use ankusa_cores::{Core, ask};
use ankusa_events::erase;
use ankusa_fleet::rescue;
use ankusa_limits::Backoff;
use ankusa_limits::budget::{Headroom, Shortage};
use ankusa_problems::{Code, Problem, Subject};
use ankusa_ring::lock;
use ankusa_runtime::disk::NodeDisk;
use ankusa_runtime::element_id;
use ankusa_runtime::metrics::Metric;
use ankusa_runtime::text::time;
use ankusa_wal::host::next_tick;
use ankusa_wal::store::{Scrub, ScrubError, ScrubSpace};
use ankusa_wal::{HookId, Host, TaskClass, planted};

use crate::erasure::Erasures;

/// The part of an erasure's deadline that is allowed for rewriting the WAL.
const WAL_MS: u64 = 600_000;
/// If a pass waits for further erasures, it is planned to end at most this long after the oldest erasure.
const PLANNED_MS: u64 = 480_000;
/// One command erases in many requests. A pass waits until none has arrived for `COMMAND_GAP_MS`, but for at most
/// `COMMAND_MS_MAX`.
const COMMAND_GAP_MS: u64 = 500;
const COMMAND_MS_MAX: u64 = 60_000;
/// The rate at which a pass is expected to copy live hooks, for estimating its duration.
const BYTES_PER_SECOND: u64 = 16 << 20;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(20);
pub(super) const NO_TIMEOUT: Duration = Duration::from_secs(u32::MAX as u64);
const RETRY: Backoff = Backoff {
    first_ms: 500,
    max_ms: 30_000,
};
/// The limit on the rows that one step changes.
const ROWS_MAX: usize = 4096;
/// The key of the row with a checksum of all erased IDs whose removal has been requested. If the checksum differs
/// from that of the known IDs, the removal is requested again.
const LIST_KEY: &[u8] = b"list";

/// The key of an erasure's row: its time in milliseconds in the upper half, and a random number in the lower half.
type Key = u128;

/// How far the backups and the intake log had advanced after an erasure's pass. Their data up to that point may
/// still contain the erased bytes.
struct Positions {
    /// For each backup store, the number of backup runs that it had begun.
    backup_runs: Vec<u64>,
    log_head: u64,
}

/// The last pass over the WAL, on the monotonic clock.
#[derive(Clone, Copy)]
struct Pass {
    ended_ms: u64,
    took_ms: u64,
}

impl Pass {
    /// Whether the next pass should wait after this one, so that further erasures can share it. Passes are costly: one
    /// can rewrite the whole backlog, which the backups then upload again. The next pass waits only if the oldest
    /// pending erasure, which is `waited_ms` old, came soon after this pass and can still be completed in time.
    fn delays_next(self, now_ms: u64, waited_ms: u64, backlog_bytes: u64) -> bool {
        let rewrite_ms = backlog_bytes / BYTES_PER_SECOND * 1000;
        let follows_closely = now_ms.saturating_sub(waited_ms) < self.ended_ms + WAL_MS;
        let has_time = waited_ms + 3 * rewrite_ms.max(self.took_ms) < PLANNED_MS;
        rewrite_ms > 0 && follows_closely && has_time
    }
}

/// The space that the node lends to one shard's pass, which writes new segments before it deletes the old ones.
struct Loan<'a> {
    headroom: &'a Headroom,
    shard: &'a Shard<NodeDisk>,
    /// Why more space was last refused.
    shortage: Cell<Shortage>,
}

impl ScrubSpace for Loan<'_> {
    fn request(&self, held: u64, more: u64) -> bool {
        self.shard.commit.report_space();
        let lent = self.headroom.lend(self.shard.id, held, more);
        lent.map_err(|shortage| self.shortage.set(shortage)).is_ok()
            || planted!(ErasureIgnoresReserve)
    }
}

/// How long after an erasure the WAL, the archive, the backups and the log in `backup.store` may have its bytes.
pub fn deadline_ms(config: &Config) -> u64 {
    let backup = &config.backup;
    match backup.enabled {
        true => WAL_MS + (backup.keep + 2) * backup.interval_ms,
        false => WAL_MS,
    }
}

fn checksum(ids: &[HookId]) -> [u8; 16] {
    let ids = ids.iter().map(|id| u128::from_le_bytes(id.0));
    ids.fold(0, u128::wrapping_add).to_le_bytes()
}

/// The value of an erasure's row until a pass has completed. It is the shard's next sequence number at startup, so a
/// pass can recognize the rows that were written before a restart.
fn process_mark(home: &Shard<NodeDisk>) -> [u8; 8] {
    home.report.next_seq.0.to_le_bytes()
}

/// Returns the keys of the oldest erasures for whose row value `selects` returns true, at most `ROWS_MAX` of them.
fn pending(home: &Shard<NodeDisk>, selects: impl Fn(&[u8]) -> bool) -> Vec<Key> {
    let state = home.store.state();
    let rows = state
        .table(ERASURES)
        .iter()
        .filter(|(_, value)| selects(value));
    let keys = rows.filter_map(|(key, _)| key.try_into().ok().map(Key::from_be_bytes));
    keys.take(ROWS_MAX).collect()
}

/// Durably requests the removal of all erased hooks that the node knows of. Only the sorted `new` ones are looked for
/// in the archive.
pub(super) async fn request(
    core: &Core,
    erasures: &Erasures,
    new: &[HookId],
) -> Result<(), RowError> {
    assert_eq!(core.index(), 0, "the rows are in shard 0");
    let home = core.home().map_err(|_| RowError::Unavailable)?;
    let key = Key::from(core.host().wall_ms()) << 64 | Key::from(core.host().random());
    let mut batch = Batch::default();
    batch.put(ERASURES, key.to_be_bytes(), process_mark(&home));
    batch.put(
        ERASURES,
        LIST_KEY,
        checksum(&erasures.events.erased().all()),
    );
    super::archive::request(core, new, &mut batch);
    let written = ankusa_fleet::within(core.host(), TIMEOUT, home.commit.write_rows(batch)).await;
    written.map_err(|_| RowError::Unavailable)?.map(drop)
}

/// Starts the task. Call it after the replay of the intake log, which can store erased hooks again.
pub fn start(core: &Rc<Core>, erasures: &Erasures) {
    if let (0, Ok(home)) = (core.index(), core.home()) {
        if core.config().archive.store.is_some() {
            let archive = super::archive::run(Rc::clone(core), erasures.clone(), Rc::clone(&home));
            core.host().start(TaskClass::Maintenance, archive);
        }
        core.host().start(
            TaskClass::Maintenance,
            run(Rc::clone(core), erasures.clone(), home),
        );
    }
}

fn is_erasing(erasures: &Erasures) -> bool {
    Arc::strong_count(&erasures.progress.running) > 1
}

/// Whether a pass waits for the further requests of a command, given the times of the oldest and the newest erasure.
/// Otherwise the same segments and objects would be rewritten for every few requests.
pub(super) fn waits_for_command(
    core: &Core,
    erasures: &Erasures,
    oldest_ms: u64,
    newest_ms: u64,
) -> bool {
    let age_ms = |at_ms| core.host().wall_ms().abs_diff(at_ms);
    (is_erasing(erasures) || age_ms(newest_ms) < COMMAND_GAP_MS)
        && age_ms(oldest_ms) < COMMAND_MS_MAX
}

async fn run(core: Rc<Core>, erasures: Erasures, home: Rc<Shard<NodeDisk>>) {
    let mut requested = Arc::<[HookId]>::default();
    let mut last = None;
    let mut positions = BTreeMap::new();
    while !core.is_stopping() {
        // The known IDs can grow without a request on this node, because the backup store also lists erasures that this
        // node has missed. Their removal is requested here.
        let ids = erasures.events.erased().all();
        let is_covered =
            || home.store.state().table(ERASURES).get(LIST_KEY) == Some(&checksum(&ids)[..]);
        let new = || {
            let is_new = |id: &HookId| requested.binary_search(id).is_err();
            Vec::from_iter(ids.iter().copied().filter(is_new))
        };
        if ids.len() > requested.len()
            && !is_erasing(&erasures)
            && (is_covered() || request(&core, &erasures, &new()).await.is_ok())
        {
            requested = ids;
        }
        overwrite_wal(&core, &erasures, &home, &mut last).await;
        complete(&core, &erasures, &home, &mut positions).await;
        next_tick(core.host(), POLL_INTERVAL).await;
    }
}

async fn overwrite_wal(
    core: &Rc<Core>,
    erasures: &Erasures,
    home: &Shard<NodeDisk>,
    last: &mut Option<Pass>,
) {
    let keys = pending(home, |value| !value.is_empty());
    let Some((oldest, newest)) = keys.first().zip(keys.last()) else {
        return;
    };
    let began_ms = core.host().mono_us() / 1000;
    let [oldest_ms, newest_ms] = [oldest, newest].map(|key| (key >> 64) as u64);
    if waits_for_command(core, erasures, oldest_ms, newest_ms) {
        return;
    }
    let waited_ms = core.host().wall_ms().abs_diff(oldest_ms);
    let backlog_bytes = core.registry().total(Metric::StoreLiveBytes, 0);
    if last.is_some_and(|last| last.delays_next(began_ms, waited_ms, backlog_bytes)) {
        return;
    }
    set_cause(erasures, "the WAL is still being rewritten");
    // If a row is from before a restart, the IDs that it erased may no longer be known, so every segment is rewritten.
    let is_resumed = keys != pending(home, |value| value == process_mark(home));
    let ids = erasures.events.erased().all();
    let answers = ask::every_core(core, NO_TIMEOUT, {
        let erasures = erasures.clone();
        move |core| {
            let erasures = erasures.clone();
            let work = overwrite_shards(
                Rc::clone(&core),
                erasures.clone(),
                Arc::clone(&ids),
                is_resumed,
            );
            Box::pin(async move { core.host().within(TaskClass::Maintenance, work).await })
        }
    });
    if answers.await.iter().all(|answer| *answer == Ok(Some(()))) {
        let ended_ms = core.host().mono_us() / 1000;
        *last = Some(Pass {
            ended_ms,
            took_ms: ended_ms - began_ms,
        });
        let mut batch = Batch::default();
        for key in keys {
            batch.put(ERASURES, key.to_be_bytes(), b"");
        }
        // After a failure, the next round repeats the work.
        let _ = home.commit.write_rows(batch).await;
    }
}

/// Rewrites the WAL of this core's shards without the erased hooks, and retries until that succeeds. With `is_resumed`,
/// every segment is rewritten.
async fn overwrite_shards(
    core: Rc<Core>,
    erasures: Erasures,
    ids: Arc<[HookId]>,
    is_resumed: bool,
) {
    // A request with a batch of events can be split into one hook per event after it was stored, when it is released
    // from quarantine or replayed. The WAL then has both the whole batch and its elements, so erasing either must also
    // remove the bytes of the other.
    let is_erased = |id: HookId| {
        is_resumed || element_id::covers(&ids, id) || element_id::has_element_of(&ids, id)
    };
    let shards = core.shards();
    for shard in shards {
        let mut failures = 0;
        let mut pause = |cause: &str| {
            set_cause(&erasures, format!("shard {}: {cause}", shard.id));
            failures += 1;
            core.host()
                .sleep(Duration::from_millis(RETRY.delay_ms(failures)))
        };
        while !erase::copies(core.host(), &shard, Some(&ids[..]))
            .await
            .is_empty()
        {
            pause("an erased hook waits for the intake log, or its erasure must be repeated").await;
        }
        let mut scrub = Scrub::new(shard.store.clone());
        let loan = Loan {
            headroom: core.headroom(),
            shard: &shard,
            shortage: Cell::new(Shortage::Disk),
        };
        while let Err(error) = scrub.run(&is_erased, &loan).await {
            if let ScrubError::Paused = error {
                let shortage = loan.shortage.get();
                ankusa_limits::log_limited!(
                    warn,
                    Duration::from_secs(60),
                    "an erasure is paused: {shortage}"
                );
                set_cause(&erasures, shortage.to_string());
                core.host().sleep(POLL_INTERVAL).await;
            } else {
                pause(&error.to_string()).await;
            }
        }
        // Write a record, so that the shard counts as changed. Otherwise the next backup could reuse the previous one,
        // which still has the old segments.
        while !shard.commit.probe(TIMEOUT).await {
            pause("the store does not accept writes").await;
        }
    }
}

/// Deletes the rows of the erasures whose bytes have left the backups and the logs.
async fn complete(
    core: &Core,
    erasures: &Erasures,
    home: &Shard<NodeDisk>,
    positions: &mut BTreeMap<Key, Positions>,
) {
    let mut done = pending(home, <[u8]>::is_empty);
    done.retain(|key| {
        let at = positions
            .entry(*key)
            .or_insert_with(|| Positions::now(core, erasures));
        at.kept_by(&erasures.backups)
            .map(|cause| set_cause(erasures, cause))
            .is_none()
    });
    if done.is_empty() {
        return;
    }
    if let Some(fleet) = erasures.membership.shared() {
        let found = fleet
            .off_core(core.host(), TIMEOUT, rescue::absent_logs::find)
            .await;
        if let Some(cause) = found.unwrap_or_else(|timeout| Some(timeout.to_string())) {
            set_cause(erasures, cause);
            return core.host().sleep(Duration::from_millis(RETRY.max_ms)).await;
        }
    }
    let mut batch = Batch::default();
    for key in done {
        batch.delete(ERASURES, key.to_be_bytes());
        positions.remove(&key);
    }
    if home.commit.write_rows(batch).await.is_ok() && pending(home, |_| true).is_empty() {
        tracing::info!("the bytes of erased hooks are removed");
    }
}

impl Positions {
    fn now(core: &Core, erasures: &Erasures) -> Positions {
        let intake = core
            .intake()
            .filter(|intake| intake.adapter.bucket().is_some());
        Positions {
            backup_runs: erasures.backups.begun(),
            log_head: intake
                .and_then(|intake| intake.log.head())
                .map_or(0, |head| head.0),
        }
    }

    /// Says which backup store or log still has data from before these positions, or returns `None` if none has.
    fn kept_by(&self, backups: &Backups) -> Option<String> {
        for (store, begun) in backups.stores().zip(&self.backup_runs) {
            if store.is_on() && store.shared.oldest_run.load(Ordering::SeqCst) <= *begun {
                return Some(format!(
                    "older backups in {} are not replaced and deleted",
                    store.place()
                ));
            }
        }
        let floor = backups.shared.log_floor.load(Ordering::SeqCst);
        (floor < self.log_head).then(|| "the intake log is not trimmed".into())
    }
}

fn set_cause(erasures: &Erasures, cause: impl Into<String>) {
    *lock(&erasures.progress.delay) = Some(cause.into());
}

/// The warning of `status` after a missed deadline.
pub fn problem(core: &Core, erasures: &Erasures) -> Option<Problem> {
    let home = core.home().ok()?;
    let of_wal = pending(&home, |_| true)
        .first()
        .map(|key| (key >> 64) as u64);
    let of_archive = super::archive::oldest_ms(core, &home);
    let erased_ms = of_wal.into_iter().chain(of_archive).min()?;
    let due_ms = erased_ms + deadline_ms(&core.config());
    let cause = match of_archive == Some(erased_ms) && of_wal != of_archive {
        true => super::archive::delay(erasures),
        false => lock(&erasures.progress.delay).clone()?,
    };
    (core.host().wall_ms() > due_ms).then(|| {
        Problem::warning(
            Code::ErasureOverdue,
            Subject::Node,
            format!(
                "The bytes of erased hooks were due to be removed by {}, but {cause}.",
                time(due_ms)
            ),
            "Correct the cause. The node keeps trying.",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn erasures_share_a_costly_pass_only_while_the_deadline_allows() {
        let last = Pass {
            ended_ms: 0,
            took_ms: 20_000,
        };
        for (erased_s, now_s, backlog_mib, is_delayed) in [
            (300, 601, 400, true),
            (300, 705, 400, false),
            (600, 600, 400, false),
            (1, 1, 15, false),
            (1, 1, 3000, false),
        ] {
            let delays =
                last.delays_next(now_s * 1000, (now_s - erased_s) * 1000, backlog_mib << 20);
            assert_eq!(delays, is_delayed, "{erased_s} {now_s} {backlog_mib}");
        }
    }

    #[test]
    fn the_request_of_an_erased_element_is_recognized() {
        let request = HookId([0x7f; 16]);
        let erased = [element_id::derive(request, 1, 3, 9)];
        assert!(element_id::has_element_of(&erased, request));
        assert!(!element_id::has_element_of(
            &erased,
            element_id::derive(request, 2, 3, 9)
        ));
    }
}
