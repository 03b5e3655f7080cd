//! CPU time and ack latency for traffic like that of production: random arrivals, JSON bodies, TLS, new
//! connections and a slow consumer.
//!
//! The shape `production` understates its cost: with its log in a directory more hooks share a sync, and its sink
//! forwards the verified signature instead of computing one.

pub(super) mod traffic;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use serde_json::json;

use super::features::{ARCHIVE_ROLL_MS, Feature, enable};
use super::nginx::Nginx;
use super::ratio;
use super::rig::{Rig, wait_for};
use crate::child::thread_times;
use crate::report::Report;
use traffic::Traffic;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Shape {
    /// 2,000 hooks of 8 KB per second
    Plain,
    /// 1,000 per second, each on a new connection
    NewConnections,
    /// TLS on both sides
    Tls,
    /// TLS on both sides, and HTTP/2 from the provider
    Http2,
    /// 400 per second, each with an RSA handshake
    NewTlsConnections,
    /// 500 hooks of 100 KB per second
    Large,
    /// With a local archive
    Archive,
    /// Also a node with the feature `production`
    Production,
    /// The consumer takes 100 ms
    SlowConsumer,
}

/// The values of a round, with their units.
const COLUMNS: [(&str, &str); 3] = [
    ("CPU per hook", "us"),
    ("ack p50", "us"),
    ("delivered", "/s"),
];

pub(super) fn run(rig: &Rig<'_>, report: &mut Report, shape: Shape) -> Result<()> {
    let bench = &rig.args.bench;
    let pem = certificate(shape, &rig.directory())?;
    let traffic = Traffic::start(shape, pem.as_deref(), bench.load_core)?;
    let (mut nodes, mut subjects) = (Vec::new(), Vec::new());
    let mut setups = rig.setups();
    if shape == Shape::Production {
        setups.insert(0, rig.setup("production"));
        enable(Feature::Production, &mut setups[0])?;
    }
    for mut setup in setups {
        setup.sink()["url"] = traffic.url(traffic.consumer).into();
        if let Some(pem) = &pem {
            setup.sink()["tls"] = json!({ "ca": pem });
            for name in ["ANKUSA_HTTP_TLS_CERT", "ANKUSA_HTTP_TLS_KEY"] {
                setup
                    .plan
                    .env
                    .push((name.to_owned(), pem.display().to_string()));
            }
        }
        if shape == Shape::Archive {
            enable(Feature::Archive, &mut setup)?;
        }
        let node = rig.node(setup)?;
        subjects.push((
            node.subject.name.clone(),
            node.subject.address,
            node.subject.pid,
        ));
        nodes.push(node);
    }
    let upstream = Some(traffic.consumer);
    let proxy = Nginx::with_tls(
        &rig.args.nginx,
        &rig.directory(),
        bench.server_core,
        upstream,
        pem.as_deref(),
    )?;
    subjects.push(("nginx".to_owned(), proxy.server.address, proxy.server.pid()));

    let mut columns = vec![COLUMNS.map(|_| Vec::new()); subjects.len()];
    // Round 0 warms up.
    for round in 0..=bench.rounds {
        for ((name, address, pid), columns) in subjects.iter().zip(&mut columns) {
            let (cpu, received, began) =
                (thread_times(*pid).all, traffic.received(), Instant::now());
            let acks = traffic
                .send(*address, bench.duration)
                .with_context(|| format!("sending to {name}"))?;
            wait_for("the deliveries", || {
                Ok(traffic.received() >= received + acks.len())
            })?;
            let (hooks, seconds) = (acks.len() as f64, began.elapsed().as_secs_f64());
            if matches!(shape, Shape::Archive | Shape::Production) {
                std::thread::sleep(Duration::from_millis(ARCHIVE_ROLL_MS * 6 / 5));
            }
            let cpu_us = thread_times(*pid).all.saturating_sub(cpu).as_micros() as f64;
            let values = [
                cpu_us / hooks,
                acks[acks.len() / 2].as_micros() as f64,
                hooks / seconds,
            ];
            for (column, value) in columns.iter_mut().zip(values).filter(|_| round > 0) {
                column.push(value);
            }
        }
    }
    let label = shape
        .to_possible_value()
        .context("a shape without a name")?;
    for (at, (what, unit)) in COLUMNS.into_iter().enumerate() {
        let title = |name: &str| format!("{}, {name}: {what}", label.get_name());
        for (index, (name, ..)) in subjects.iter().enumerate() {
            report.add(title(name), unit, &columns[index][at]);
            if index > 0 {
                report.figure(ratio(
                    title(&format!("{} over {name}", subjects[0].0)),
                    &columns[0][at],
                    &columns[index][at],
                ));
            }
        }
    }
    Ok(())
}

/// For a shape with TLS, writes one file with a self-signed certificate and its key.
fn certificate(shape: Shape, dir: &Path) -> Result<Option<PathBuf>> {
    let key = match shape {
        Shape::Tls | Shape::Http2 => "ec -pkeyopt ec_paramgen_curve:P-256",
        Shape::NewTlsConnections => "rsa:2048",
        _ => return Ok(None),
    };
    let args = format!(
        "req -x509 -nodes -newkey {key} -keyout - -subj /CN=bench \
         -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    );
    let made = Command::new("openssl")
        .args(args.split(' '))
        .output()
        .context("running openssl")?;
    ensure!(
        made.status.success(),
        "openssl: {}",
        String::from_utf8_lossy(&made.stderr)
    );
    std::fs::create_dir_all(dir)?;
    let file = dir.canonicalize()?.join("identity.pem");
    std::fs::write(&file, made.stdout)?;
    Ok(Some(file))
}
