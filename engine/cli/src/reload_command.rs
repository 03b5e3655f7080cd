//! `reload`, and the check of an edited file against the backlog of the running node.

use std::fs::{File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use ankusa_api::{Backlogs, Error as ErrorBody, to_value};
use ankusa_config::{Config, Env, Origin, Place, Warning};
use ankusa_jobs::backlog;
use ankusa_operations::reload::requests::{ReloadError, Report};
use ankusa_operations::reload::{replacement_warning, socket};
use ankusa_quarantine::by_source;
use ankusa_runtime::eprintln;
use ankusa_runtime::exit::Exit;
use clap::Args;
use serde_json::json;

use super::admin_client::{CallError, Response, call};
use super::output::{escape, safe_json};

type Outcome = Result<Response<Report>, ReloadError>;

#[derive(Debug, Args)]
pub(super) struct ReloadArgs {
    /// Reload the local node with this process id, without reading a configuration file. Requires
    /// root or the node's user
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pid: Option<u32>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The node cannot be asked.
#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error("cannot reload process {0}: {1}. Check that it is a running node")]
    Socket(u32, io::Error),
    #[error(
        "{0}. If admin.ip, admin.port or admin.token was changed in the file, use `systemctl reload \
         ankusa` or --pid"
    )]
    NoAccess(CallError),
    #[error(transparent)]
    Admin(CallError),
}

pub(super) fn run(
    file: Option<&Path>,
    env: &Env,
    args: &ReloadArgs,
    out: &mut impl Write,
) -> io::Result<Exit> {
    let outcome = match args.pid {
        Some(pid) => request_locally(pid, None).map_err(|e| RequestError::Socket(pid, e)),
        None => match ankusa_config::client::load(file, env) {
            Ok(config) => request(&config),
            Err(error) => Ok(Err(ReloadError::Refused(error.to_string()))),
        },
    };
    if let (Ok(Ok(report)), Some(given), None) = (&outcome, file, args.pid) {
        warn_if_other_file(report, given);
    }
    // A script must not go on to revoke the old key.
    let is_partial = matches!(&outcome, Ok(Ok(report)) if !report.credentials_pending.is_empty());
    match outcome {
        Ok(Ok(report)) if args.json => writeln!(out, "{}", safe_json(&report.json))?,
        Ok(Ok(report)) => print(&report, out)?,
        Ok(Err(error)) => {
            let lines: Vec<_> = error.to_string().lines().map(escape).collect();
            eprintln!("ankusa: {}", lines.join("\n"));
            let ReloadError::Refused(reason) = error else {
                return Ok(Exit::Failure);
            };
            if args.json {
                let refusal = to_value(ErrorBody::new("reload_refused", Some(reason)));
                writeln!(out, "{}", safe_json(&refusal))?;
            }
            return Ok(Exit::Config);
        }
        Err(error) => {
            eprintln!("ankusa: {error}");
            return Ok(Exit::Failure);
        }
    }
    Ok(if is_partial { Exit::Failure } else { Exit::Ok })
}

/// Uses the admin API, or the local socket if the file's admin settings are not the node's.
fn request(config: &Config) -> Result<Outcome, RequestError> {
    match call(config, "POST", "/v1/config/reload", Some(&json!({}))) {
        Ok(report) => Ok(Ok(report)),
        Err(CallError::Refused {
            status: 422,
            detail: Some(reason),
            ..
        }) => Ok(Err(ReloadError::Refused(reason))),
        Err(error @ (CallError::Unreachable(..) | CallError::Refused { status: 401, .. }))
            if config.client().url.is_none() && config.client().token.is_none() =>
        {
            let local = file_of(config).zip(last_pid(config));
            local
                .and_then(|(file, pid)| request_locally(pid, Some(file)).ok())
                .ok_or(RequestError::NoAccess(error))
        }
        Err(error) => Err(RequestError::Admin(error)),
    }
}

fn request_locally(pid: u32, file: Option<&Path>) -> io::Result<Outcome> {
    let outcome = socket::request(pid, file)?;
    Ok(outcome.map(|body| Response {
        json: to_value(&body),
        body,
    }))
}

fn warn_if_other_file(report: &Report, given: &Path) {
    let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.into());
    if let Some(read) = &report.file
        && resolve(Path::new(read)) != resolve(given)
    {
        eprintln!(
            "warning: the node read {}, not {}. A node reloads only the file that it was started with",
            escape(read),
            escape(&given.display().to_string())
        );
    }
}

pub(super) fn print(report: &Report, out: &mut impl Write) -> io::Result<()> {
    let from = report.file.as_ref().map(|file| format!(" from {file}"));
    let node = format!("{}{}", report.instance, from.unwrap_or_default());
    let (node, changes) = (escape(&node), escape(&report.summary));
    let is_complete = report.restart_needed.is_empty() && report.credentials_pending.is_empty();
    match (changes.is_empty(), is_complete) {
        (true, true) => writeln!(out, "Reloaded {node}; no changes.")?,
        (true, false) => writeln!(out, "Reloaded {node}.")?,
        (false, _) => writeln!(out, "Reloaded {node}.\nChanged: {changes}")?,
    }
    if !report.restart_needed.is_empty() {
        let keys = escape(&report.restart_needed.join(", "));
        writeln!(out, "Not applied until a restart: {keys}")?;
    }
    let keys = &report.replacement_unsafe;
    let replacement = (!keys.is_empty()).then(|| replacement_warning(keys));
    for warning in report.warnings.iter().chain(&replacement) {
        eprintln!("warning: {}", escape(warning));
    }
    Ok(())
}

fn file_of(config: &Config) -> Option<&Path> {
    match &config.origin {
        Origin::File(file) => Some(file),
        Origin::Tryout => None,
    }
}

/// The places where the lock file of the data directory may be. The node resolves a relative
/// directory against its own working directory, which is often that of the file.
fn lock_files(config: &Config) -> impl Iterator<Item = PathBuf> {
    let lock = config.node.data_dir.join("lock");
    let beside_file = file_of(config)
        .and_then(Path::parent)
        .map(|d| d.join(&lock));
    std::iter::once(lock).chain(beside_file)
}

/// The process that last locked the data directory.
fn last_pid(config: &Config) -> Option<u32> {
    lock_files(config).find_map(|lock| std::fs::read_to_string(lock).ok()?.trim().parse().ok())
}

/// Whether a process holds the lock of the data directory. A starting node waits for the lock, so
/// this test does not make it fail.
pub(super) fn is_data_dir_locked(config: &Config) -> bool {
    let mut locks = lock_files(config).filter_map(|lock| File::open(lock).ok());
    locks.any(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Warnings for the hooks of sinks and sources that the running node has and `config` lacks. Contacts
/// no node unless one has used the data directory on this host.
pub(super) fn backlog_warnings(config: &Config) -> Vec<Warning> {
    // The directory of a service is not readable for other users.
    let is_used = lock_files(config).any(|lock| !matches!(lock.try_exists(), Ok(false)));
    if !is_used || file_of(config).is_none() {
        return Vec::new();
    }
    let running = match call::<Backlogs>(config, "GET", "/v1/backlog", None) {
        Ok(running) if running.instance == config.node.name => running.body,
        Err(
            error @ CallError::Refused {
                status: 401 | 503, ..
            },
        ) => {
            eprintln!("note: the backlog of the running node was not checked: {error}");
            return Vec::new();
        }
        _ => return Vec::new(),
    };
    let backlogs = running.items.into_iter().filter_map(|item| {
        let is_kept = item.backlog.is_in_file(config).unwrap_or(item.managed);
        (item.configured && !is_kept).then_some(item.backlog)
    });
    let quarantined = running.quarantined.into_iter().filter_map(|item| {
        let is_kept = item.count.is_in_file(config) || item.managed;
        (item.configured && !is_kept).then_some(item.count)
    });
    let mut lines = backlog::warnings(backlogs.collect(), Some(config));
    lines.extend(by_source::warnings(quarantined.collect()));
    let warning = |line: String| Warning {
        path: "sources".into(),
        place: Place::Default,
        text: escape(&config.in_commands(&line)),
    };
    lines.into_iter().map(warning).collect()
}
