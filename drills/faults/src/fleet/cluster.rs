//! Two nodes behind HAProxy, with their intake log, buckets and shared dedupe keys.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;

use super::brokers::{Brokers, LogOptions};
use super::host::Host;
use super::servers::haproxy::Haproxy;
use super::servers::minio::Minio;
use super::servers::program;
use super::servers::valkey::Valkey;

/// `intake.reconcile_deadline_ms` of the nodes.
pub(super) const RECONCILE_DEADLINE: Duration = Duration::from_secs(8);

/// Options that describe a fleet.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct ClusterOptions {
    /// The ankusa binary
    #[arg(long)]
    pub(super) binary: PathBuf,
    #[command(flatten)]
    pub(super) log: LogOptions,
}

/// A running fleet. Dropping it ends every process that it started, nodes first.
pub(super) struct Cluster {
    pub(super) hosts: [Host; 2],
    pub(super) haproxy: Haproxy,
    pub(super) valkey: Valkey,
    pub(super) minio: Minio,
    pub(super) brokers: Option<Box<dyn Brokers>>,
}

impl Cluster {
    /// Starts everything in `dir`. `adjust` may change each node's configuration.
    pub(super) fn start(
        options: &ClusterOptions,
        dir: &Path,
        sink: SocketAddr,
        adjust: impl Fn(&mut Host),
    ) -> Result<Cluster> {
        for name in ["minio", "valkey-server", "haproxy", "curl"] {
            program(name)?;
        }
        let host = |id| Host::new(&options.binary, dir, id, sink);
        let mut hosts = [host("a")?, host("b")?];
        let brokers = options.log.start(dir)?;
        let mut valkey = Valkey::start(dir)?;
        let minio = Minio::start(dir)?;
        valkey.until_monitored()?;
        for host in &mut hosts {
            host.set_wal(options.log.wal);
            if let Some(brokers) = &brokers {
                brokers.configure(host);
            }
            minio.configure(host);
            valkey.configure(host);
            // Request timeouts are above the defaults, because all servers share one machine.
            // Claims expire sooner than by default, because the drill waits for them.
            let (config, deadline_ms) = (&mut host.config, RECONCILE_DEADLINE.as_millis() as u64);
            config["intake"]["publish_timeout_ms"] = 5000.into();
            config["fleet"]["timeout_ms"] = 3000.into();
            config["wal"]["stall_ms"] = 10_000.into();
            config["intake"]["reconcile_deadline_ms"] = deadline_ms.into();
            config["fleet"]["pending_ttl_ms"] = (deadline_ms + 2000).into();
            config["node"]["drain_ms"] = 3000.into();
            adjust(host);
            host.serve()?;
        }
        let mut haproxy = Haproxy::start(dir, hosts.each_ref().map(|host| host.ingest))?;
        haproxy.until_both_up()?;
        Ok(Cluster {
            hosts,
            haproxy,
            valkey,
            minio,
            brokers,
        })
    }
}
