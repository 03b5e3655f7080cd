//! Fails the flush of one shard while its core is busy, on a device that then discards its cache.
//!
//! 1. The drill holds the writes of the WAL until both shards have written a hook.
//! 2. It completes the writes of shard 1, holds the flush that follows, and stops that shard's core.
//! 3. It completes the writes of shard 0, whose flush waits behind the held one.
//! 4. The held flush fails and discards the cache. The flush of shard 0 then succeeds, with nothing to store.
//! 5. The stopped core continues, and only now sees its error.
//!
//! The hooks are not on the disk, so both shards must refuse them.

use std::time::{Duration, Instant};

use ankusa_harness::poll;
use ankusa_harness::stopped_thread::StoppedThread;
use ankusa_wal::ShardId;
use ankusa_wal::data_dir::Home;
use ankusa_wal::format::segment::store_tag;
use ankusa_wal::mutations::Mutation;
use anyhow::{Result, ensure};
use memchr::memmem;

use super::check::Checker;
use super::device::{FlushHold, Write};
use super::flush_probe::AfterFailedFlush;
use super::history_sync::{TIMEOUT, commit_journal, discard_cache, wait_for_device};
use super::rig::{Request, Rig, RigPlan};

/// The offset of the store tag in a group, which identifies its shard (wal/storage.md).
const TAG_OFFSET: usize = 44;
/// The time that shard 0 gets to ack wrongly.
const STOP_TIME: Duration = Duration::from_secs(1);
/// The interval between two hooks. The kernel chooses the core of each.
const SEND_INTERVAL: Duration = Duration::from_millis(20);

/// Returns whether no discarded hook was acked, and the node recovered without a loss.
pub(super) fn check(plan: &RigPlan, after_flush: AfterFailedFlush) -> Result<bool> {
    let (started, fs) = (Instant::now(), plan.fs.name());
    let (mut rig, statuses) = run(plan)?;
    if statuses.iter().any(|status| *status != 503) {
        println!(
            "power-fuse: {fs}: flush of a busy shard: the discarded hooks got {statuses:?} FAILED"
        );
        return Ok(false);
    }
    match after_flush {
        AfterFailedFlush::Works => {
            ensure!(rig.wait_ready_again(TIMEOUT)?, "the file system aborted")
        }
        AfterFailedFlush::Aborted => rig.remount()?,
    }
    rig.start_load()?;
    rig.wait_acked(50)?;
    rig.stop_load();
    let cut = rig.cut_unflushed()?;
    let verdict = Checker::new(plan).boot(&rig, &cut)?;
    println!(
        "power-fuse: {fs}: flush of a busy shard: the discarded hooks got {statuses:?}: {verdict} {} in {:.1?}",
        if verdict.holds() { "passed" } else { "FAILED" },
        started.elapsed()
    );
    Ok(verdict.holds())
}

/// The negative control. A node that does not wait for the other shard must ack a discarded hook.
pub(super) fn control(plan: &RigPlan) -> Result<bool> {
    let mutation = Mutation::AckBeforeOtherSyncs.name();
    let (_, statuses) = run(&RigPlan {
        dir: plan.dir.join(mutation),
        mutation: Some(mutation),
        ..plan.clone()
    })?;
    let caught = statuses.contains(&201);
    println!(
        "power-fuse: {}: control {mutation} {}: the discarded hooks got {statuses:?}",
        plan.fs.name(),
        if caught { "caught" } else { "MISSED" }
    );
    Ok(caught)
}

fn is_in(data: &[u8], request: &Request) -> bool {
    memmem::find(data, &request.body).is_some()
}

/// Runs the fault, and returns the statuses of the hooks that the device discarded.
fn run(plan: &RigPlan) -> Result<(Rig, Vec<u16>)> {
    // Only the WAL may request a flush.
    let mut plan = plan.clone();
    plan.env.push(("ANKUSA_HISTORY_MAX_DISK_BYTES", "0".into()));
    let mut rig = Rig::start(&plan)?;
    rig.wait_files_settle()?;
    commit_journal(rig.mount_dir()?)?;
    let uuid = Home::peek(rig.mount_dir()?)?.uuid.0;
    let is_of = move |shard, write: &Write| {
        let tag = store_tag(&uuid, ShardId(shard)).to_le_bytes();
        write.is_log() && write.data[TAG_OFFSET..].starts_with(&tag)
    };

    rig.device.lock().hold_writes(Write::is_log);
    let mut requests = Vec::new();
    rig.wait("both shards write a hook", TIMEOUT, |rig| {
        requests.push(rig.post_keyed()?);
        std::thread::sleep(SEND_INTERVAL);
        let device = rig.device.lock();
        let has_hook = |write: &Write| requests.iter().any(|request| is_in(&write.data, request));
        Ok((0..2).all(|shard| {
            device
                .held_writes()
                .any(|write| is_of(shard, write) && has_hook(write))
        }))
    })?;

    rig.device.lock().set_flush_hold(FlushHold::Next);
    rig.device.lock().hold_writes(move |write| is_of(0, write));
    wait_for_device(&mut rig, "shard 1 flushes", |device| {
        device.flush_hold() == FlushHold::Held
    })?;
    let stopped = StoppedThread::named(rig.node()?.process(), "core-1")?;
    let dropped = discard_cache(&mut rig)?;
    let is_dropped = |request: &Request| dropped.iter().any(|data| is_in(data, request));
    let (discarded, others): (Vec<_>, Vec<_>) = requests.into_iter().partition(is_dropped);
    ensure!(
        discarded.len() >= 2,
        "the device did not discard the hooks: NOTHING PROVEN"
    );
    poll(STOP_TIME, || {
        discarded.iter().any(Request::has_ended).then_some(())
    });
    drop(stopped);

    for request in others {
        request.wait()?;
    }
    let statuses = discarded
        .into_iter()
        .map(|request| Ok(request.wait()?.status));
    Ok((rig, statuses.collect::<Result<_>>()?))
}
