//! Checks the intake log, Redis and the object stores with the node's own clients and credentials.

use futures_lite::future::block_on;

use super::Check;
use crate::commit::log::{Adapter, Topic};
use crate::config::{Config, DedupeScope, IntakeType, WalType};
use crate::dedupe::fleet::Fleet;
use crate::services::backup::stores::{Stores, open_objects};

pub(super) fn intake(config: &Config) -> Vec<Check> {
    const NAME: &str = "intake log";
    let Some(intake) = &config.intake else {
        return Vec::new();
    };
    if intake.kind == IntakeType::Memory {
        return vec![Check::warning(
            NAME,
            "the test log is on this host and would be lost with it",
        )];
    }
    let topic = Topic::of(config, intake);
    let verified = Adapter::open(config, intake).and_then(|adapter| {
        block_on(adapter.log().verify(topic.expected)).map_err(|error| topic.what_to_do(&error))
    });
    let verified = match verified {
        Ok(verified) => verified,
        Err(error) => return vec![Check::failed(NAME, error)],
    };
    let mut checks = vec![Check::ok(
        NAME,
        format!("{} exists; replicas: {}", topic.name, verified.replicas),
    )];
    checks.extend(verified.findings.iter().map(|finding| {
        if intake.verify_topic {
            Check::failed(NAME, finding)
        } else {
            Check::warning(NAME, finding)
        }
    }));
    checks.extend(
        verified
            .warnings
            .iter()
            .map(|finding| Check::warning(NAME, finding)),
    );
    checks
}

pub(super) fn fleet(config: &Config) -> Vec<Check> {
    let (DedupeScope::Fleet, Some(url)) = (config.dedupe.scope, &config.dedupe.redis_url) else {
        return Vec::new();
    };
    vec![Check::of(
        "fleet dedupe",
        Fleet::ping(url, &config.dedupe).map(|server| format!("{server} responds")),
    )]
}

pub(super) fn archive(config: &Config) -> Vec<Check> {
    let list = |store| {
        let objects = open_objects(store, &config.archive.s3_prefix)?;
        objects
            .nodes()
            .map(|_| format!("{} is readable", objects.describe()))
    };
    config
        .archive
        .store
        .iter()
        .map(|store| Check::of("archive.store", list(store)))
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
    let stores = match Stores::open(config, None) {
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
