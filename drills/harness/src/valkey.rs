//! A temporary `valkey-server` on loopback, for tests. The programs are taken from `PATH`.

use std::net::SocketAddr;
use std::process::{Child, Command};
use std::time::Duration;
use std::{fs, io};

use crate::{free_address, poll, process};

const TIMEOUT: Duration = Duration::from_secs(120);

/// A running server. Dropping it kills the process.
pub struct Valkey {
    /// The server process.
    pub child: Child,
    /// Its plain TCP address.
    pub address: SocketAddr,
    dir: tempfile::TempDir,
}

impl Valkey {
    /// Starts a server with extra configuration lines, or a Sentinel if they contain `sentinel monitor`.
    pub fn start(config: &str) -> io::Result<Valkey> {
        Valkey::start_at(free_address()?, config)
    }

    /// Like [`Valkey::start`], at a given address.
    pub fn start_at(address: SocketAddr, config: &str) -> io::Result<Valkey> {
        let dir = tempfile::tempdir()?;
        let port = address.port();
        let text = format!(
            "bind 127.0.0.1\nport {port}\nsave \"\"\nrepl-diskless-sync-delay 0\n{config}\n"
        );
        fs::write(dir.path().join("valkey.conf"), text)?;
        let mut command = Command::new("valkey-server");
        command.current_dir(dir.path()).arg("./valkey.conf");
        command.args(config.contains("sentinel monitor").then_some("--sentinel"));
        process::log_to(&mut command, &dir.path().join("log"))?;
        process::end_with_parent(&mut command, libc::SIGKILL);
        let child = command
            .spawn()
            .map_err(|e| io::Error::other(format!("cannot run valkey-server: {e}")))?;
        let server = Valkey {
            child,
            address,
            dir,
        };
        server.until("PING", |reply| !reply.is_empty());
        Ok(server)
    }

    /// The server's `redis://` URL.
    pub fn url(&self) -> String {
        format!("redis://{}", self.address)
    }

    /// Runs `valkey-cli` with space-separated arguments. Returns an empty string without a reply.
    pub fn cli(&self, arguments: &str) -> String {
        let mut command = Command::new("valkey-cli");
        command.args(["-u", &self.url()]).args(arguments.split(' '));
        let output = command.output().expect("valkey-cli is on PATH");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// Repeats a command until its reply satisfies `holds`. Panics after a generous timeout.
    pub fn until(&self, arguments: &str, holds: impl Fn(&str) -> bool) {
        let held = poll(TIMEOUT, || holds(&self.cli(arguments)).then_some(()));
        let log = process::log_tail(&self.dir.path().join("log"), 20);
        assert!(held.is_some(), "timed out: {arguments}\n{log}");
    }
}

impl Drop for Valkey {
    fn drop(&mut self) {
        let _ = process::kill(&mut self.child);
    }
}
