//! The startup messages: the durability guarantee, the listening addresses and the try-out commands.

use std::net::SocketAddr;
use std::path::Path;

use ankusa_config::{Config, LogFormat, Origin, SinkKind};

/// The startup line that states the durability guarantee of `disk` mode.
pub(super) fn durability_line(data_dir: &Path, backed_up_every_ms: Option<u64>) -> String {
    let loss = match backed_up_every_ms {
        Some(ms) => format!(
            "Losing the disk loses at most the hooks received since the last backup (every {})",
            interval(ms)
        ),
        None => "Backups are disabled, so losing the disk loses all undelivered hooks".into(),
    };
    format!(
        "store at {}. Each hook is synced to disk before it is acknowledged. {loss}.",
        data_dir.display()
    )
}

/// An interval in the largest unit that divides it.
fn interval(ms: u64) -> String {
    let units = [(3_600_000, "h"), (60_000, "min"), (1000, "s")];
    let (size, unit) = units
        .into_iter()
        .find(|(size, _)| ms.is_multiple_of(*size))
        .unwrap_or((1, "ms"));
    format!("{} {unit}", ms / size)
}

/// The facts on which the durability guarantee of `dual` mode depends.
pub(super) struct DualGuarantee<'a> {
    /// The data directory.
    pub data_dir: &'a Path,
    /// The adapter's description of the intake log: the topic and its settings.
    pub log: &'a str,
    /// Whether the intake log is on this host, and would be lost with it.
    pub is_on_this_host: bool,
    /// The interval between backups.
    pub backup_interval_ms: u64,
    /// `backup.max_age_ms`. A verified intake log retains records for at least twice this time.
    pub backup_max_age_ms: u64,
}

/// The startup line that states the durability guarantee of `dual` mode.
pub(super) fn dual_line(guarantee: &DualGuarantee<'_>) -> String {
    let DualGuarantee {
        data_dir,
        log,
        backup_interval_ms: interval_ms,
        backup_max_age_ms: age,
        ..
    } = guarantee;
    let loss = match guarantee.is_on_this_host {
        true => "The log is on this host, so losing the host loses the hooks received since the last backup".to_string(),
        false => format!(
            "An acknowledged hook is lost only when this host and the log's in-sync copies are lost together, or when this host is lost while its last backup is missing or older than the log's retention (backup.max_age_ms is {age} ms)"
        ),
    };
    format!(
        "store at {}. Before a hook is acknowledged, it is synced to disk and confirmed by the intake log {log}. {loss}. Backups run every {}.",
        data_dir.display(),
        interval(*interval_ms)
    )
}

/// Like [`dual_line`], for an intake log in `backup.store`.
pub(super) fn bucket_line(config: &Config, log: &str) -> String {
    format!(
        "store at {}. Before a hook is acknowledged, it is synced to disk and confirmed by the intake log at {log}. An acknowledged hook is lost only when the data directory and backup.store are lost together. Backups run every {}.",
        config.node.data_dir.display(),
        interval(config.backup.interval_ms)
    )
}

/// The startup line that states the listening addresses.
pub(super) fn listening_line(
    config: &Config,
    ingest: SocketAddr,
    admin: Option<SocketAddr>,
) -> String {
    let line = format!("listening: hooks on {}://{ingest}", scheme(config));
    match admin {
        Some(admin) => {
            let has_tls = config.sharing.admin_tls.is_some();
            let scheme = if has_tls { "https" } else { "http" };
            format!("{line}, administration on {scheme}://{admin} (web console at /console/)")
        }
        None => line,
    }
}

fn scheme(config: &Config) -> &'static str {
    match config.http.tls {
        Some(_) => "https",
        None => "http",
    }
}

/// In try-out mode, returns commands that send a hook, show its delivery and show its metric. Print them
/// directly: a JSON log line would escape their quotes and make them unusable in a shell. Returns no commands
/// with `log.format: json`.
pub(super) fn try_lines(
    config: &Config,
    ingest: SocketAddr,
    admin: Option<SocketAddr>,
) -> Vec<String> {
    let Some(source) = config.sources.first() else {
        return Vec::new();
    };
    if config.origin != Origin::Tryout || config.log.format == LogFormat::Json {
        return Vec::new();
    }
    let mut lines = vec![
        "try it:".to_string(),
        format!(
            "  curl -i {}://{ingest}{}/{} -H 'content-type: application/json' -d '{{\"hello\":\"world\"}}'",
            scheme(config),
            config.http.prefix,
            source.name
        ),
    ];
    for sink in &source.sinks {
        if let SinkKind::File { path } = &sink.kind {
            lines.push(format!(
                "  until grep -s . {}; do sleep 1; done",
                path.display()
            ));
        }
    }
    lines.extend(admin.map(|admin| format!("  curl -s http://{admin}/metrics | grep committed")));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(log: &str, is_on_this_host: bool) -> String {
        dual_line(&DualGuarantee {
            data_dir: Path::new("/d"),
            log,
            is_on_this_host,
            backup_interval_ms: 60_000,
            backup_max_age_ms: 3_600_000,
        })
    }

    #[test]
    fn try_out_gives_commands_that_a_shell_takes() {
        let ingest: SocketAddr = ([127, 0, 0, 1], 4000).into();
        let admin = SocketAddr::from(([127, 0, 0, 1], 4002));
        let lines = try_lines(&Config::tryout(), ingest, Some(admin));
        assert_eq!(
            lines,
            [
                "try it:",
                r#"  curl -i http://127.0.0.1:4000/webhooks/demo -H 'content-type: application/json' -d '{"hello":"world"}'"#,
                "  until grep -s . ./delivered.ndjson; do sleep 1; done",
                "  curl -s http://127.0.0.1:4002/metrics | grep committed",
            ]
        );
        // The README shows the same commands.
        let readme = ankusa_harness::manual::page("README.md");
        for line in lines[1..].iter().map(|line| line.trim()) {
            let bare = line.replace("./", "");
            assert!(readme.contains(&format!("\n{bare}\n")), "{bare}");
        }
        let config = ankusa_config::testing::for_test(
            "sources: { a: { verify: { type: none }, sinks: [ { type: log } ] } }",
        );
        assert_eq!(try_lines(&config, ingest, None), Vec::<String>::new());
    }

    #[test]
    fn start_up_line_states_the_loss_window() {
        let text = line("`t` (acks=all, min.insync.replicas=2, replicas=3)", false);
        for part in [
            "store at /d",
            "synced to disk and confirmed by the intake log `t` (acks=all, min.insync.replicas=2, replicas=3)",
            "lost only when this host and the log's in-sync copies are lost together",
            "Backups run every 1 min",
        ] {
            assert!(text.contains(part), "{part} is not in: {text}");
        }
        let text = line("`t` (intake topic settings UNVERIFIED)", false);
        assert!(
            text.contains("`t` (intake topic settings UNVERIFIED)"),
            "{text}"
        );
        assert!(line("x", true).contains("losing the host loses the hooks"));
        let text = durability_line(Path::new("/d"), None);
        assert!(text.contains("loses all undelivered hooks"), "{text}");
    }
}
