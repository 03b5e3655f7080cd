//! The process behind `drills/servers/fleet up`: runs a fleet and a consumer until SIGTERM or SIGINT.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use ankusa_harness::http::{Connection, Server};
use anyhow::Result;

use super::cluster::{Cluster, ClusterOptions};
use crate::power::host::Interrupt;

/// Options of `fleet-up`.
#[derive(Clone, Debug, clap::Args)]
pub struct SandboxOptions {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// The directory for data and logs
    #[arg(long)]
    dir: PathBuf,
}

/// Starts the fleet, lists its processes in the file `processes`, and prints each delivery.
pub fn run(options: &SandboxOptions) -> Result<bool> {
    let (interrupt, dir) = (Interrupt::install()?, std::path::absolute(&options.dir)?);
    let consumer = Server::start(Connection::KeepAlive, |request| {
        let id = request.header("x-ankusa-id").unwrap_or_default();
        println!(
            "delivered {id} {:?}",
            String::from_utf8_lossy(&request.body)
        );
        200
    })?;
    let cluster = Cluster::start(&options.cluster, &dir, consumer.address(), |host| {
        host.config["backup"]["interval_ms"] = 10_000.into();
    })?;
    let servers = [&cluster.haproxy.server, &cluster.minio.server]
        .into_iter()
        .chain(cluster.valkey.servers());
    let mut lines: Vec<String> = cluster
        .hosts
        .iter()
        .filter_map(|host| host.process())
        .collect();
    lines.extend(servers.map(ToString::to_string));
    lines.extend(
        cluster
            .brokers
            .iter()
            .flat_map(|brokers| brokers.processes()),
    );
    lines.push(format!(
        "consumer {} {}\n",
        std::process::id(),
        consumer.address()
    ));
    fs::write(dir.join("processes"), lines.join("\n"))?;
    while interrupt.check().is_ok() {
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(true)
}
