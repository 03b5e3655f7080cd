//! Decides whether a replacement host that starts with the edited file would find the hooks of the
//! running node. Pure.

use ankusa_config::resolved::Store;
use ankusa_config::{Config, IntakeConfig, IntakeType};

/// The settings of `file` that would lead a replacement away from the backups or the intake log that
/// `running` writes to.
pub(super) fn unsafe_settings(running: &Config, file: &Config) -> Vec<String> {
    if !running.backup.enabled {
        return Vec::new();
    }
    let (stores, new_stores) = (store_locations(running), store_locations(file));
    let has_key = |key| file.backup_signing_keys().any(|new| new == key);
    let mut found = vec![
        ("backup.enabled", !file.backup.enabled),
        (
            "backup.store",
            !stores.iter().any(|store| new_stores.contains(store))
                || (running.has_bucket_log() && stores.first() != new_stores.first()),
        ),
        (
            "backup.signing_key",
            !running.backup.signing_key.iter().all(has_key),
        ),
    ];
    match (&running.intake, &file.intake) {
        (Some(_), Some(_)) if running.intake_log() != file.intake_log() => {
            found.push(("intake.type", true))
        }
        (Some(old), Some(new)) => found.extend(log_changes(old.kind, old, new)),
        (Some(_), None) => found.push(("wal.type", true)),
        (None, _) => found.extend([
            ("wal.type", !file.has_wal()),
            ("node.name", running.node.name != file.node.name),
        ]),
    }
    let found = found.into_iter().filter(|(_, is_unsafe)| *is_unsafe);
    found.map(|(key, _)| key.into()).collect()
}

fn store_locations(config: &Config) -> Vec<[String; 3]> {
    let trim = |part: &str| part.trim_end_matches('/').to_owned();
    let location = |key| {
        Some(match config.store(key)? {
            Store::Directory(identity) => {
                let root: std::path::PathBuf = identity.root.components().collect();
                ["", "", &root.to_string_lossy()].map(trim)
            }
            Store::S3(s3, _) => [s3.endpoint.unwrap_or(""), s3.bucket, s3.prefix].map(trim),
            Store::Gcs { url } | Store::Azure { url } => ["", url, ""].map(trim),
        })
    };
    let stores = ["backup.store", "backup.secondary"];
    stores.into_iter().filter_map(location).collect()
}

fn log_changes(
    log: IntakeType,
    old: &IntakeConfig,
    new: &IntakeConfig,
) -> Vec<(&'static str, bool)> {
    let mut changes = vec![
        ("intake.node_id", old.node_id != new.node_id),
        (
            "intake.topic",
            log != IntakeType::Bucket && old.topic != new.topic,
        ),
    ];
    // A list of servers counts as changed only if it keeps none of the old ones, because it may then name another
    // cluster.
    match log {
        IntakeType::Bucket => {}
        IntakeType::Kafka => {
            let is_kept = |broker| new.kafka.brokers.contains(broker);
            changes.push((
                "intake.kafka.brokers",
                !old.kafka.brokers.iter().any(is_kept),
            ));
        }
        IntakeType::Jetstream => {
            let (old, new) = (&old.jetstream, &new.jetstream);
            let is_kept = |url: &str| new.url.split(',').any(|new| new.trim() == url.trim());
            changes.extend([
                ("intake.jetstream.url", !old.url.split(',').any(is_kept)),
                ("intake.jetstream.stream", old.stream != new.stream),
            ]);
        }
        IntakeType::Memory => {
            changes.push(("intake.memory.dir", old.memory_dir != new.memory_dir));
        }
    }
    changes
}
