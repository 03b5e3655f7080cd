//! Three NATS servers with one JetStream stream of three replicas.

use std::path::Path;

use ankusa_harness::nats::Cluster;
use anyhow::Result;
use serde_json::json;

use super::program;
use crate::fleet::brokers::Brokers;
use crate::fleet::host::Host;

/// The stream has the name of the default `intake.fleet`.
const STREAM: &str = "default";

pub(crate) struct Nats(Cluster);

impl Nats {
    pub(crate) fn start(root: &Path) -> Result<Nats> {
        program("nats-server")?;
        let dir = root.join("nats");
        std::fs::create_dir_all(&dir)?;
        let cluster = Cluster::start(&dir, 3, "max_payload: 10000000")?;
        cluster.create_stream(STREAM)?;
        Ok(Nats(cluster))
    }
}

impl Brokers for Nats {
    fn configure(&self, host: &mut Host) {
        let intake = &mut host.config["intake"];
        intake["type"] = "jetstream".into();
        intake["jetstream"] = json!({ "url": self.0.urls().join(","), "stream": STREAM });
    }

    fn trim(&mut self, _partition: u64, offset: u64) -> Result<()> {
        // A stream sequence is the node's position plus one.
        let first_kept = offset + 2;
        let purge = json!({ "seq": first_kept }).to_string();
        self.0
            .api(&format!("STREAM.PURGE.{STREAM}"), &purge, "\"success\"")?;
        let trimmed = format!("\"first_seq\":{first_kept},");
        self.0.api(&format!("STREAM.INFO.{STREAM}"), "", &trimmed)?;
        Ok(())
    }

    fn trim_all(&mut self) -> Result<()> {
        self.0
            .api(&format!("STREAM.PURGE.{STREAM}"), "", "\"success\"")?;
        Ok(())
    }

    fn set_paused(&mut self, is_paused: bool) -> Result<()> {
        self.0.pause(1, is_paused);
        self.0.pause(2, is_paused);
        Ok(())
    }

    fn processes(&self) -> Vec<String> {
        let urls = self.0.urls().into_iter().enumerate();
        urls.map(|(n, url)| format!("nats-{n} {} {url}", self.0.pid(n)))
            .collect()
    }
}
