//! Removes the content of erased hooks from the archive's objects. Runs on core 0, and on the archive's reader threads.
//!
//! An erasure has a row in shard 0 for each hour in which its hooks were received, so the work continues after a crash
//! or a restore. The key is the hour, the time of the erasure and a random number. The value is the first and the last
//! time of receipt. A *pass* rewrites the objects of one hour without the erased hooks.
//!
//! Another node can read a hook before the erasure and write it to the archive afterwards, in an upload or in an
//! *eviction*, which replaces an object with one that lacks its delivered hooks. That node may be lost before it
//! notices, so this node repeats each pass later. The row of that *recheck* has the time of the previous pass in its
//! key. It is recognized by its random number, which has only 32 bits.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_commit::rows::Batch;
use ankusa_commit::rows::table::ERASURES;
use ankusa_cores::Core;
use ankusa_cores::shard::Shard;
use ankusa_events::archive::erase::{self, Rewrite};
use ankusa_events::archive::{ALWAYS, ArchiveError, HOUR_MS, Listing, Period, readers};
use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_limits::Backoff;
use ankusa_runtime::disk::NodeDisk;
use ankusa_wal::host::next_tick;
use ankusa_wal::{HookId, Host};

use super::bytes::{NO_TIMEOUT, waits_for_command};
use crate::erasure::Erasures;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const WRITE_POLL: Duration = Duration::from_millis(50);
const RETRY: Backoff = Backoff {
    first_ms: 1000,
    max_ms: 600_000,
};
/// The most rows that one pass handles.
const ROWS_MAX: usize = 4096;
/// The time from a pass to its recheck. It is longer than a write to a bucket can take with its retries, and within
/// the deadline of an erasure.
const RECHECK_DELAY_MS: u64 = 300_000;
const RECHECK_NUMBER_MAX: u64 = u32::MAX as u64;

struct Row {
    key: Vec<u8>,
    hour: u64,
    erased_ms: u64,
    is_recheck: bool,
    period: Period,
}

fn encode(numbers: &[u64]) -> Vec<u8> {
    numbers
        .iter()
        .flat_map(|number| number.to_be_bytes())
        .collect()
}

fn decode<const N: usize>(bytes: &[u8]) -> Option<[u64; N]> {
    let numbers: [[u8; 8]; N] = bytes.as_chunks::<8>().0.try_into().ok()?;
    Some(numbers.map(u64::from_be_bytes))
}

impl Row {
    /// Decodes a row of the table `ERASURES`. Returns `None` for the rows that track the WAL, whose keys are
    /// shorter.
    fn read((key, value): (&[u8], &[u8])) -> Option<Row> {
        let ([hour, erased_ms, number], [first_ms, last_ms]) = (decode(key)?, decode(value)?);
        Some(Row {
            key: key.into(),
            hour,
            erased_ms,
            is_recheck: number <= RECHECK_NUMBER_MAX,
            period: first_ms..=last_ms,
        })
    }

    /// Whether the row should be handled now. Only a recheck waits. The time difference is absolute, so that a
    /// clock that is set back does not postpone it indefinitely.
    fn is_due(&self, wall_ms: u64) -> bool {
        !self.is_recheck || wall_ms.abs_diff(self.erased_ms) >= RECHECK_DELAY_MS
    }
}

/// Adds the rows for the sorted `ids`, if the node has an archive.
pub(super) fn request(core: &Core, ids: &[HookId], batch: &mut Batch) {
    if core.config().archive.store.is_none() {
        return;
    }
    let hour_of = |id: &HookId| received_ms(&id.0) / HOUR_MS;
    for ids in ids.chunk_by(|a, b| hour_of(a) == hour_of(b)) {
        let key = [
            hour_of(&ids[0]),
            core.host().wall_ms(),
            core.host().random() | 1 << 63,
        ];
        let period = [ids[0], ids[ids.len() - 1]].map(|id| received_ms(&id.0));
        batch.put(ERASURES, encode(&key), encode(&period));
    }
}

/// The time of the oldest erasure whose hooks may still be in the archive.
pub(super) fn oldest_ms(core: &Core, home: &Shard<NodeDisk>) -> Option<u64> {
    core.config().archive.store.as_ref()?;
    let state = home.store.state();
    let rows = state.table(ERASURES).iter().filter_map(Row::read);
    rows.map(|row| row.erased_ms).min()
}

fn set_error(erasures: &Erasures, error: Option<String>) {
    if let Some(readers) = erasures.events.archive().readers() {
        readers.store.erasure_error.set(error);
    }
}

/// Why the archive may still have erased hooks, as the end of a sentence.
pub(super) fn delay(erasures: &Erasures) -> String {
    let readers = erasures.events.archive().readers();
    match readers
        .as_ref()
        .and_then(|own| own.store.erasure_error.get())
    {
        Some(error) => format!("the archive is not rewritten: {error}"),
        None => "the archive is still being rewritten".into(),
    }
}

/// Returns the due rows of the earliest hour that has any, starting at the hour `from`.
fn next_rows(home: &Shard<NodeDisk>, from: u64, wall_ms: u64) -> Vec<Row> {
    let (state, start) = (home.store.state(), from.to_be_bytes());
    let mut rows = state
        .table(ERASURES)
        .after(Some(&start[..]))
        .filter_map(Row::read)
        .filter(|row| row.is_due(wall_ms))
        .peekable();
    let hour = rows.peek().map(|row| row.hour);
    rows.take_while(|row| Some(row.hour) == hour)
        .take(ROWS_MAX)
        .collect()
}

pub(super) async fn run(core: Rc<Core>, erasures: Erasures, home: Rc<Shard<NodeDisk>>) {
    // For each hour that has failed: the number of failures in a row, and the time of the next try. A failing hour
    // does not delay the others.
    let mut failed = BTreeMap::<u64, (u32, u64)>::new();
    let now_ms = || core.host().mono_us() / 1000;
    while !core.is_stopping() {
        next_tick(core.host(), POLL_INTERVAL).await;
        let mut from = 0;
        while let rows = next_rows(&home, from, core.host().wall_ms())
            && let Some(hour) = rows.first().map(|row| row.hour)
            && !core.is_stopping()
        {
            from = hour + 1;
            let (failures, due_ms) = failed.get(&hour).copied().unwrap_or_default();
            let times = || rows.iter().map(|row| row.erased_ms);
            let span = times().min().zip(times().max());
            let is_early = span.is_some_and(|(oldest, newest)| {
                waits_for_command(&core, &erasures, oldest, newest)
            });
            if now_ms() < due_ms || is_early {
                continue;
            }
            let has_changed = match clear(&core, &erasures, hour, &rows).await {
                Ok(has_changed) => has_changed,
                Err(error) => {
                    ankusa_limits::log_limited!(warn, Duration::from_secs(60), %error, "cannot remove erased hooks from the archive; this is retried");
                    set_error(&erasures, Some(error.to_string()));
                    failed.insert(
                        hour,
                        (failures + 1, now_ms() + RETRY.delay_ms(failures + 1)),
                    );
                    continue;
                }
            };
            failed.remove(&hour);
            let is_final = !has_changed && rows.iter().all(|row| row.is_recheck);
            let batch = completion(&core, hour, rows, has_changed);
            // After a failure, the next round repeats the work.
            if home.commit.write_rows(batch).await.is_ok()
                && next_rows(&home, 0, core.host().wall_ms()).is_empty()
            {
                set_error(&erasures, None);
                if !is_final {
                    tracing::info!("erased hooks are removed from the archive");
                }
            }
        }
    }
}

/// Returns a batch that deletes the rows of a pass, and adds a recheck for each. A row that is itself a recheck
/// gets another one only if the pass has changed an object.
fn completion(core: &Core, hour: u64, rows: Vec<Row>, has_changed: bool) -> Batch {
    let mut batch = Batch::default();
    for row in rows {
        if has_changed || !row.is_recheck {
            let period = [*row.period.start(), *row.period.end()];
            let key = [
                hour,
                core.host().wall_ms(),
                core.host().random() & RECHECK_NUMBER_MAX,
            ];
            batch.put(ERASURES, encode(&key), encode(&period));
        }
        batch.delete(ERASURES, row.key);
    }
    batch
}

/// Rewrites the objects that overlap the rows' periods, and repeats that until none has an erased hook. Returns whether
/// any object had to be changed.
async fn clear(
    core: &Core,
    erasures: &Erasures,
    hour: u64,
    rows: &[Row],
) -> Result<bool, ArchiveError> {
    let readers = erasures
        .events
        .archive()
        .readers()
        .ok_or(ArchiveError::Disabled)?;
    let archive = Some(erasures.events.archive());
    let index = archive
        .and_then(|own| own.index.clone())
        .ok_or(ArchiveError::Disabled)?;
    let mut has_repeated = false;
    loop {
        // Wait for this node's running uploads and evictions. They have already chosen their hooks, so they can still
        // store an erased one.
        let writes = readers.store.running_writes();
        while writes.strong_count() > 0 {
            core.host().sleep(WRITE_POLL).await;
        }
        let list = readers::read(core, &erasures.events, NO_TIMEOUT, move |store| {
            Ok(Listing::of(store, hour)?)
        });
        let listing = list.await?;
        let marked = Arc::new(listing.erased());
        let (mut has_changed, mut failure) = (false, None);
        for entry in listing.objects("", &ALWAYS) {
            let overlaps = |row: &Row| {
                entry.first_ms <= *row.period.end() && entry.last_ms >= *row.period.start()
            };
            if !rows.iter().any(overlaps) {
                continue;
            }
            let (marked, erased) = (Arc::clone(&marked), Arc::clone(erasures.events.erased()));
            let (writer, index) = (core.config().store_prefix(), Arc::clone(&index));
            let rewrite = readers::read(core, &erasures.events, NO_TIMEOUT, move |store| {
                let rewrite = erase::rewrite(
                    store,
                    entry.clone(),
                    &marked,
                    |id| erased.contains(id),
                    &writer,
                )?;
                if rewrite == Rewrite::TooLarge {
                    let is_erased = |id| marked.contains(&id) || erased.contains(id);
                    erase::replace(store, &index, &entry, is_erased, &writer)?;
                }
                Ok(rewrite)
            });
            match rewrite.await {
                Ok(rewrite) => has_changed |= rewrite != Rewrite::Needless,
                // An eviction may have moved the hooks of this object to a new one that the listing lacks, so the hour
                // is listed again.
                Err(ArchiveError::Store(error)) if error.kind() == ErrorKind::NotFound => {
                    has_changed = true
                }
                Err(error) => failure = Some(error),
            }
        }
        if !has_changed || failure.is_some() {
            return failure.map_or(Ok(has_repeated), Err);
        }
        has_repeated = true;
    }
}
