//! HAProxy in front of the nodes.
//!
//! It never retries, so every failed request reaches the provider. When no node is ready it sends
//! requests to all of them, so the provider sees the nodes' own responses.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use ankusa_harness::{free_address, http};
use anyhow::{Result, ensure};

use super::{Server, program};
use crate::fleet::TIMEOUT;

pub(crate) struct Haproxy {
    pub(crate) server: Server,
    stats: SocketAddr,
}

impl Haproxy {
    pub(crate) fn start(root: &Path, [a, b]: [SocketAddr; 2]) -> Result<Haproxy> {
        let (address, stats) = (free_address()?, free_address()?);
        let config = format!(
            "global
    maxconn 400
    nbthread 1
    stats socket ipv4@{stats} level user
listen hooks
    bind {address}
    mode http
    balance roundrobin
    retries 0
    timeout connect 10s
    timeout check 10s
    timeout client 10m
    timeout server 20s
    option httpchk GET /ready
    option allbackups
    server a {a} check inter 250ms fall 2 rise 2
    server b {b} check inter 250ms fall 2 rise 2
    server unready-a {a} backup
    server unready-b {b} backup
"
        );
        let mut command = Command::new(program("haproxy")?);
        command.args(["-db", "-f", "server.conf"]);
        let server = Server::start(root, "haproxy", address, &mut command, Some(&config))?;
        Ok(Haproxy { server, stats })
    }

    /// Waits until both nodes pass their health checks.
    pub(crate) fn until_both_up(&mut self) -> Result<()> {
        self.server.until("to mark both nodes as up", |_| {
            let mut socket = http::connect(self.stats, TIMEOUT)?;
            socket.write_all(b"show stat\n")?;
            let table = io::read_to_string(socket)?;
            let up = table
                .lines()
                .filter(|row| row.contains(",UP,") && row.contains("L7OK,"))
                .count();
            ensure!(up == 2, "nodes up: {up}");
            Ok(())
        })
    }
}
