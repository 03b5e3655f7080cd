//! Writes two texts of the status: `promise`, what a 2xx response guarantees, and `at_risk`, what the loss of this host
//! would lose.
//!
//! Both depend on the `Placement`, which says whether the backups, the intake log and the archive are on this host too.
//! Runs on the admin core.

use ankusa_api::Status;
use ankusa_backup::Placement;
use ankusa_config::{Config, IntakeType, WalType};
use ankusa_cores::log::Obstacle;
use ankusa_runtime::states::{BackupState, Mode};

use crate::Services;

pub(super) fn placement(services: &Services) -> Placement {
    Some(&services.placement)
        .and_then(|found| found.get().cloned())
        .unwrap_or_default()
}

/// The name of the mode, and what a 2xx response guarantees in it.
pub(super) fn promise(config: &Config, placement: &Placement) -> (Mode, String) {
    let (mode, text) = match config.wal.kind {
        WalType::Dual if config.has_bucket_log() => (
            Mode::Dual,
            "Each hook is synced to disk and stored in the intake log in backup.store before it is acknowledged.",
        ),
        WalType::Disk => (
            Mode::Disk,
            "Each hook is synced to this host's disk before it is acknowledged.",
        ),
        WalType::Dual => (
            Mode::Dual,
            "Each hook is synced to disk and confirmed by the intake log before it is acknowledged.",
        ),
        WalType::None => (
            Mode::None,
            "Each hook is confirmed by its sinks before it is acknowledged.",
        ),
    };
    let Some(name) = placement.unsafe_fs else {
        return (mode, text.into());
    };
    let mut text = format!(
        "Each hook is written to {name}, where a restart of the host or container can lose it."
    );
    if mode == Mode::Dual {
        text += " Unless it is quarantined, the intake log confirms it before it is acknowledged.";
    }
    (mode, text)
}

/// What the loss of this host means for the undelivered hooks outside the quarantine.
enum Undelivered {
    NotStored,
    SafeUnless(&'static str),
    AtRisk(&'static str),
}

fn undelivered(config: &Config, placement: &Placement, status: &Status) -> Undelivered {
    use Undelivered::{AtRisk, NotStored, SafeUnless};
    let has_remote_log = matches!(
        config.intake_log(),
        Some(IntakeType::Kafka | IntakeType::Jetstream)
    );
    let obstacle = status.intake.as_ref().and_then(|log| log.obstacle);
    let backup = status.backup.as_ref().and_then(|own| own.state.known());
    match (has_remote_log, backup.unwrap_or(BackupState::Off)) {
        _ if obstacle == Some(Obstacle::Truncated) => AtRisk(
            "The intake log has deleted records that this store has not read. Any undelivered hooks of this node in that gap are missing.",
        ),
        _ if obstacle == Some(Obstacle::Recreated) => AtRisk(
            "The intake log is not the one that this store last read, or has lost records. Any undelivered hooks of this node in that gap are missing.",
        ),
        _ if config.wal.kind == WalType::None => NotStored,
        _ if config.has_bucket_log() && !placement.has_local_log => {
            SafeUnless("backup.store is lost together with this host")
        }
        _ if placement.has_local_log && placement.has_only_local_backups => AtRisk(
            "Losing this host would lose all undelivered hooks: backup.store, with the intake log, is on it too. Losing only the data directory would lose none.",
        ),
        (true, _) if placement.has_only_local_backups => AtRisk(
            "Losing this host would lose the backups, and with them all undelivered hooks that are not in the intake log.",
        ),
        (true, BackupState::Fresh) => {
            SafeUnless("the intake log or the backups are lost together with this host")
        }
        (true, _) => AtRisk(
            "Losing this host would lose undelivered hooks that have expired from the intake log: there is no recent backup.",
        ),
        (false, BackupState::Off | BackupState::NoneYet) => {
            AtRisk("Losing this disk would lose all undelivered hooks: there is no backup.")
        }
        (false, _) if placement.has_only_local_backups => AtRisk(
            "Losing this host would lose all undelivered hooks: the backups are on it too. Losing only the store would lose those received since the last backup.",
        ),
        (false, _) => AtRisk(
            "Losing this disk would lose the undelivered hooks received since the last backup.",
        ),
    }
}

/// The text of `at_risk`. It says "Nothing" only if nothing else would be lost either.
pub(super) fn at_risk(config: &Config, placement: &Placement, status: &Status) -> String {
    let keys = status.replacement_unsafe.join(", ");
    let edited = (!keys.is_empty())
        .then(|| format!("Losing this host could lose any undelivered hook: the node still uses the old {keys}, and a replacement would start with the edited file."));
    let quarantined = match status.queue.quarantined_not_backed_up {
        _ if config.intake.is_some() => None,
        0 => None,
        1 => Some("1 quarantined hook that no backup has".into()),
        count => Some(format!("{count} quarantined hooks that no backup has")),
    };
    let mut archive = placement.has_local_archive.then_some(
        "The archive would be lost with this host, and with it all delivered and skipped hooks.",
    );
    let hooks = match undelivered(config, placement, status) {
        Undelivered::AtRisk(text) => Some(text.into()),
        _ if edited.is_some() => None,
        Undelivered::NotStored => Some("Nothing: this node stores no hooks.".into()),
        Undelivered::SafeUnless(condition) => Some(if let Some(archive) = archive.take() {
            format!("{archive} Undelivered hooks are safe, unless {condition}.")
        } else {
            format!("Nothing, unless {condition}.")
        }),
    };
    let mount = placement.store_mount.as_ref();
    let sentences = [
        edited,
        hooks,
        quarantined.map(|hooks| format!("The loss would include {hooks}.")),
        archive.map(String::from),
        mount.map(|mount| format!("backup.store is on the mount {mount}.")),
    ];
    Vec::from_iter(sentences.into_iter().flatten()).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn something_is_at_risk_in_dual_mode_if_the_archive_or_the_backups_are_local() {
        let config = ankusa_config::testing::for_test(
            "wal: { type: dual }\nintake: { type: kafka, node_id: a, kafka: { brokers: ['127.0.0.1:9'] } }\n\
             backup: { enabled: true, max_age_ms: 1h, signing_key: a-key-of-some-length, store: { type: local, root: /b } }",
        );
        for (has_local_archive, has_only_local_backups, start) in [
            (false, false, "Nothing"),
            (true, false, "The archive"),
            (false, true, "Losing"),
        ] {
            let placement = Placement {
                has_local_archive,
                has_only_local_backups,
                has_local_log: false,
                store_mount: None,
                unsafe_fs: Some("tmpfs"),
            };
            let status = serde_json::from_str(r#"{"backup":{"state":"fresh"}}"#).expect("a status");
            let text = at_risk(&config, &placement, &status);
            assert!(text.starts_with(start), "{text}");
            assert!(promise(&config, &placement).1.contains("tmpfs"));
        }
    }
}
