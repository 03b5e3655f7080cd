//! `doctor`: checks the host and every service in the configuration. It works with or without a
//! running node, sends no hook and writes only test objects and a probe record.

mod backup_history;
mod certificate;
mod destinations;
mod fleet;
mod fleet_objects;
mod host;
mod log_reach;
mod memory;
mod restore;
pub(super) mod screen;
mod services;
mod sinks;
mod store_writes;
mod write_cache;

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use ankusa_config::{Config, Loaded};
use ankusa_runtime::exit::Exit;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::output::{safe_json, table};
use super::progress::Progress;

/// The time limit for all checks. A hung mount can block a check forever.
const TIMEOUT: Duration = Duration::from_secs(60);

type Probe = fn(&Config) -> Vec<Check>;

/// Each runs on its own thread.
const PROBES: &[(&str, Probe)] = &[
    ("host", host::limits),
    ("cores", host::cores),
    ("memory", memory::check),
    ("data directory", host::data_directory),
    ("files", host::files),
    ("placement", host::placement),
    ("node", host::node),
    ("intake log", services::intake),
    ("fleet dedupe", fleet::check),
    ("credentials", services::credentials),
    ("backups", services::backups),
    ("backup history", backup_history::check),
    ("backup.store writes", store_writes::primary),
    ("backup.secondary writes", store_writes::secondary),
    ("fleet objects", fleet_objects::check),
    ("log since backup", log_reach::check),
    ("archive", services::archive),
    ("archive.store writes", store_writes::archive),
    ("HTTP sinks", sinks::http),
    ("broker sinks", sinks::brokers),
    ("topics and streams", destinations::check),
];

#[derive(Serialize)]
struct Check {
    name: String,
    result: &'static str,
    detail: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    about: Option<About>,
    /// The command that corrects the brokers.
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<String>,
}

/// Marks the checks that `init --system` treats specially.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(super) enum About {
    IntakeLog,
    Consumer,
    /// The node has no backup.
    NewNode {
        other_nodes: Vec<String>,
    },
}

impl Check {
    fn ok(name: &str, detail: impl Display) -> Check {
        Check {
            name: name.into(),
            result: "ok",
            detail: detail.to_string(),
            about: None,
            command: None,
        }
    }

    fn warning(name: &str, detail: impl Display) -> Check {
        Check {
            result: "warning",
            ..Check::ok(name, detail)
        }
    }

    fn failed(name: &str, detail: impl Display) -> Check {
        let detail = ankusa_runtime::tls_errors::explain(detail.to_string());
        Check {
            result: "failed",
            ..Check::ok(name, detail)
        }
    }

    fn about(self, about: About) -> Check {
        Check {
            about: Some(about),
            ..self
        }
    }

    fn of(name: &str, result: Result<impl Display, impl Display>) -> Check {
        result.map_or_else(
            |error| Check::failed(name, error),
            |detail| Check::ok(name, detail),
        )
    }
}

pub(super) fn run(loaded: Loaded, as_json: bool, out: &mut impl Write) -> io::Result<Exit> {
    let mut checks = vec![Check::ok("configuration", "valid")];
    checks.extend(
        loaded
            .advice_lines()
            .iter()
            .map(|line| Check::warning("configuration", line)),
    );
    let config = Arc::new(loaded.config);
    checks.extend(run_probes(&config)?);
    let is_ok = checks.iter().all(|check| check.result != "failed");
    if as_json {
        writeln!(
            out,
            "{}",
            safe_json(&json!({ "ok": is_ok, "checks": checks }))
        )?;
    } else if io::stdout().is_terminal() {
        writeln!(out, "{}", screen::of(&config, &checks))?;
    } else {
        let rows = checks
            .into_iter()
            .map(|check| [check.result.into(), check.name, check.detail]);
        writeln!(out, "{}", table(["RESULT", "CHECK", "DETAIL"], rows))?;
    }
    Ok(if is_ok { Exit::Ok } else { Exit::Failure })
}

fn run_probes(config: &Arc<Config>) -> io::Result<Vec<Check>> {
    let mut pending = Vec::new();
    for &(name, probe) in PROBES {
        let (config, (done, result)) = (Arc::clone(config), mpsc::channel());
        std::thread::Builder::new().spawn(move || done.send(probe(&config)))?;
        pending.push((name, result));
    }
    let (end, mut progress) = (Instant::now() + TIMEOUT, Progress::new("checking"));
    let checks = pending.into_iter().flat_map(|(name, result)| {
        progress.rename(&format!("checking: {name}"));
        let checks = result.recv_timeout(end.saturating_duration_since(Instant::now()));
        checks
            .unwrap_or_else(|_| vec![Check::failed(name, format!("no result within {TIMEOUT:?}"))])
    });
    Ok(checks.collect())
}

#[cfg(test)]
mod tests {
    use super::Check;

    #[test]
    fn tls_against_a_plain_port_is_explained() {
        let error = rustls::Error::from(rustls::InvalidMessage::InvalidContentType);
        assert!(
            Check::failed("sink", error)
                .detail
                .contains("does not use TLS")
        );
    }
}
