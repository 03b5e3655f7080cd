//! Checks of this host, with the user and the limits of the calling process.

use std::io;
use std::net::TcpStream;
use std::time::Duration;

use ankusa_api::Status;
use ankusa_config::fit::FEW_CORES;
use ankusa_config::{Config, Cores, Origin, WalType, cpus, descriptors, files};
use ankusa_operations::test_hook::transport::local_address;
use ankusa_problems::Severity;
use ankusa_runtime::executor::pinning_warning;
use ankusa_runtime::text::size;
use ankusa_wal::disk::preflight::{FsTrust, directory_findings, judge_fs};

use super::Check;
use crate::admin_client::{CallError, call};
use crate::output::text;
use crate::reload_command::is_data_dir_locked;

/// The WAL segments that a new shard creates.
const INITIAL_SEGMENTS: u64 = 3;

pub(super) fn limits(config: &Config) -> Vec<Check> {
    let choice = config.probe_backend();
    let detail = choice.map(|choice| format!("CPUs: {}; {choice}", cpus::usable_count()));
    let mut checks = vec![Check::of("host", detail)];
    let hashing = ankusa_sha256::Method::fastest().map(|method| method.to_string());
    checks.push(Check::ok(
        "SHA-256",
        hashing.unwrap_or("aws-lc; no vector kernel is faster with this CPU and build".into()),
    ));
    checks.extend(pinning_warning().map(|text| Check::warning("CPU affinity", text)));
    if matches!(config.node.cores, Cores::List(_)) {
        checks.extend(
            cpus::oddness(&config.node.cores, &cpus::allowed())
                .map(|text| Check::failed("node.cores", text)),
        );
    }
    checks
        .extend(descriptors::shortage_here(config).map(|text| Check::warning("open files", text)));
    checks
}

pub(super) fn data_directory(config: &Config) -> Vec<Check> {
    if config.wal.kind == WalType::None {
        return Vec::new();
    }
    let mut config = config.clone();
    config.fit_data_volume();
    file_system(&config).unwrap_or_else(|error| {
        vec![Check::failed(
            "data directory",
            format!("{}: {error}", config.node.data_dir.display()),
        )]
    })
}

/// Examines the data directory or, before the first start, its nearest existing parent.
fn file_system(config: &Config) -> io::Result<Vec<Check>> {
    let dir = std::path::absolute(&config.node.data_dir)?;
    let existing = dir.ancestors().find(|path| path.exists()).unwrap_or(&dir);
    let is_lenient = config.wal.allow_unsafe_filesystem || config.origin == Origin::Tryout;
    let mut checks: Vec<_> = directory_findings(existing)?
        .iter()
        .map(|finding| match is_lenient && !finding.fatal {
            true => Check::warning("data directory", finding),
            false => Check::failed("data directory", finding),
        })
        .collect();
    if checks.is_empty() {
        checks.push(Check::ok(
            "data directory",
            format!("{} supports direct I/O", existing.display()),
        ));
    }
    checks.extend(untested_file_system(
        rustix::fs::statfs(existing)?.f_type as u64,
    ));
    checks.extend(super::write_cache::checks(config, existing)?);
    let stat = rustix::fs::statvfs(existing)?;
    let (free, needed) = (
        stat.f_bavail * stat.f_frsize,
        needed_bytes(config, !dir.join("store.json").exists()),
    );
    let shards = config
        .core_count()
        .max(config.node.shards.map_or(0, u64::from));
    let detail = format!(
        "{} free; at least {} is needed with a wal.segment_bytes of {}. Plan for {}, plus undelivered hooks",
        size(free),
        size(needed),
        size(config.wal.segment_bytes),
        size(config.planned_wal_bytes(shards))
    );
    checks.push(if free < needed {
        Check::failed("disk space", detail)
    } else {
        Check::ok("disk space", detail)
    });
    Ok(checks)
}

fn untested_file_system(magic: u64) -> Option<Check> {
    let name = match judge_fs(magic) {
        FsTrust::Unknown(0x9123_683E) => "btrfs".into(),
        FsTrust::Unknown(0x2FC1_2FC1) => "ZFS".into(),
        FsTrust::Unknown(_) => format!("type {magic:#x}"),
        _ => return None,
    };
    Some(Check::warning(
        "file system",
        format!(
            "{name} is untested, and can hide a volatile write cache from this check. Use ext4 or XFS"
        ),
    ))
}

pub(super) fn cores(config: &Config) -> Vec<Check> {
    let is_chosen = !matches!(config.node.cores, Cores::All);
    if !config.has_wal() {
        return Vec::new();
    }
    let mut checks = vec![recommend_cores(
        config.core_count(),
        cpus::usable_count() as u64,
        is_chosen,
    )];
    let allowed = cpus::allowed().len() as u64;
    checks.extend(too_few_spare_cpus(config.core_count(), allowed));
    let note = config.concurrency_note();
    checks.extend(note.map(|text| Check::ok("dispatch.concurrency", format!("note: {text}"))));
    checks
}

/// Only a large count that the operator has not chosen is a warning, because the load is unknown.
fn recommend_cores(cores: u64, cpus: u64, is_chosen: bool) -> Check {
    // The other CPUs serve the kernel, backups, the history and the clients of brokers.
    let recommended = (cpus / 2).max(1);
    let detail = format!(
        "{cores} configured, up to {recommended} recommended. Choose node.cores by the load, as in docs/operate/sizing.md: each adds syncs and a permanent shard"
    );
    match is_chosen || cores <= FEW_CORES {
        true => Check::ok("cores", detail),
        false => Check::warning("cores", detail),
    }
}

/// Background threads run only on the allowed CPUs that have no core, unless there are none. On a
/// busy node, they need about half as much CPU time as the cores.
fn too_few_spare_cpus(cores: u64, allowed: u64) -> Option<Check> {
    let spare = allowed.saturating_sub(cores);
    (cores >= FEW_CORES && spare > 0 && 2 * spare < cores).then(|| {
        let most = 2 * allowed / 3;
        let detail = format!(
            "{cores} cores leave {spare} of {allowed} CPUs for the Kafka client, the archive and backups, which can limit the rate. Set node.cores to at most {most}, as in docs/operate/sizing.md"
        );
        Check::warning("spare CPUs", detail)
    })
}

fn needed_bytes(config: &Config, is_new: bool) -> u64 {
    let cores = config.core_count();
    let one_segment_each =
        cores.max(config.node.shards.map_or(0, u64::from)) * config.wal.segment_bytes;
    config.wal.min_free_bytes.unwrap_or(2 * one_segment_each)
        + if is_new {
            INITIAL_SEGMENTS * one_segment_each
        } else {
            0
        }
}

/// [`data_directory`] judges the file system of the data directory.
pub(super) fn placement(config: &Config) -> Vec<Check> {
    let mut warnings = crate::config_commands::placement_warnings(config);
    warnings.retain(|warning| warning.path != "node.data_dir");
    warnings
        .iter()
        .map(|warning| Check::warning(&warning.path, &warning.text))
        .collect()
}

pub(super) fn files(config: &Config) -> Vec<Check> {
    let mut checks: Vec<_> = files::missing(config)
        .iter()
        .map(|fault| Check::failed(&fault.path, &fault.text))
        .collect();
    if checks.is_empty() {
        checks.push(Check::ok(
            "files",
            "this user can access the configured files and directories",
        ));
    }
    checks.extend(super::certificate::check(config));
    checks
}

pub(super) fn node(config: &Config) -> Vec<Check> {
    let ingest = local_address(config.http.ip, config.http.port);
    vec![match call::<Status>(config, "GET", "/v1/status", None) {
        Ok(status) => health(config, &status),
        Err(CallError::Unreachable(..)) if is_data_dir_locked(config) => Check::failed(
            "node",
            format!(
                "the data directory is locked by a running node, but {} does not answer: the node is starting, its ports were changed in the file, or an offline command holds the lock",
                local_address(config.admin.ip, config.admin.port)
            ),
        ),
        Err(CallError::Unreachable(..)) => {
            match TcpStream::connect_timeout(&ingest, Duration::from_secs(2)) {
                Ok(_) => Check::failed(
                    "node",
                    format!(
                        "{ingest} is in use but the admin port is closed: the node is starting, or another program has the port"
                    ),
                ),
                Err(_) => Check::warning("node", "not running; its ports are free"),
            }
        }
        Err(error) => Check::failed("node", error),
    }]
}

fn health(config: &Config, status: &Status) -> Check {
    let problems = &status.problems;
    let errors = problems
        .iter()
        .filter(|p| p.severity == Severity::Error)
        .count();
    let counts = config.in_commands(&format!(
        "running; errors: {errors}, warnings: {}. Run `ankusa status` for details",
        problems.len() - errors
    ));
    if !status.node_healthy {
        let first = text(problems.first().map(|problem| &problem.message));
        Check::failed("node", format!("{counts}. First error: {first}"))
    } else if problems.is_empty() {
        Check::ok("node", "running and healthy")
    } else {
        Check::warning("node", counts)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_untested_file_system_is_named() {
        assert!(super::untested_file_system(0xEF53).is_none());
        assert!(
            super::untested_file_system(0x9123_683E)
                .is_some_and(|check| check.detail.starts_with("btrfs"))
        );
    }

    #[test]
    fn too_few_spare_cpus_are_a_warning() {
        use super::too_few_spare_cpus as check;
        for (cores, cpus) in [(22, 32), (4, 5), (6, 8)] {
            assert!(check(cores, cpus).is_some(), "{cores} of {cpus}");
        }
        for (cores, cpus) in [(21, 32), (32, 32), (3, 4), (4, 6), (8, 2)] {
            assert!(check(cores, cpus).is_none(), "{cores} of {cpus}");
        }
        assert!(check(31, 32).is_some_and(|check| {
            check.result == "warning"
                && check.detail.contains("leave 1 of 32")
                && check.detail.contains("at most 21,")
        }));
    }

    #[test]
    fn all_cores_of_a_large_host_are_a_warning() {
        for (cores, cpus, is_chosen, result, text) in [
            (
                32,
                32,
                false,
                "warning",
                "32 configured, up to 16 recommended",
            ),
            (8, 32, true, "ok", "8 configured, up to 16 recommended"),
            (1, 32, true, "ok", "1 configured, up to 16 recommended"),
            (2, 2, false, "ok", "2 configured, up to 1 recommended"),
        ] {
            let check = super::recommend_cores(cores, cpus, is_chosen);
            assert!(
                check.result == result && check.detail.starts_with(text),
                "{}",
                check.detail
            );
        }
    }
}
