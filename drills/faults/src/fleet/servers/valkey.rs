//! Valkey for fleet dedupe: a single server, or a primary, a replica and three Sentinels.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use ankusa_harness::free_address;
use anyhow::{Result, ensure};
use redis::{Connection, FromRedisValue};
use serde_json::json;

use super::{Server, program};
use crate::fleet::TIMEOUT;
use crate::fleet::host::Host;

pub(crate) struct Valkey {
    data: Vec<Server>,
    sentinels: Vec<Server>,
}

impl Valkey {
    pub(crate) fn start(root: &Path) -> Result<Valkey> {
        let start = |name: &str, settings: &str| start_server(root, name, settings);
        let mut primary = start("valkey-1", "repl-diskless-sync-delay 0")?;
        let port = primary.address.port();
        let replica = start("valkey-2", &format!("replicaof 127.0.0.1 {port}"))?;
        primary.until("to have a replica", wait_for_replica)?;
        let monitor = format!(
            "sentinel monitor drill 127.0.0.1 {port} 2\n\
             sentinel down-after-milliseconds drill 2000\n\
             sentinel failover-timeout drill 5000"
        );
        let sentinels = (1..=3).map(|n| start(&format!("sentinel-{n}"), &monitor));
        Ok(Valkey {
            sentinels: sentinels.collect::<Result<_>>()?,
            data: vec![primary, replica],
        })
    }

    pub(crate) fn servers(&self) -> impl Iterator<Item = &Server> {
        self.data.iter().chain(&self.sentinels)
    }

    pub(crate) fn configure(&self, host: &mut Host) {
        let addresses: Vec<_> = self.sentinels.iter().map(|s| s.address).collect();
        host.config["dedupe"]["scope"] = "fleet".into();
        host.config["fleet"] = json!({
            "mode": "sentinel", "sentinel": { "master": "drill" },
            "redis_url": format!("redis://{}", addresses[0]), "nodes": addresses[1..],
        });
    }

    /// Waits until each Sentinel knows the replica and the other two, as a failover requires.
    pub(crate) fn until_monitored(&mut self) -> Result<()> {
        self.sentinels.iter_mut().try_for_each(|sentinel| {
            sentinel.until("to discover the other servers", |address| {
                let known = (
                    field(address, "num-slaves")?,
                    field(address, "num-other-sentinels")?,
                );
                ensure!(known == (1, 2), "replicas and other Sentinels: {known:?}");
                Ok(())
            })
        })
    }

    /// Kills the primary. Everything written before the call has reached the replica.
    pub(crate) fn kill_primary(&mut self) -> Result<()> {
        let port = field(self.sentinels[0].address, "port")?;
        for mut primary in self
            .data
            .extract_if(.., |server| server.address.port() == port)
        {
            primary.until("to replicate its keys", wait_for_replica)?;
        }
        ensure!(
            self.data.len() == 1,
            "Sentinel names an unknown primary on port {port}"
        );
        Ok(())
    }

    /// Waits until the remaining server accepts writes.
    pub(crate) fn until_promoted(&mut self) -> Result<()> {
        self.data[0].until("to be promoted", |address| {
            query(&mut connect(address)?, "SET drill 1")
        })
    }
}

/// One server without a replica.
pub(crate) struct Single(Server);

impl Single {
    pub(crate) fn is_installed() -> bool {
        program("valkey-server").is_ok()
    }

    pub(crate) fn start(root: &Path) -> Result<Single> {
        let mut server = start_server(root, "valkey", "")?;
        server.until("to answer", |address| query(&mut connect(address)?, "PING"))?;
        Ok(Single(server))
    }

    pub(crate) fn configure(&self, host: &mut Host) {
        host.config["dedupe"]["scope"] = "fleet".into();
        host.config["fleet"] =
            json!({ "redis_url": format!("redis://{}", self.0.address), "timeout_ms": 3000 });
    }
}

fn start_server(root: &Path, name: &str, settings: &str) -> Result<Server> {
    let address = free_address()?;
    let config = format!("bind 127.0.0.1\nport {}\n{settings}\n", address.port());
    let mut command = Command::new(program("valkey-server")?);
    command
        .arg("server.conf")
        .args(name.starts_with("sentinel").then_some("--sentinel"));
    Server::start(root, name, address, &mut command, Some(&config))
}

/// A numeric field of a Sentinel's view of the primary.
fn field(sentinel: SocketAddr, name: &str) -> Result<u16> {
    let mut view: HashMap<String, String> =
        query(&mut connect(sentinel)?, "SENTINEL MASTER drill")?;
    Ok(view.remove(name).unwrap_or_default().parse()?)
}

fn wait_for_replica(primary: SocketAddr) -> Result<()> {
    let mut connection = connect(primary)?;
    query::<()>(&mut connection, "SET drill 1")?;
    ensure!(
        query::<u64>(&mut connection, "WAIT 1 1000")? == 1,
        "the replica is behind"
    );
    Ok(())
}

fn connect(address: SocketAddr) -> Result<Connection> {
    let connection =
        redis::Client::open(format!("redis://{address}"))?.get_connection_with_timeout(TIMEOUT)?;
    connection.set_read_timeout(Some(TIMEOUT))?;
    Ok(connection)
}

fn query<T: FromRedisValue>(connection: &mut Connection, command: &str) -> Result<T> {
    let words: Vec<&str> = command.split(' ').collect();
    Ok(redis::Cmd::new().arg(words).query(connection)?)
}
