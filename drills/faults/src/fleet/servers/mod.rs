//! The real servers around the nodes. All listen on loopback, and all except Kafka on free ports.

pub(super) mod haproxy;
pub(super) mod kafka;
pub(super) mod minio;
pub(super) mod nats;
pub(super) mod nginx;
pub(super) mod valkey;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::{fmt, fs};

use ankusa_harness::process;
use anyhow::{Context, Result, ensure};

use crate::power::host::HostLacks;

/// Finds a program. The error makes the drill exit as skipped, not as failed.
pub(super) fn program(name: &str) -> Result<PathBuf> {
    process::find(name)
        .map_err(|_| HostLacks(format!("{name} (run `drills/servers/fleet install`)")).into())
}

/// A server process. Dropping it kills the process.
pub(crate) struct Server {
    name: String,
    pub(super) address: SocketAddr,
    child: Child,
    log: PathBuf,
}

impl Server {
    /// Runs `command` in `root/name`, after writing `config` to `server.conf` there.
    fn start(
        root: &Path,
        name: &str,
        address: SocketAddr,
        command: &mut Command,
        config: Option<&str>,
    ) -> Result<Server> {
        let dir = root.join(name);
        fs::create_dir_all(&dir)?;
        if let Some(config) = config {
            fs::write(dir.join("server.conf"), config)?;
        }
        let log = dir.join("server.log");
        process::log_to(command.current_dir(dir), &log)?;
        process::end_with_parent(command, libc::SIGKILL);
        let child = command
            .spawn()
            .with_context(|| format!("cannot start {name}"))?;
        Ok(Server {
            name: name.to_owned(),
            address,
            child,
            log,
        })
    }

    /// Calls `probe` with the server's address until it succeeds. Fails if the server exits.
    fn until(&mut self, what: &str, mut probe: impl FnMut(SocketAddr) -> Result<()>) -> Result<()> {
        let mut last = Ok(());
        let waited = super::until(&format!("{} {what}", self.name), || {
            ensure!(
                self.child.try_wait()?.is_none(),
                "{} exited: {}",
                self.name,
                process::log_tail(&self.log, 5)
            );
            last = probe(self.address);
            Ok(last.is_ok())
        });
        match (waited, last) {
            (Err(error), Err(cause)) => Err(cause.context(error)),
            (waited, _) => waited,
        }
    }
}

/// The name, process id and address, as `drills/servers/fleet status` reads them.
impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.name, self.child.id(), self.address)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = process::kill(&mut self.child);
    }
}
