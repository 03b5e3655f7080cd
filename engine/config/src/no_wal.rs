//! The rules of `wal.type: none`.

use super::problem::Fault;
use super::values::Reader;
use super::{Config, OnVerifyFailure, SinkKind, WalType};

impl Config {
    /// Whether the node stores hooks.
    pub fn has_wal(&self) -> bool {
        self.wal.kind != WalType::None
    }
}

/// Refuses the settings that need a WAL.
pub(super) fn check(c: &Config, root: &Reader<'_>) {
    let refuse = |key: &str, is_wrong: bool, why: String| {
        if is_wrong && !root.values.faulty(key) {
            root.fault(key, Fault::Rule(why));
        }
    };
    let needs_wal = |key: &str, is_used: bool, feature: &str| {
        refuse(
            key,
            is_used,
            format!(
                "{feature} cannot be used with wal.type: none, which stores nothing; use disk or dual"
            ),
        );
    };
    needs_wal("backup.enabled", c.backup.enabled, "backups");
    needs_wal(
        "source_store.type",
        root.text("source_store.type") == "persistent",
        "managed sources",
    );
    needs_wal(
        "lifecycle.sinks",
        root.at("lifecycle.sinks").len() > 0,
        "lifecycle events",
    );
    for source in &c.catalog().in_file {
        let key = format!("sources.{}", source.name);
        let backfill = format!("{key}.backfill");
        needs_wal(&backfill, root.values.present(&backfill), "backfill");
        let quarantines = source.on_verify_failure == OnVerifyFailure::Quarantine;
        needs_wal(
            &format!("{key}.on_verify_failure"),
            quarantines,
            "quarantine",
        );
        refuse(
            &format!("{key}.sinks"),
            source.sinks.iter().all(|sink| sink.kind == SinkKind::Log),
            "with wal.type: none, only the sinks keep a hook; add a sink other than log".into(),
        );
        for (i, sink) in source.sinks().enumerate() {
            let reply = format!("{key}.sinks[{i}].reply_timeout_ms");
            needs_wal(&reply, root.values.present(&reply), "replies");
            needs_wal(
                &format!("{key}.sinks[{i}].paused"),
                sink.config.paused,
                "a paused sink",
            );
            needs_wal(
                &format!("{key}.sinks[{i}].rate"),
                sink.config.pacing.rate.is_some(),
                "a delivery rate",
            );
        }
    }
    let (publish, deadline) = (
        root.int("wal.publish_timeout_ms"),
        c.http.limits.request_deadline_ms,
    );
    refuse(
        "wal.publish_timeout_ms",
        publish >= deadline,
        format!("{publish} ms must be less than http.limits.request_deadline_ms ({deadline} ms)"),
    );
}
