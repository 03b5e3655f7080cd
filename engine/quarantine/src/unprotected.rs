//! Counts the quarantined hooks that no backup includes, and requests a backup for new ones.
//!
//! In `disk` mode, a backup is their only second copy. In `dual` mode, the intake log has a copy too, but the node does
//! not publish quarantined hooks again if the log loses them.
//!
//! The count compares each hook's *seq*, its number within the shard, with the end of the newest backups. It therefore
//! needs no stored state, and is the same after a restart. A hook that was copied from the backup of a lost node counts
//! as included, because that backup is kept until a backup of this node has the hook. Each core scans its own shards.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::PoisonError;
use std::time::Duration;

use ankusa_backup::{Backups, Coverage, Trigger};
use ankusa_commit::rows::table;
use ankusa_cores::ingest::Entry;
use ankusa_cores::shard::Shard;
use ankusa_cores::{Core, ask};
use ankusa_ring::lock;
use ankusa_runtime::metrics::Metric;
use ankusa_wal::{Disk, HookId, Host, Seq, State};

use super::{REFRESH_INTERVAL, SLICE_ROWS};

/// After a scan, the task pauses this long for each row that it read. That keeps the scans of a full quarantine to
/// a small part of a core.
pub(super) const PAUSE_PER_ROW: Duration = Duration::from_micros(10);
const RECOUNT_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Scan {
    rows: u32,
    in_backup: u64,
    /// The highest seq that no backup includes.
    newest_unprotected: Option<Seq>,
    cursor: Option<HookId>,
}

impl Scan {
    /// Examines the next slice of rows. Returns false at the end of the table.
    fn advance(&mut self, state: &State, backups: &[Coverage]) -> bool {
        let (cursor, before) = (self.cursor, self.rows);
        let from = cursor.as_ref().map(|id| &id.0[..]);
        for (key, value) in state.table(table::QUARANTINE).after(from).take(SLICE_ROWS) {
            let entry = Entry::read(key, value);
            (self.cursor, self.rows) = (Some(entry.id), self.rows + 1);
            let includes = |seq| {
                backups
                    .iter()
                    .any(|b| b.includes(seq, entry.received_at_ms))
            };
            match state.quarantined(entry.id) {
                Some(seq) if !entry.is_copy && !includes(seq) => {
                    self.newest_unprotected = self.newest_unprotected.max(Some(seq));
                }
                _ => self.in_backup += 1,
            }
        }
        (self.rows - before) as usize == SLICE_ROWS
    }
}

/// The quarantined hooks of this core that no backup includes. This function cannot yield, so for a shard with more
/// than `SLICE_ROWS` rows it uses the result of the last scan by `watch`.
pub fn count(core: &Core, backups: &Backups) -> u64 {
    let of_shard = |shard: &Rc<Shard<_>>| {
        let state = shard.store.state();
        let hooks = state.table(table::QUARANTINE).len();
        let in_backup = if hooks <= SLICE_ROWS {
            let mut scan = Scan::default();
            scan.advance(&state, &backups.coverage(shard.id));
            scan.in_backup
        } else {
            let counts = backups.shared.quarantined_in_backup.lock();
            let counts = counts.unwrap_or_else(PoisonError::into_inner);
            counts.get(&shard.id).copied().unwrap_or(0)
        };
        (hooks as u64).saturating_sub(in_backup)
    };
    core.shards().iter().map(of_shard).sum()
}

/// Counts the quarantined hooks of the whole node that no backup includes. Unlike the gauge, the result takes a
/// backup that has just finished into account. Returns `None` if a core does not answer.
pub async fn recount(core: &Rc<Core>, backups: &Backups) -> Option<u64> {
    let counts = ask::every_core(core, RECOUNT_TIMEOUT, {
        let backups = backups.clone();
        move |core| {
            let backups = backups.clone();

            Box::pin(async move {
                let (shards, mut count) = (core.shards(), 0);
                for shard in shards {
                    let scan = scan(&core, &shard, &backups.coverage(shard.id)).await;
                    count += u64::from(scan.rows) - scan.in_backup;
                }
                count
            })
        }
    });
    counts.await.into_iter().map(Result::ok).sum()
}

/// Scans a shard whenever its quarantine or its backups change. Runs until the core stops.
pub async fn watch(core: Rc<Core>, backups: Backups) {
    let (mut scanned, mut requested) = (HashMap::new(), HashMap::new());
    while !core.is_stopping() {
        let (shards, mut pause) = (core.shards(), REFRESH_INTERVAL);
        let mut has_changed = false;
        for shard in shards {
            let version = shard.store.state().table(table::QUARANTINE).version();
            let inputs = (version, backups.coverage(shard.id));
            if scanned.get(&shard.id) == Some(&inputs) {
                continue;
            }
            let scan = scan(&core, &shard, &inputs.1).await;
            lock(&backups.shared.quarantined_in_backup).insert(shard.id, scan.in_backup);
            let newest = requested.entry(shard.id).or_insert(None);
            if scan.newest_unprotected > *newest {
                *newest = scan.newest_unprotected;
                backups.request_early(Trigger::Quarantine);
            }
            scanned.insert(shard.id, inputs);
            (pause, has_changed) = (pause + PAUSE_PER_ROW * scan.rows, true);
        }
        if has_changed {
            let metrics = core.metrics();
            metrics.set_at(Metric::QuarantineNotBackedUp, 0, count(&core, &backups));
        }
        core.host().sleep(pause).await;
    }
}

async fn scan<D: Disk>(core: &Core, shard: &Shard<D>, backups: &[Coverage]) -> Scan {
    let mut scan = Scan::default();
    while core.config().backup.enabled && scan.advance(&shard.store.state(), backups) {
        core.host().yield_now().await;
    }
    scan
}
