//! Checks the intake log and the object stores with the node's own clients and credentials.

use ankusa_backup::Stores;
use ankusa_bucket::Traffic;
use ankusa_config::{Config, IntakeConfig, IntakeType, WalType};
use ankusa_cores::log::{Adapter, BucketLog, Topic, access};
use ankusa_intake::{AskError, Verified};
use ankusa_runtime::system::System;
use futures_lite::future::block_on;

use super::{About, Check};

const INTAKE: &str = "intake log";

pub(super) fn intake(config: &Config) -> Vec<Check> {
    let is_secure = config
        .intake
        .as_ref()
        .is_some_and(|own| own.kafka.ssl.is_some() || own.kafka.sasl.is_some());
    let complete = |check: Check| Check {
        command: super::screen::broker_command(&check.detail, is_secure),
        ..check.about(About::IntakeLog)
    };
    check_intake(config).into_iter().map(complete).collect()
}

fn check_intake(config: &Config) -> Vec<Check> {
    let Some(intake) = &config.intake else {
        return Vec::new();
    };
    if config.has_bucket_log() {
        return vec![Check::of(INTAKE, bucket_log(config, intake))];
    }
    if intake.kind == IntakeType::Memory {
        return vec![Check::warning(
            INTAKE,
            "the test log is on this host and would be lost with it",
        )];
    }
    let topic = Topic::of(config, intake);
    let verified = Adapter::open(config, intake).and_then(|adapter| {
        let verified = block_on(adapter.log().verify(topic.expected));
        let verified =
            verified.map_err(|error| topic.what_to_do(&error) + security_hint(intake, &error))?;
        Ok((verified, block_on(adapter.in_sync_replicas()), adapter))
    });
    let (verified, in_sync, adapter) = match verified {
        Ok(found) => found,
        Err(error) => return vec![Check::failed(INTAKE, error)],
    };
    let mut checks = vec![replication(&topic.name, &verified, in_sync)];
    if checks[0].result != "failed" {
        let written = access::try_write(adapter.log(), &intake.node_id);
        let read = access::try_read(adapter.log(), &intake.node_id);
        for (action, result) in [("write to", written), ("read", read)] {
            checks.extend(result.err().map(|error| {
                Check::failed(
                    INTAKE,
                    format!("the node cannot {action} {}: {error}", topic.name),
                )
            }));
        }
    }
    checks.extend(verified.findings.iter().map(|finding| {
        if intake.verify_topic {
            Check::failed(INTAKE, finding)
        } else {
            Check::warning(INTAKE, finding)
        }
    }));
    checks.extend(
        verified
            .warnings
            .iter()
            .map(|finding| Check::warning(INTAKE, finding)),
    );
    checks
}

/// A broker that expects TLS or a login closes other connections, or never answers them.
fn security_hint(intake: &IntakeConfig, error: &AskError) -> &'static str {
    let kafka = &intake.kafka;
    match (error, intake.kind) {
        (AskError::Unreachable(_), IntakeType::Kafka)
            if kafka.ssl.is_none() || kafka.sasl.is_none() =>
        {
            ". If the brokers run, they may need intake.kafka.ssl and intake.kafka.sasl"
        }
        (AskError::Unreachable(_), IntakeType::Jetstream) if intake.jetstream.tls.is_none() => {
            ". If the servers run, they may need intake.jetstream.tls"
        }
        _ => "",
    }
}

/// Creates no directory, because the node may run as another user.
fn bucket_log(
    config: &Config,
    intake: &IntakeConfig,
) -> Result<String, Box<dyn std::error::Error>> {
    let prefix = BucketLog::open(&System::REAL, config, intake)?.prefix();
    let place = prefix.describe();
    if let Some(identity) = config.store_identity("backup.store") {
        identity.check_mounted()?;
    }
    let is_directory = config.store_identity("backup.store").is_some();
    if is_directory && (prefix.check_mounted().is_err() || prefix.identity()?.is_none()) {
        return Ok(format!(
            "{place} does not exist; the first start creates and checks it"
        ));
    }
    prefix.check_conditional_writes()?;
    let head = prefix.bounds()?.head;
    Ok(format!(
        "{place} supports conditional writes, and ends at position {head}"
    ))
}

/// Fails if a partition has too few in-sync replicas to confirm a hook, and warns if it lacks any.
fn replication(topic: &str, verified: &Verified, in_sync: Option<u32>) -> Check {
    let (replicas, needed) = (verified.replicas, verified.min_insync);
    let Some(in_sync) = in_sync.filter(|&count| count < replicas) else {
        return Check::ok(INTAKE, format!("{topic} exists; replicas: {replicas}"));
    };
    let found = format!("a partition of {topic} has {in_sync} of {replicas} replicas in sync");
    let advice = "Start the brokers that are down";
    if in_sync < needed {
        Check::failed(
            INTAKE,
            format!("{found} and needs {needed} to confirm hooks. {advice}"),
        )
    } else {
        Check::warning(INTAKE, format!("{found}. {advice}"))
    }
}

pub(super) fn credentials(config: &Config) -> Vec<Check> {
    let mut config = config.clone();
    config.read_credentials(&ankusa_config::Env::process());
    let warning = config.expiry_warning(System::REAL.wall_ms());
    Vec::from_iter(warning.map(|text| Check::warning("credentials", text)))
}

pub(super) fn archive(config: &Config) -> Vec<Check> {
    let list = || {
        let objects = config.open_store("archive.store", Traffic::Background)?;
        objects
            .nodes()
            .map(|_| format!("{} is readable", objects.describe()))
    };
    config
        .archive
        .store
        .iter()
        .map(|_| Check::of("archive.store", list()))
        .collect()
}

pub(super) fn backups(config: &Config) -> Vec<Check> {
    if config.wal.kind == WalType::None {
        return Vec::new();
    }
    if !config.backup.enabled {
        return vec![Check::warning(
            "backups",
            "disabled: losing the disk would lose all undelivered hooks",
        )];
    }
    let stores = match Stores::open(&System::REAL, config, None) {
        Ok(stores) => stores,
        Err(error) => return vec![Check::failed("backups", error)],
    };
    let (found, unavailable) = stores.scan();
    let checks = stores.list.iter().map(|store| {
        match unavailable.iter().find(|error| error.role == store.role) {
            Some(error) => Check::failed(store.role.key(), error),
            None => Check::ok(
                store.role.key(),
                format!("{} is readable", store.objects.describe()),
            ),
        }
    });
    let mut checks: Vec<_> = checks.collect();
    // An unreadable store may have the newest backup.
    if unavailable.is_empty() {
        checks.extend(super::restore::check(&stores, found));
    }
    checks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_replicas_are_a_warning_until_hooks_cannot_be_confirmed() {
        let verified = Verified {
            replicas: 3,
            min_insync: 2,
            ..Verified::default()
        };
        for (in_sync, expected) in [
            (None, Check::ok(INTAKE, "")),
            (Some(3), Check::ok(INTAKE, "")),
            (Some(2), Check::warning(INTAKE, "")),
            (Some(1), Check::failed(INTAKE, "")),
        ] {
            let check = replication("hooks", &verified, in_sync);
            assert!(check.result == expected.result, "{}", check.detail);
        }
    }
}
