//! `backup now | list | verify | set-aside`.
//!
//! `now` calls the running node. The other commands access the backup stores directly. Runs offline.

use std::io::{self, Write};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use ankusa_api::{BackupResult, BackupRun, Backups};
use ankusa_backup::{Role, SetupError, Stores};
use ankusa_config::Config;
use ankusa_host_loss::restore::{self, Choice};
use ankusa_recovery::backup::{
    BackupDisk, CatalogError, Folder, Listed, Manifest, catalog, check_objects,
};
use ankusa_recovery::restore::search::{self, Found};
use ankusa_runtime::eprintln;
use ankusa_runtime::exit::Exit;
use ankusa_runtime::system::System;
use ankusa_runtime::text::{size, time};
use ankusa_wal::disk::blocking::block_on;
use ankusa_wal::offline::judge::Expect;
use ankusa_wal::{ShardId, offline};
use serde_json::{Value, json};

use super::admin_client::{CallError, call};
use super::args::{BackupCommand, From};
use super::output;
use super::progress::Progress;

/// How often `backup now` polls the node.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How many other prefixes the `no_backup` message names.
const PREFIXES_SHOWN_MAX: usize = 20;

/// Why a backup or restore command failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Output(#[from] io::Error),
    #[error(transparent)]
    Setup(#[from] SetupError),
    #[error("{0}")]
    Admin(#[from] CallError),
    #[error(transparent)]
    Restore(#[from] restore::Error),
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    #[error("{place}: {source}. `ankusa backup list` shows the other backups")]
    Invalid { place: String, source: CatalogError },
    #[error("cannot read shard {0} of the backup: {1}")]
    Shard(u16, String),
    #[error("cannot set {0} aside: {1}")]
    SetAside(String, io::Error),
    #[error(
        "{0}: the data directory is not empty. It may hold acknowledged hooks that are in no backup. \
         Let the node deliver them, stop it, move the directory away, and restore again"
    )]
    NotEmpty(PathBuf),
    /// The output of the command has the details.
    #[error("{0}")]
    Reported(&'static str),
}

/// Prints the failure of a command, if any, and returns its exit code.
pub(super) fn exit(config: &Config, result: Result<(), Failure>) -> io::Result<Exit> {
    let (exit, failure) = match result {
        Ok(()) => return Ok(Exit::Ok),
        Err(Failure::Output(error)) => return Err(error),
        Err(failure @ Failure::Setup(_)) => (Exit::Config, failure),
        Err(failure) => (Exit::Failure, failure),
    };
    eprintln!("ankusa: {}", config.in_commands(&failure.to_string()));
    Ok(exit)
}

/// The parts of the configuration that the command needs.
pub(super) fn parts(command: &BackupCommand) -> Option<&'static [&'static str]> {
    match command {
        // It only calls the admin API.
        BackupCommand::Now { .. } => None,
        _ => Some(&["backup", "node.name", "wal.type", "intake.node_id"]),
    }
}

/// Runs `backup …`.
pub(super) fn backup(
    config: &Config,
    command: &BackupCommand,
    out: &mut impl Write,
) -> io::Result<Exit> {
    let result = match *command {
        BackupCommand::Now { json } => now(config, json, out),
        BackupCommand::List { from, json } => list(config, from, json, out),
        BackupCommand::Verify {
            from,
            manifest,
            json,
        } => verify(config, from, manifest, json, out),
        BackupCommand::SetAside { from } => set_aside(config, from, out),
    };
    exit(config, result)
}

/// Opens the stores that `--from` and `--manifest` select. Each store numbers its own backups, so a
/// number without a store refers to the primary.
pub(super) fn selection(
    config: &Config,
    from: From,
    asked: Option<u64>,
) -> Result<(Stores, Choice), SetupError> {
    let only = match from {
        From::All => asked.map(|_| Role::Primary),
        From::Primary => Some(Role::Primary),
        From::Secondary => Some(Role::Secondary),
    };
    Ok((
        Stores::open(&System::REAL, config, only)?,
        asked.map_or(Choice::Newest, Choice::Number),
    ))
}

/// The error for a missing backup. It names the other prefixes, because a wrong node name is likely.
pub(super) fn no_backup(stores: &Stores, asked: Option<u64>) -> CatalogError {
    let node = &stores.names.prefix;
    let others = stores
        .list
        .iter()
        .flat_map(|s| s.objects.nodes().unwrap_or_default());
    let mut others: Vec<String> = others
        .filter(|other| other != node && ankusa_fleet::is_node_id(other))
        .collect();
    others.sort();
    others.dedup();
    others.truncate(PREFIXES_SHOWN_MAX);
    let what = match asked {
        Some(number) => format!("node {node} has no backup {number}; see `ankusa backup list`"),
        None if others.is_empty() => format!(
            "node {node} has no backups, and neither has any other node. Check the location and, for a \
             directory, that it is mounted"
        ),
        None => format!(
            "node {node} has no backups. Other prefixes: {}. Check node.name, or intake.node_id in \
             dual mode",
            others.join(", ")
        ),
    };
    let prefix = stores.describe();
    CatalogError::None { prefix, what }
}

/// The node's prefixes in the stores that answer, and an error if a store does not.
fn prefixes(stores: &Stores) -> Result<(Vec<Found>, Result<(), Failure>), Failure> {
    let (found, unavailable) = stores.scan();
    let found = search::select(found, &stores.names).map_err(restore::Error::from)?;
    let error = unavailable
        .into_iter()
        .next()
        .map(restore::Error::Unavailable);
    Ok((found, error.map_or(Ok(()), |error| Err(error.into()))))
}

fn now(config: &Config, as_json: bool, out: &mut impl Write) -> Result<(), Failure> {
    const ROUTE: &str = "/v1/backups";
    let started = call::<BackupRun>(config, "POST", ROUTE, Some(&json!({})))?;
    let mut progress = Progress::new("backing up");
    let view = loop {
        let view = call::<Backups>(config, "GET", ROUTE, None)?;
        let secondary_ended = view.secondary.as_ref().map(|store| store.runs_ended);
        if view.runs_ended >= started.run && secondary_ended >= started.secondary_run {
            break view;
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    progress.end();
    let mut last = view.json["last"].clone();
    if view.secondary.is_some() {
        last["secondary"] = view.json["secondary"]["last"].clone();
    }
    if as_json {
        writeln!(out, "{last:#}")?;
    } else {
        let stores = [
            ("backup.store", Some(&*view)),
            ("backup.secondary", view.secondary.as_deref()),
        ];
        for (key, store) in stores {
            if let Some(run) = store.and_then(|store| store.last.as_ref()) {
                writeln!(out, "{}", output::prose(&describe(key, run)))?;
            }
        }
    }
    let succeeded = |store: &Backups| store.last.as_ref().is_none_or(|run| run.failed.is_none());
    match (
        succeeded(&view),
        view.secondary.as_deref().is_none_or(succeeded),
    ) {
        (true, true) => Ok(()),
        (false, true) => Err(Failure::Reported("the backup to backup.store failed")),
        (true, false) => Err(Failure::Reported("the backup to backup.secondary failed")),
        (false, false) => Err(Failure::Reported("the backup failed in both stores")),
    }
}

fn describe(key: &str, run: &BackupResult) -> String {
    match &run.failed {
        Some(failure) => format!(
            "The backup to {key} failed: {}",
            output::text(&failure.text)
        ),
        None => format!(
            "Backup {} is complete in {key}. It holds {}, and {} were sent.",
            output::text(run.backup),
            size(run.bytes),
            size(run.bytes_sent)
        ),
    }
}

fn list(config: &Config, from: From, as_json: bool, out: &mut impl Write) -> Result<(), Failure> {
    let (stores, _) = selection(config, from, None)?;
    let (mut found, availability) = prefixes(&stores)?;
    found.sort_by_key(|found| (found.store, found.prefix != stores.names.prefix));
    let mut items = Vec::new();
    for found in found {
        let store = &stores.list[found.store];
        let folder = store.objects.folder(&found.prefix);
        let listed = catalog::list(&*folder, &stores.key)?;
        if !as_json && !listed.is_empty() {
            writeln!(out, "{} store, {}", store.role.name(), folder.describe())?;
            table(&listed, out)?;
        }
        for backup in listed {
            let mut item = match &backup.manifest {
                Ok(manifest) => view(manifest),
                Err(error) => json!({ "backup": backup.number, "unusable": error.to_string() }),
            };
            item["store"] = json!(store.role.name());
            item["place"] = json!(folder.describe());
            items.push(item);
        }
    }
    if as_json {
        let place = stores.list[0]
            .objects
            .folder(&stores.names.prefix)
            .describe();
        writeln!(out, "{:#}", json!({ "place": place, "items": items }))?;
    } else if items.is_empty() && availability.is_ok() {
        writeln!(out, "{}", no_backup(&stores, None))?;
    }
    availability
}

fn table(listed: &[Listed], out: &mut impl Write) -> io::Result<()> {
    let header = [
        "ID",
        "TAKEN AT",
        "HOOKS",
        "SIZE",
        "SHARDS",
        "INCARNATION",
        "LOG OFFSET",
    ];
    let cells = |m: &Manifest| {
        [
            m.number.to_string(),
            time(m.began_at_ms),
            m.hooks().to_string(),
            size(m.bytes()),
            m.shards.len().to_string(),
            m.store.incarnation.to_string(),
            m.offset().map_or("-".into(), |offset| offset.to_string()),
        ]
    };
    // Scripts rely on these fixed columns.
    let line = |[id, at, hooks, size, shards, incarnation, offset]: [String; 7]| {
        format!(
            "{id:>8}  {at:<20}  {hooks:>10}  {size:>10}  {shards:>6}  {incarnation:>11}  {offset:>10}"
        )
    };
    let is_piped = output::terminal_width().is_none();
    let usable = listed
        .iter()
        .filter_map(|backup| Some(cells(backup.manifest.as_ref().ok()?)));
    match is_piped {
        true => writeln!(out, "{}", line(header.map(String::from)))?,
        false => writeln!(out, "{}", output::table(header, usable))?,
    }
    for backup in listed {
        match &backup.manifest {
            Ok(manifest) if is_piped => writeln!(out, "{}", line(cells(manifest)))?,
            Ok(_) => {}
            Err(error) => writeln!(out, "{:>8}  UNUSABLE: {error}", backup.number)?,
        }
    }
    Ok(())
}

fn view(manifest: &Manifest) -> Value {
    let shards: Vec<Value> = manifest
        .shards
        .iter()
        .map(|s| {
            json!({
                "shard": s.shard, "durable_lsn": s.durable_lsn, "next_seq": s.next_seq,
                "hooks": s.hooks, "watermark": s.watermark, "offset": s.offset, "hold": s.hold,
                "bytes": s.files.iter().map(|f| f.bytes).sum::<u64>(),
            })
        })
        .collect();
    json!({
        "backup": manifest.number,
        "began_at": manifest.began_at_ms,
        "made_at": manifest.made_at_ms,
        "node": manifest.node,
        "incarnation": manifest.store.incarnation,
        "partition": manifest.store.intake_partition,
        "log": manifest.store.intake_log,
        "offset": manifest.offset(),
        "bytes": manifest.bytes(),
        "hooks": manifest.hooks(),
        "release": manifest.release,
        "shards": shards,
    })
}

/// Verifies one backup in each selected store. With `--json`, prints one object per store.
fn verify(
    config: &Config,
    from: From,
    asked: Option<u64>,
    as_json: bool,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let (stores, choice) = selection(config, from, asked)?;
    let (found, availability) = prefixes(&stores)?;
    availability?;
    let candidates = choice.filter(search::order(found, &stores.names));
    for (index, store) in stores.list.iter().enumerate() {
        let Some(candidate) = candidates.iter().find(|c| c.store == index) else {
            return Err(no_backup(
                &Stores::open(&System::REAL, config, Some(store.role))?,
                asked,
            )
            .into());
        };
        let folder: Rc<dyn Folder> = store.objects.folder(&candidate.prefix).into();
        let invalid = |source| Failure::Invalid {
            place: folder.describe(),
            source,
        };
        let manifest = catalog::read(&*folder, &stores.key, candidate.number).map_err(invalid)?;
        let mut bar = Progress::new(format!("backup {}", manifest.number));
        let checked = check_objects(&*folder, &manifest, &mut |n, of| bar.show(n, of));
        bar.end();
        checked.map_err(invalid)?;
        verify_shards(&folder, &manifest, as_json, out)?;
    }
    Ok(())
}

fn verify_shards(
    folder: &Rc<dyn Folder>,
    manifest: &Manifest,
    as_json: bool,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let mut sound = true;
    let mut views = Vec::new();
    for shard in &manifest.shards {
        let disk = BackupDisk::new(Rc::clone(folder), shard);
        let expect = Expect {
            store_uuid: Some(manifest.store.uuid.0),
            shard: Some(ShardId(shard.shard)),
            is_backup: true,
        };
        let mut bar = Progress::new(format!("shard {}", shard.shard));
        let report = block_on(offline::verify(&disk, expect, &mut |n, of| bar.show(n, of)));
        bar.end();
        let read = report.as_ref().ok();
        let is_whole = read.is_some_and(|r| r.judgement.last_kept().0 >= shard.durable_lsn);
        sound &= is_whole && read.is_some_and(|r| r.is_sound());
        // A running node may have deleted the backup in the meantime.
        if !sound && let Some(gone) = catalog::superseded(&**folder, manifest) {
            return Err(gone.into());
        }
        let report = report.map_err(|error| Failure::Shard(shard.shard, error.to_string()))?;
        if as_json {
            views.push(report.to_json());
        } else {
            writeln!(out, "{report}")?;
            if !is_whole {
                writeln!(out, "the shard ends before LSN {}", shard.durable_lsn)?;
            }
        }
    }
    let place = folder.describe();
    if as_json {
        let backup = view(manifest);
        let view = json!({ "sound": sound, "place": place, "backup": backup, "shards": views });
        writeln!(out, "{view:#}")?;
    } else {
        writeln!(
            out,
            "backup {} in {place}, taken at {}: the signature and {} of objects are valid; {}",
            manifest.number,
            time(manifest.began_at_ms),
            size(manifest.bytes()),
            if sound {
                "every shard is intact"
            } else {
                "a shard is DAMAGED"
            }
        )?;
    }
    sound
        .then_some(())
        .ok_or(Failure::Reported("the backup is damaged"))
}

fn set_aside(config: &Config, from: From, out: &mut impl Write) -> Result<(), Failure> {
    let (stores, _) = selection(config, from, None)?;
    let (found, availability) = prefixes(&stores)?;
    availability?;
    if found.is_empty() {
        return Err(no_backup(&stores, None).into());
    }
    let label = jiff::Timestamp::now()
        .strftime("%Y%m%dT%H%M%S%.3fZ")
        .to_string();
    ankusa_host_loss::lost_periods::announce_set_aside(config);
    for found in found {
        let objects = &stores.list[found.store].objects;
        let folder = objects.folder(&found.prefix);
        let failed = |error| Failure::SetAside(folder.describe(), error);
        let target = objects.set_aside(&found.prefix, &label).map_err(failed)?;
        writeln!(out, "moved {} to {target}", folder.describe())?;
    }
    Ok(())
}
