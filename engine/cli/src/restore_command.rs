//! `restore`, and the restore that `recover` runs on an empty data directory. Runs offline.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use ankusa_backup::Stores;
use ankusa_config::Config;
use ankusa_host_loss::restore::{self, Choice, Request, Restored};
use ankusa_runtime::system::System;
use ankusa_runtime::{eprintln, text};
use ankusa_wal::data_dir::{HomeError, Restoring};
use serde_json::{Value, json};

use super::args::From;
use super::backup_commands::{Failure, no_backup, selection};
use super::progress::Progress;

const REPEATS: &str = "the next start brings back the hooks that were delivered or purged after this backup, and repeats \
    those deliveries. To leave them out, move the data directory away, and restore again with --resume";

/// Runs `restore`.
pub(super) fn restore(
    config: &Config,
    from: From,
    asked: Option<u64>,
    resumes: bool,
    as_json: bool,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let (stores, choice) = selection(config, from, asked)?;
    let dir = &config.node.data_dir;
    if !Restoring::is_vacant(dir) {
        Restoring::check(dir).map_err(|error| match error {
            HomeError::NotEmpty { dir, .. } => Failure::NotEmpty(dir),
            error => restore::Error::Restore(error.into()).into(),
        })?;
    }
    let request = Request {
        only: (stores.list.len() == 1).then(|| stores.list[0].role),
        // Whoever names a backup wants its hooks, and not the state in which the node has left them since.
        repeats_deliveries: asked.is_some() && !resumes,
        ..request("ankusa restore", choice)
    };
    let restored = run(config, request)?;
    let restored = restored.ok_or_else(|| no_backup(&stores, asked))?;
    ankusa_host_loss::lost_periods::announce(config);
    if request.repeats_deliveries && config.intake.is_some() {
        eprintln!("note: {REPEATS}");
    }
    if as_json {
        writeln!(out, "{:#}", view(config, &restored))?;
    } else {
        writeln!(out, "{restored}\ndata directory: {}", dir.display())?;
    }
    Ok(())
}

/// Restores an empty data directory as `serve` does, but does not wait for an unavailable store.
pub(super) fn before_recover(config: &Config, dry_run: bool) -> Result<(), Failure> {
    if !restore::is_needed(config) {
        return Ok(());
    }
    if dry_run {
        let note = "the data directory is empty, so the counts are for an empty store. Without \
                    --dry-run, the newest backup is restored first. For exact counts, run `ankusa \
                    restore` and repeat the dry run";
        eprintln!("ankusa: {}", config.in_commands(note));
        return Ok(());
    }
    if let Some(restored) = run(config, request("ankusa recover", Choice::NewestValid))? {
        eprintln!("{restored}");
    }
    Ok(())
}

/// A restore from any store that answers.
pub(super) fn request(actor: &'static str, choice: Choice) -> Request {
    Request {
        actor,
        choice,
        only: None,
        may_fall_back: true,
        repeats_deliveries: false,
    }
}

fn run(config: &Config, request: Request) -> Result<Option<Restored>, restore::Error> {
    let restored = attempt(config, request)?;
    if let Some(warning) = restored.as_ref().and_then(|r| r.quarantine_warning(config)) {
        eprintln!("warning: {warning}");
    }
    Ok(restored)
}

/// Restores the data directory, and shows the progress.
pub(super) fn attempt(
    config: &Config,
    request: Request,
) -> Result<Option<Restored>, restore::Error> {
    let stores = Stores::open(&System::REAL, config, None)?;
    // A terminal gets a progress bar. A pipe gets a line every few seconds.
    let is_piped = !io::stderr().is_terminal();
    let (mut bar, mut shown) = (Progress::new("restoring"), Instant::now());
    let result = restore::run(config, &stores, request, &mut |step, done, total| {
        bar.rename(step);
        bar.show(done, total);
        if is_piped && shown.elapsed() >= Duration::from_secs(5) {
            shown = Instant::now();
            eprintln!("{}", text::progress(step, done, total));
        }
    });
    bar.end();
    let restored = result?;
    if let Some(warning) = restored.as_ref().and_then(Restored::warning) {
        eprintln!("warning: {warning}");
    }
    Ok(restored)
}

fn view(config: &Config, restored: &Restored) -> Value {
    let plan = &restored.plan;
    json!({
        "restored": plan.manifest.number,
        "node": plan.manifest.node,
        "data_dir": config.node.data_dir,
        "began_at": plan.manifest.began_at_ms,
        "incarnation": plan.facts.incarnation,
        "shards": plan.facts.shards,
        "offset": plan.manifest.offset(),
        "bytes": plan.manifest.bytes(),
        "hooks": plan.manifest.hooks(),
        "store": restored.role.name(),
        "place": restored.place,
        "skipped": restored.skipped,
    })
}
