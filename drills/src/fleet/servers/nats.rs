//! Three NATS servers with one JetStream stream of three replicas.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ankusa_harness::{free_address, process};
use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{Server, program};
use crate::fleet::brokers::Brokers;
use crate::fleet::host::Host;

const STREAM: &str = "ANKUSA";

pub(crate) struct Nats {
    servers: Vec<Server>,
}

impl Nats {
    pub(crate) fn start(root: &Path) -> Result<Nats> {
        let peers = [free_address()?, free_address()?, free_address()?];
        let routes = peers.map(|peer| format!("nats://{peer}"));
        let mut servers = Vec::new();
        for (number, peer) in (1..).zip(peers) {
            let (name, address) = (format!("nats-{number}"), free_address()?);
            let config = format!(
                "server_name: {name}\nlisten: \"{address}\"\njetstream {{ store_dir: data }}\n\
                 cluster {{ name: drill, listen: \"{peer}\", routes: {routes:?} }}\n"
            );
            let mut command = Command::new(program("nats-server")?);
            command.args(["-c", "server.conf"]);
            servers.push(Server::start(
                root,
                &name,
                address,
                &mut command,
                Some(&config),
            )?);
        }
        let stream = json!({
            "name": STREAM, "subjects": ["ankusa.intake.default.>"],
            "num_replicas": 3, "storage": "file", "discard": "new",
        });
        servers[0].until("to create the stream", |address| {
            call(address, "CREATE", &stream).map(drop)
        })?;
        Ok(Nats { servers })
    }
}

impl Brokers for Nats {
    fn configure(&self, host: &mut Host) {
        let urls: Vec<_> = self
            .servers
            .iter()
            .map(|s| format!("nats://{}", s.address))
            .collect();
        let intake = &mut host.config["intake"];
        intake["type"] = "jetstream".into();
        intake["jetstream"] = json!({ "url": urls.join(","), "stream": STREAM });
        // The servers' default max_payload.
        intake["max_record_bytes"] = (1 << 20).into();
    }

    fn trim(&mut self, _partition: u64, offset: u64) -> Result<()> {
        // A stream sequence is the node's position plus one.
        let first_kept = offset + 2;
        self.servers[0].until("to trim the stream", |address| {
            call(address, "PURGE", &json!({ "seq": first_kept }))?;
            let state = &call(address, "INFO", &json!({}))?["state"];
            ensure!(
                state["first_seq"] == first_kept,
                "the stream's state is {state}"
            );
            Ok(())
        })
    }

    fn set_paused(&mut self, is_paused: bool) -> Result<()> {
        let signal = if is_paused {
            libc::SIGSTOP
        } else {
            libc::SIGCONT
        };
        for server in &self.servers[1..] {
            process::signal(&server.child, signal);
        }
        Ok(())
    }

    fn processes(&self) -> Vec<String> {
        self.servers.iter().map(Server::to_string).collect()
    }
}

/// Calls the JetStream API for the drill's stream.
fn call(server: SocketAddr, verb: &str, body: &Value) -> Result<Value> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let options =
            async_nats::ConnectOptions::new().request_timeout(Some(Duration::from_secs(3)));
        let client = options.connect(server.to_string()).await?;
        let subject = format!("$JS.API.STREAM.{verb}.{STREAM}");
        let reply = client.request(subject, body.to_string().into()).await?;
        let reply: Value = serde_json::from_slice(&reply.payload)?;
        ensure!(reply["error"].is_null(), "{}", reply["error"]);
        Ok(reply)
    })
}
