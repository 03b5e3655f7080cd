//! Opens a shard: crash recovery, which decides what part of the WAL is kept and what fails the open.
//!
//! - List the slots and read their headers.
//! - Follow the chain of segment headers and cuts from the newest checkpoint (`scan`).
//! - Compute D, the highest LSN that an intact frame, header or checkpoint records as durable.
//! - Classify every segment and frame with one decision table ([`decide`]).
//! - Copy the frames kept above D into the new segment and sync them. Only then write its header, whose cut
//!   ends the old segment before those frames (`start`). The old tail stays valid until that header is
//!   durable, so repeated crashes during the open never shorten the WAL.
//! - Every open starts a new segment, or moves the last one if only one slot is free (`moving`). It also
//!   advances `next_seq` beyond any seq that may have been assigned.
//!
//! Runs on the shard core at startup. The scan is also used offline.

pub mod decide;

pub(crate) mod survey;

mod load;

pub(crate) mod reader;

mod read_ahead;

pub(crate) mod fold;

pub(crate) mod scan;

mod start;

mod moving;

use std::rc::Rc;

use crate::config::StoreConfig;
use crate::disk::{BLOCK_BYTES, Disk};
use crate::error::OpenError;
use crate::host::Host;
use crate::ids::Seq;
use crate::mutations;
use crate::state::State;
use crate::store::{OpenReport, OpenStore};

use scan::StartAt;

/// The smallest allowed segment size, which tests use.
pub const SEGMENT_BYTES_MIN: u64 = 64 << 10;

fn check(config: &StoreConfig) -> Result<(), OpenError> {
    let block = BLOCK_BYTES as u64;
    let rules = [
        (
            config.segment_bytes >= SEGMENT_BYTES_MIN
                && config.segment_bytes.is_multiple_of(block)
                && config.segment_bytes <= 4 << 30,
            "segment_bytes",
            "a multiple of 4096 from 64 KiB to 4 GiB",
        ),
        (
            (1..=4).contains(&config.groups_inflight),
            "groups_inflight",
            "1 to 4",
        ),
        (
            config.group_bytes_max >= 2 * BLOCK_BYTES
                && config.group_bytes_max <= crate::disk::IO_BYTES_MAX,
            "group_bytes_max",
            "8 KiB to 1 MiB",
        ),
        (
            config.group_records_max >= 1,
            "group_records_max",
            "at least 1",
        ),
    ];
    match rules.into_iter().find(|(holds, ..)| !holds) {
        Some((_, name, why)) => Err(OpenError::Setting { name, why }),
        None => Ok(()),
    }
}

/// Opens the shard in `disk`'s directory.
pub(crate) async fn open<D: Disk>(
    disk: D,
    host: Rc<dyn Host>,
    config: StoreConfig,
) -> Result<(OpenStore<D>, OpenReport), OpenError> {
    check(&config)?;
    let is_marked = survey::remove_half_made(&disk).await?;
    let slots = survey::survey(&disk, &config).await?;
    mutations::point("open.surveyed");
    // IMPORTANT: a crash between a rename and the directory sync can leave a file whose name is not durable.
    // Sync the directory before writing anything that depends on such a file.
    disk.sync_dir().await.map_err(|source| OpenError::Io {
        doing: "syncing the directory",
        source,
    })?;
    let is_fresh = slots.iter().all(|slot| slot.header().is_none());
    let mut loaded = load::newest(&disk, &host, &config, &slots).await?;
    mutations::point("open.loaded");
    let from = StartAt {
        state: loaded
            .state
            .take()
            .unwrap_or_else(|| State::new(host.random())),
        lsn: loaded.start_lsn,
        claimed: loaded.claimed,
        oldest_lsn: loaded.oldest_lsn,
        needed: loaded.needed.clone(),
    };
    let scanned = scan::scan(&disk, &host, &config, &slots, from).await?;
    mutations::point("open.scanned");
    let listed = survey::check_list(&disk, &slots, scanned.next_seq).await?;
    let mut report = OpenReport {
        fresh: is_fresh && loaded.number.is_none(),
        durable_claimed: scanned.claimed,
        last_lsn: scanned.last_lsn,
        frames_rewritten: scanned.unproven.len() as u64,
        frames_dropped: scanned.frames_dropped,
        frames_scanned: scanned.frames_scanned,
        segments_scanned: scanned.chain.len(),
        checkpoint: loaded.number,
        checkpoints_bad: loaded.bad.len() as u32,
        bytes_scanned: scanned.bytes_scanned,
        ..OpenReport::default()
    };
    let inner = start::start(disk, host, config, slots, scanned, loaded, listed).await?;
    if is_marked {
        survey::unmark(&inner.disk).await?;
    }
    report.live_hooks = inner.state.borrow().live_hooks();
    report.next_seq = inner.next_seq();
    log_tail(&inner.config, &report);
    Ok((inner, report))
}

/// Returns the state of the shard in `disk`'s directory and the first seq that an open would assign, without
/// writing anything. For a dry run on a store that is not running. It fails on the same damage as an open.
pub async fn read_only<D: Disk>(
    disk: &D,
    host: &Rc<dyn Host>,
    config: &StoreConfig,
) -> Result<(State, Seq), OpenError> {
    check(config)?;
    let slots = survey::survey(disk, config).await?;
    let mut loaded = load::newest(disk, host, config, &slots).await?;
    let from = StartAt {
        state: loaded
            .state
            .take()
            .unwrap_or_else(|| State::new(host.random())),
        lsn: loaded.start_lsn,
        claimed: loaded.claimed,
        oldest_lsn: loaded.oldest_lsn,
        needed: loaded.needed,
    };
    let scanned = scan::scan(disk, host, config, &slots, from).await?;
    survey::check_list(disk, &slots, scanned.next_seq).await?;
    let next_seq = start::first_seq(&scanned);
    Ok((scanned.state, next_seq))
}

/// Logs what happened to the frames that were not recorded as durable. The kept ones may have been acked. The
/// dropped ones followed a torn frame, so they cannot have been.
fn log_tail(config: &StoreConfig, report: &OpenReport) {
    let (shard, claimed) = (config.shard, report.durable_claimed);
    let (kept, dropped) = (report.frames_rewritten, report.frames_dropped);
    if dropped > 0 {
        tracing::warn!(
            %shard, %claimed,
            "{kept} frames after the last known durable LSN rewritten, {dropped} dropped (never \
             acked)"
        );
    } else if kept > 0 {
        tracing::info!(
            %shard, %claimed,
            "{kept} frames after the last known durable LSN rewritten, none dropped"
        );
    }
}
