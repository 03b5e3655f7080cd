//! Azurite, the emulator of Azure Blob Storage. `drills/servers/azurite/install` downloads it.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use crate::{free_address, poll, process};

/// The container that exists.
pub const URL: &str = "az://hooks@tester";
const KEY: &str = "b25seS1mb3ItYS10ZXN0";

/// A server that keeps its data in memory. Dropping it kills the process.
pub struct Azurite {
    child: Child,
    address: SocketAddr,
}

impl Azurite {
    /// Runs the installed `server.js`, and waits until the container exists.
    pub fn start(script: &Path) -> io::Result<Azurite> {
        let dir = tempfile::tempdir()?;
        let log = dir.path().join("log");
        let address = free_address()?;
        let mut command = Command::new("node");
        command
            .arg(std::path::absolute(script)?)
            .current_dir(dir.path());
        command.args([&address.port().to_string(), "tester", KEY, "hooks"]);
        process::log_to(&mut command, &log)?;
        process::end_with_parent(&mut command, libc::SIGKILL);
        let mut server = Azurite {
            child: command.spawn()?,
            address,
        };
        let is_ready = poll(Duration::from_secs(120), || match server.child.try_wait() {
            Ok(None) => dir.path().join("ready").exists().then_some(true),
            _ => Some(false),
        });
        match is_ready {
            Some(true) => Ok(server),
            _ => Err(io::Error::other(format!(
                "Azurite did not start (run drills/servers/azurite/install): {}",
                process::log_tail(&log, 15)
            ))),
        }
    }

    /// The environment of a client.
    pub fn variables(&self) -> Vec<(&'static str, String)> {
        vec![
            ("AZURE_STORAGE_KEY", KEY.into()),
            (
                "AZURE_STORAGE_ENDPOINT",
                format!("http://{}/tester", self.address),
            ),
        ]
    }
}

impl Drop for Azurite {
    fn drop(&mut self) {
        let _ = process::kill(&mut self.child);
    }
}
