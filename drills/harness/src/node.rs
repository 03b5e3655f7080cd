//! Starts `ankusa serve`, waits for readiness and reads metrics.
//!
//! A node binds its ports and answers `/health` before it accepts hooks. Only a 200 from `/ready`
//! means that it is serving.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use crate::{backend, http, process};

/// The name of the configuration file in a node's directory.
pub const CONFIG_FILE: &str = "ankusa.yml";

/// The variable that sets `wal.sync`. A node inherits it from the drill or benchmark that starts it.
pub const SYNC_VARIABLE: &str = "ANKUSA_WAL_SYNC";

/// The command `ankusa serve` with the configuration file in `dir`, logging to `log`.
pub fn serve(binary: &Path, dir: &Path, log: &Path) -> io::Result<Command> {
    let mut command = Command::new(binary);
    command
        .args(["serve", "--config"])
        .arg(std::path::absolute(dir.join(CONFIG_FILE))?);
    process::log_to(&mut command, log)?;
    Ok(command)
}

/// The result of waiting for a node to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Boot {
    /// `/ready` answered 200.
    Ready,
    /// The caller ended the wait at this `/ready` body.
    Unready(String),
    /// The process exited.
    Exited(ExitStatus),
    /// The timeout passed. Holds the last `/ready` body or connection error.
    TimedOut(String),
}

/// Polls `/ready` at `address`. `is_final` sees each unready body or connection error, and ends the
/// wait by returning true.
///
/// The interval is 1 % of the time waited, from 2 to 50 ms, so callers can measure the boot time.
pub fn wait_ready(
    child: &mut Child,
    address: SocketAddr,
    timeout: Duration,
    mut is_final: impl FnMut(&str) -> bool,
) -> io::Result<Boot> {
    let started = Instant::now();
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(Boot::Exited(status));
        }
        let state = match http::get(address, "/ready") {
            Ok((200, _)) => return backend::check_backend(child).map(|()| Boot::Ready),
            Ok((_, body)) => body,
            Err(error) => error.to_string(),
        };
        if is_final(&state) {
            return Ok(Boot::Unready(state));
        }
        if started.elapsed() >= timeout {
            return Ok(Boot::TimedOut(state));
        }
        let interval = started.elapsed() / 100;
        std::thread::sleep(interval.clamp(Duration::from_millis(2), Duration::from_millis(50)));
    }
}

/// Sums the series in a `/metrics` page that are called `name` and whose labels contain `label`.
/// `name` may include a complete label set. Returns `None` if no series matches.
pub fn metric(page: &str, name: &str, label: &str) -> Option<f64> {
    page.lines()
        .filter_map(|line| line.strip_prefix(name))
        .filter(|rest| rest.starts_with(['{', ' ']) && rest.contains(label))
        .filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok())
        .reduce(|sum, value| sum + value)
}
