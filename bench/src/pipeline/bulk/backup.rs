//! A backup and a restore of a backlog, and the ack latency during a backup.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result, ensure};

use super::bucket::Bucket;
use super::setups;
use crate::load::Stop;
use crate::measure::{Round, measure};
use crate::peers::minio;
use crate::pipeline::PipelineArgs;
use crate::pipeline::command::command;
use crate::pipeline::results::Results;
use crate::pipeline::rig::{RemoveOnDrop, Rig, Setup, TIMEOUT, check, fill, open_loop};
use crate::report::Report;

pub(in crate::pipeline) fn run(
    rig: &Rig<'_>,
    report: &mut Report,
    args: &PipelineArgs,
) -> Result<()> {
    let mut results = Results::default();
    for round in rig.rounds() {
        for setup in setups(rig) {
            copy_and_restore(rig, &mut results, setup.paused(), &round, args)?;
        }
        for setup in setups(rig) {
            let name = setup.name.clone();
            let p99_ms = ack_p99_ms(rig, report, setup.paused(), &round, args)?;
            results.add("ack p99 during a backup", "ms", &name, p99_ms);
        }
    }
    results.write(report);
    Ok(())
}

fn copy_and_restore(
    rig: &Rig<'_>,
    results: &mut Results,
    mut setup: Setup,
    round: &Round,
    args: &PipelineArgs,
) -> Result<()> {
    let bucket = Bucket::start(args.bucket_speed)?;
    setup.config["backup"] = minio::backup(&bucket.endpoint);
    setup.config["backup"]["bytes_per_s"] = "1024GiB".into();
    let _dir = RemoveOnDrop(setup.plan.dir.clone());
    let node = setup.start()?;
    command(&setup.plan, "backup now")?;
    fill(&rig.subject(&setup, &node), round, args.hooks)?;
    setup.plan.await_slots(TIMEOUT)?;
    let backup = command(&setup.plan, "backup now")?;
    let data = node.data().to_owned();
    node.kill();
    std::fs::remove_dir_all(data)?;
    let restore = command(&setup.plan, "restore")?;
    let restored = setup.start()?.live_hooks();
    ensure!(
        restored == Some(args.hooks),
        "{} has restored {restored:?} hooks",
        setup.name
    );
    results.add(
        "backup",
        "1/s",
        &setup.name,
        args.hooks as f64 / backup.seconds,
    );
    results.add(
        "restore",
        "1/s",
        &setup.name,
        args.hooks as f64 / restore.seconds,
    );
    Ok(())
}

/// `backup.bytes_per_s` has its default.
fn ack_p99_ms(
    rig: &Rig<'_>,
    report: &mut Report,
    mut setup: Setup,
    round: &Round,
    args: &PipelineArgs,
) -> Result<f64> {
    let bucket = Bucket::start(args.bucket_speed)?;
    setup.config["backup"] = minio::backup(&bucket.endpoint);
    let plan = setup.plan.clone();
    let running = rig.node(setup)?;
    command(&plan, "backup now")?;
    fill(&running.subject, round, args.hooks)?;
    running.settle()?;
    let is_over = Arc::new(AtomicBool::new(false));
    let mut load = open_loop(&running.subject, round, rig.args.rates[0]);
    load.stop = Stop::After(TIMEOUT);
    load.stop_flag = Some(Arc::clone(&is_over));
    let warmup = round.warmup;
    let backup = std::thread::spawn(move || {
        std::thread::sleep(warmup);
        let result = command(&plan, "backup now");
        is_over.store(true, Ordering::Release);
        result
    });
    let measured = measure(&running.subject, &load)?;
    backup
        .join()
        .ok()
        .context("the backup's thread panicked")??;
    check(report, &running.subject.name, &measured)?;
    Ok(measured.load.acked_us(99.0) / 1000.0)
}
