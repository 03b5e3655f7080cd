//! Drills in which whole hosts are lost and replaced: [`host_loss`], [`operator`] and [`acceptance`].
//!
//! They use the node as an operator does, through its configuration file, command line and HTTP
//! ports, so they run against any build. Each step waits for a condition, not for a fixed time.

pub mod acceptance;
mod brokers;
mod cluster;
mod host;
pub mod host_loss;
pub mod operator;
mod provider;
mod refusals;
mod replace;
pub mod sandbox;
mod servers;
mod shared;
pub mod soak;
mod verdict;

use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow};

use crate::power::host::Interrupt;

/// The timeout of every wait. It allows for a debug build on an overloaded machine.
const TIMEOUT: Duration = Duration::from_secs(180);

/// The node's `wal.type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Wal {
    /// The local disk and the intake log
    Dual,
    /// The local disk only
    Disk,
}

impl fmt::Display for Wal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Wal::Dual => "dual",
            Wal::Disk => "disk",
        })
    }
}

/// Waits until `holds` returns true. Fails on its first error, an interrupt or the timeout.
fn until(what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    let probe = || match Interrupt::check_installed().and_then(|()| holds()) {
        Ok(false) => None,
        other => Some(other.map(drop)),
    };
    ankusa_harness::poll(TIMEOUT, probe)
        .unwrap_or_else(|| Err(anyhow!("timed out after {TIMEOUT:?} waiting for {what}")))
}

/// Runs `drill` in a temporary directory, which is kept if the drill fails after writing to it.
fn in_directory(name: &str, drill: impl FnOnce(&Path) -> Result<bool>) -> Result<bool> {
    Interrupt::install()?;
    let dir = tempfile::Builder::new()
        .prefix(&format!("drill-{name}-"))
        .tempdir()?;
    let passed = drill(dir.path());
    if !matches!(passed, Ok(true)) && dir.path().read_dir()?.next().is_some() {
        println!(
            "{name}: FAILED; logs and data are in {}",
            dir.keep().display()
        );
    }
    passed
}
