//! The cost of optional features: nodes that differ from the default in one setting.

use ankusa_harness::http::request;
use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use serde_json::json;

use super::rig::{PROVIDER_SECRET, Rig, Running, SINK_SECRET, Setup, TIMEOUT, source};
use super::{PipelineArgs, ratio, throughput};
use crate::child::get;
use crate::intake::rig::{BROKERS, Brokers};
use crate::report::Report;

/// A round waits for its last object, so the default interval is too long.
pub(super) const ARCHIVE_ROLL_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Feature {
    /// No change: a second default node, which shows the spread of the measurement
    Identical,
    /// Tenant, source, address and node limits that are never reached
    RateLimits,
    /// No delivery history
    NoHistory,
    /// An archive in a directory under --data
    Archive,
    /// --sources managed sources, one of which gets the load
    ManagedSources,
    /// An `events` list on the sink, whose last pattern matches every hook
    Events,
    /// A `when` expression on the sink, which reads the body and is true for every hook
    When,
    /// `group_by` on a JSON field, with another group for every hook
    GroupBy,
    /// A `transform` that adds one member
    Transform,
    /// A `when` expression that searches the whole body with a regular expression
    Matching,
    /// The log in a directory bucket, the archive, an indexed field, `group_by`, `when` and `sign_as` together
    Production,
    /// A Kafka sink in place of the HTTP sink; needs --kafka
    KafkaSink,
    /// The same on a topic with one replica, so that one process receives the hooks
    KafkaSinkUnreplicated,
}

pub(super) fn run(rig: &Rig<'_>, report: &mut Report, args: &PipelineArgs) -> Result<()> {
    let brokers = args.kafka.as_deref().map(Brokers::new).transpose()?;
    let mut topics = Vec::new();
    let nodes = rig.setups().into_iter().map(|setup| rig.node(setup));
    let mut subjects = nodes.collect::<Result<Vec<_>>>()?;
    for feature in &args.features {
        let mut setup = rig.setup(feature.to_possible_value().unwrap_or_default().get_name());
        match feature {
            Feature::KafkaSink | Feature::KafkaSinkUnreplicated => {
                let settings: &[&str] = match feature {
                    Feature::KafkaSink => &[],
                    _ => &["replicas=1", "min.insync.replicas=1"],
                };
                let topic = brokers
                    .as_ref()
                    .context("the feature `kafka-sink` needs --kafka")?
                    .topic_with(&setup.name, 1, settings)?;
                let brokers: Vec<&str> = BROKERS.split(',').collect();
                *setup.sink() = json!({ "name": "app", "type": "kafka", "brokers": brokers, "topic": topic.name });
                topics.push(topic);
            }
            _ => enable(*feature, &mut setup)?,
        }
        let mut running = rig.node(setup)?;
        if *feature == Feature::ManagedSources {
            let start = std::time::Instant::now();
            create_sources(rig, &mut running, args.sources)?;
            let name = format!("features, creating {} sources", args.sources);
            report.add(name, "s", &[start.elapsed().as_secs_f64()]);
        }
        subjects.push(running);
    }
    let all = throughput::alternate(rig, report, "features", &subjects)?;
    let cpu = throughput::cpu_together(rig, &subjects)?;
    let (peak, series) = footprint(&subjects[0])?;
    for ((running, rounds), own_cpu) in subjects.iter().zip(&all).zip(&cpu).skip(1) {
        let name = |what: &str| format!("features, {}: {what}", running.subject.name);
        let own = footprint(running)?;
        report.figure(ratio(name("rate over ankusa"), &rounds.rate, &all[0].rate));
        report.figure(ratio(name("CPU over ankusa"), own_cpu, &cpu[0]));
        report.add(name("idle after the last delivery"), "s", &rounds.settle_s);
        report.add(name("extra peak memory"), "MiB", &[own.0 - peak]);
        report.add(name("extra metric series"), "", &[own.1 - series]);
    }
    Ok(())
}

/// Sets a feature that needs no broker.
pub(super) fn enable(feature: Feature, setup: &mut Setup) -> Result<()> {
    match feature {
        Feature::Identical | Feature::KafkaSink | Feature::KafkaSinkUnreplicated => {}
        Feature::RateLimits => {
            let limit = json!({ "rate": 1_000_000, "burst": 1_000_000 });
            setup.config["rate_limits"] = json!({
                "default": limit, "sources": { "demo": limit }, "per_ip": limit, "node": limit,
            });
        }
        Feature::NoHistory => setup.config["history"] = json!({ "max_bytes": 0 }),
        Feature::Archive => {
            let store = json!({ "type": "local", "root": setup.plan.dir.join("archive") });
            setup.config["archive"] =
                json!({ "enabled": true, "roll_ms": ARCHIVE_ROLL_MS, "store": store });
        }
        Feature::ManagedSources => setup.config["source_store"] = json!({ "type": "persistent" }),
        // Without the archive, whose cost is measured separately.
        Feature::Events => {
            let source = &mut setup.config["sources"]["demo"];
            source["on_no_match"] = json!("discard");
            source["event_type"] = json!({ "json": "id" });
            setup.sink()["events"] = json!(["invoice.*", "charge.refunded", "*-*"]);
        }
        Feature::GroupBy => setup.config["sources"]["demo"]["group_by"] = json!("body.id"),
        Feature::When => {
            setup.config["sources"]["demo"]["on_no_match"] = json!("discard");
            setup.sink()["when"] = json!("body.livemode != false and body.id != 'test'");
        }
        Feature::Transform => setup.sink()["transform"] = json!("dict(body, via='hook')"),
        Feature::Matching => {
            enable(Feature::When, setup)?;
            setup.sink()["when"] = json!("raw is not matching('(?i)[s-z]+ ci')");
        }
        Feature::Production => {
            for part in [Feature::Archive, Feature::GroupBy, Feature::When] {
                enable(part, setup)?;
            }
            enable_log_in_directory(setup)?;
            setup.config["sources"]["demo"]["index"] = json!({ "id": "body.id" });
            setup.sink()["sign_as"] = json!("provider");
            setup.sink()["secret"] = json!(PROVIDER_SECRET);
        }
    }
    Ok(())
}

/// Sets `dual` mode, with the intake log and the backups in a directory.
pub(super) fn enable_log_in_directory(setup: &mut Setup) -> Result<()> {
    let root = setup.plan.dir.join("bucket");
    std::fs::create_dir_all(&root)?;
    let mode = ("ANKUSA_WAL_TYPE".into(), "dual".into());
    setup.plan.env.push(mode);
    setup.config["intake"] = json!({ "type": "bucket", "node_id": "bench" });
    setup.config["backup"] = json!({
        "enabled": true, "max_age_ms": "1h", "signing_key": SINK_SECRET, "store": { "type": "local", "root": root },
    });
    Ok(())
}

/// Creates the sources through the admin API and directs the load to the first.
pub(super) fn create_sources(rig: &Rig<'_>, running: &mut Running, count: u32) -> Result<()> {
    let mut settings = source(rig.consumer.server.address);
    for number in 0..count {
        settings["name"] = format!("s{number}").into();
        let path = format!("/v1/tenants/t{}/sources", number / 100);
        let (status, body) = request(
            running.node()?.admin,
            "POST",
            &path,
            &settings.to_string(),
            TIMEOUT,
        )?;
        ensure!(status == 201, "POST {path} returned {status}: {body}");
    }
    running.subject.path = "/webhooks/t0/s0".to_owned();
    Ok(())
}

/// Peak resident memory in MiB, and the number of metric series.
fn footprint(running: &Running) -> Result<(f64, f64)> {
    let node = running.node()?;
    let (_, page) = get(node.admin, "/metrics")?;
    let series = page.lines().filter(|line| !line.starts_with('#')).count();
    Ok((node.peak_bytes() as f64 / f64::from(1 << 20), series as f64))
}
