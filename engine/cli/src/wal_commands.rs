//! `wal dump | verify | repair | stat | bench`: offline tools for a stopped store and its disk.
//!
//! This module selects the directory and shards, locks the store and prints the results. The `wal` crate does
//! the work. A store that is in use is refused, with the pid of the node.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ankusa_config::Config;
use ankusa_host_loss::lost_periods::{Loss, LostPeriods, WriteError};
use ankusa_runtime::executor::{BenchCore, BenchCoreError};
use ankusa_runtime::exit::Exit;
use ankusa_runtime::{eprint, eprintln, escape};
use ankusa_wal::data_dir::{Home, HomeError};
use ankusa_wal::disk::WriteCache;
use ankusa_wal::disk::blocking::{BlockingDisk, block_on};
use ankusa_wal::disk::glommio::GlommioDisk;
use ankusa_wal::offline::judge::Expect;
use ankusa_wal::offline::{self, BenchConfig, DumpOptions, OfflineError, RepairPlan};
use ankusa_wal::{Lsn, ShardId};
use serde_json::{Value, json};

use super::args::{WalCommand, WalWhere};
use super::progress::Progress;

/// Why a tool ended early.
#[derive(Debug, thiserror::Error)]
enum ToolError {
    #[error("no store in {0}: it has no store.json")]
    NoStore(PathBuf),
    #[error("the store has {has} shards; there is no shard {asked}")]
    NoShard { asked: u16, has: u16 },
    #[error(transparent)]
    Home(#[from] HomeError),
    #[error(transparent)]
    Offline(#[from] OfflineError),
    #[error(transparent)]
    LostPeriod(#[from] WriteError),
    #[error("{0}: {1}")]
    Disk(PathBuf, io::Error),
    #[error(transparent)]
    Print(#[from] io::Error),
}

/// Runs `wal …` on the store in `data_dir`. `config` is `None` if a flag named the directory.
pub(super) fn wal(
    data_dir: &Path,
    config: Option<&Config>,
    command: &WalCommand,
    out: &mut impl Write,
) -> io::Result<Exit> {
    let with_options = |text: String| match config {
        Some(config) => config.in_commands(&text),
        None => {
            let repair = format!("`ankusa wal repair --data-dir {}", data_dir.display());
            text.replace("`ankusa wal repair", &repair)
        }
    };
    let done = match command {
        WalCommand::Verify { at } => verify(data_dir, at, &with_options, out),
        WalCommand::Stat { at } => stat(data_dir, at, out),
        WalCommand::Dump {
            at,
            file,
            from,
            to,
            records,
            bodies,
        } => {
            let options = DumpOptions {
                file: file.clone(),
                from_lsn: from.map(Lsn),
                to_lsn: to.map(Lsn),
                records: *records || *bodies,
                bodies: *bodies,
            };
            dump(data_dir, at, &options, out)
        }
        WalCommand::Repair {
            data_dir: _,
            shard,
            yes,
            json,
        } => repair(data_dir, *shard, *yes, *json, config, &with_options, out),
        WalCommand::Bench { dir, seconds, json } => {
            let backend = match config {
                Some(config) => config.node.io_backend.clone(),
                None => std::env::var("ANKUSA_NODE_IO_BACKEND").unwrap_or_else(|_| "auto".into()),
            };
            bench(
                dir.as_deref().unwrap_or(data_dir),
                &backend,
                *seconds,
                *json,
                out,
            )
        }
    };
    match done {
        Ok(exit) => Ok(exit),
        Err(ToolError::Print(error)) => Err(error),
        Err(error) => {
            eprintln!("ankusa: {}", with_options(error.to_string()));
            Ok(Exit::Failure)
        }
    }
}

/// Completes the commands in a message, so that they can be pasted into a shell.
type Told<'a> = &'a dyn Fn(String) -> String;

fn is_there(data_dir: &Path) -> Result<(), ToolError> {
    match data_dir.join("store.json").exists() {
        true => Ok(()),
        false => Err(ToolError::NoStore(data_dir.to_path_buf())),
    }
}

/// Locks the store for reading. Nothing in it is changed.
fn inspect(data_dir: &Path) -> Result<Home, ToolError> {
    is_there(data_dir)?;
    Ok(Home::hold(data_dir)?)
}

/// Locks and opens the store for changes.
fn hold(data_dir: &Path) -> Result<Home, ToolError> {
    is_there(data_dir)?;
    let facts = Home::peek(data_dir)?;
    // The store exists, so no random bytes are needed to create one.
    Ok(Home::open(data_dir, facts.shards, |_| {})?)
}

/// The shard asked for, or all of them.
fn shards(home: &Home, asked: Option<u16>) -> Result<Vec<ShardId>, ToolError> {
    let has = home.facts().shards;
    match asked {
        Some(asked) if asked >= has => Err(ToolError::NoShard { asked, has }),
        Some(asked) => Ok(vec![ShardId(asked)]),
        None => Ok((0..has).map(ShardId).collect()),
    }
}

fn expect(home: &Home, shard: ShardId) -> Expect {
    Expect {
        store_uuid: Some(home.facts().uuid.0),
        shard: Some(shard),
        is_backup: false,
    }
}

fn open(home: &Home, shard: ShardId) -> Result<BlockingDisk, ToolError> {
    let dir = home.shard_dir(shard);
    BlockingDisk::open_read_only(&dir).map_err(|e| ToolError::Disk(dir, e))
}

fn verify(
    data_dir: &Path,
    at: &WalWhere,
    with_options: Told<'_>,
    out: &mut impl Write,
) -> Result<Exit, ToolError> {
    let home = inspect(data_dir)?;
    let mut sound = true;
    let mut all = Vec::new();
    for shard in shards(&home, at.shard)? {
        let disk = open(&home, shard)?;
        let mut bar = Progress::new(format!("shard {}", shard.0));
        let report = block_on(offline::verify(
            &disk,
            expect(&home, shard),
            &mut |n, of| bar.show(n, of),
        ))?;
        bar.end();
        sound &= report.is_sound();
        if at.json {
            all.push(of_shard(shard, report.to_json()));
        } else {
            // Add the shard to the suggested repair command.
            let repair = format!("`ankusa wal repair --shard {shard}`");
            let report = report.to_string().replace("`ankusa wal repair`", &repair);
            writeln!(out, "{}", with_options(report))?;
        }
    }
    if at.json {
        writeln!(out, "{:#}", json!({ "sound": sound, "shards": all }))?;
    }
    Ok(if sound { Exit::Ok } else { Exit::Failure })
}

fn stat(data_dir: &Path, at: &WalWhere, out: &mut impl Write) -> Result<Exit, ToolError> {
    let home = inspect(data_dir)?;
    let mut all = Vec::new();
    for shard in shards(&home, at.shard)? {
        let disk = open(&home, shard)?;
        let mut bar = Progress::new(format!("shard {}", shard.0));
        let report = block_on(offline::stat(&disk, expect(&home, shard), &mut |n, of| {
            bar.show(n, of)
        }))?;
        bar.end();
        if at.json {
            all.push(of_shard(shard, report.to_json()));
        } else {
            writeln!(out, "shard {}:\n{report}", shard.0)?;
        }
    }
    if at.json {
        writeln!(out, "{:#}", json!({ "shards": all }))?;
    }
    Ok(Exit::Ok)
}

fn dump(
    data_dir: &Path,
    at: &WalWhere,
    options: &DumpOptions,
    out: &mut impl Write,
) -> Result<Exit, ToolError> {
    let home = inspect(data_dir)?;
    let asked = shards(&home, at.shard)?;
    let mut absent = None;
    let mut shown = 0;
    for shard in &asked {
        let shard = *shard;
        let disk = open(&home, shard)?;
        if !at.json {
            writeln!(out, "shard {}:", shard.0)?;
        }
        // The callback cannot return an error, so keep the first print error for later.
        let mut printed: io::Result<()> = Ok(());
        let dumped = block_on(offline::dump(&disk, options, &mut |item| {
            if printed.is_ok() {
                printed = if at.json {
                    let json = of_shard(shard, item.to_json()).to_string();
                    writeln!(out, "{}", escape::json(&json))
                } else {
                    writeln!(out, "{}", escape::text(&item.to_string(), &['\n']))
                };
            }
        }));
        printed?;
        match dumped {
            Ok(()) => shown += 1,
            // Another shard may have that slot file.
            Err(error @ OfflineError::NoSlot(_)) => absent = Some(error),
            Err(error) => return Err(error.into()),
        }
    }
    match absent.filter(|_| shown == 0) {
        Some(error) => Err(error.into()),
        None => Ok(Exit::Ok),
    }
}

fn repair(
    data_dir: &Path,
    shard: u16,
    yes: bool,
    json: bool,
    config: Option<&Config>,
    with_options: Told<'_>,
    out: &mut impl Write,
) -> Result<Exit, ToolError> {
    let mut home = hold(data_dir)?;
    let shard = shards(&home, Some(shard))?[0];
    let (dir, expect) = (home.shard_dir(shard), expect(&home, shard));
    let disk = BlockingDisk::open(&dir).map_err(|e| ToolError::Disk(dir, e))?;
    let (mut recorded, mut noted) = (Ok(()), Ok(()));
    let mut agree = |plan: &RepairPlan| {
        eprintln!("{}", with_options(plan.to_string()));
        let loses_data = !plan.lost.is_empty() || !plan.lost_hooks.is_empty();
        if let Some(config) = config.filter(|config| loses_data && config.backup.enabled) {
            let step = match config.intake {
                Some(_) => "run `ankusa recover` before you start the node",
                None => ankusa_host_loss::DRAIN_THEN_RESTORE,
            };
            let advice =
                format!("The backups may have these hooks. To keep them, after the repair {step}.");
            eprintln!("{}", with_options(advice));
        }
        if !(yes || asked()) {
            return false;
        }
        if loses_data {
            recorded = LostPeriods::record(data_dir, Loss::default());
        }
        if recorded.is_ok() && home.facts().intake_node.is_some() {
            // Record the loss, so that the next intake log replay looks for it regardless of the offset.
            noted = home.change(|facts| facts.note_gave_up(plan.gave_up(shard)));
        }
        recorded.is_ok() && noted.is_ok()
    };
    let report = block_on(offline::repair(&disk, expect, &mut agree));
    recorded?;
    noted?;
    let report = report?;
    if json {
        writeln!(out, "{:#}", report.to_json())
    } else {
        writeln!(out, "{}", with_options(report.to_string()))
    }?;
    Ok(if report.after.is_sound() {
        Exit::Ok
    } else {
        Exit::Failure
    })
}

/// Asks for confirmation. Only a full `yes` counts, because the repair discards data.
fn asked() -> bool {
    eprint!("Type yes to apply this repair: ");
    let mut line = String::new();
    io::stdin().read_line(&mut line).is_ok() && line.trim() == "yes"
}

fn bench(
    dir: &Path,
    backend: &str,
    seconds: u64,
    json: bool,
    out: &mut impl Write,
) -> Result<Exit, ToolError> {
    let defaults = BenchConfig::default();
    let cells = 2 * defaults.sizes.len() * defaults.inflight.len();
    let whole = Duration::from_secs(seconds) / defaults.rounds;
    let cache = WriteCache::of(dir).map_err(|error| ToolError::Disk(dir.to_path_buf(), error))?;
    let config = BenchConfig {
        default_sync: cache.sync_mode(None),
        cell: whole / u32::try_from(cells).unwrap_or(u32::MAX),
        ..defaults
    };
    let path = dir.to_path_buf();
    let failed =
        |error: BenchCoreError| ToolError::Disk(dir.to_path_buf(), io::Error::other(error));
    let core = BenchCore::probe(backend, Some(dir)).map_err(failed)?;
    eprintln!("{}", core.choice());
    let measure = move || async move {
        eprintln!("I/O path: {}", BenchCore::io_path());
        let disk = GlommioDisk::open(&path).map_err(|e| ToolError::Disk(path, e))?;
        let mut bar = Progress::new("bench");
        let report = offline::device_bench(&disk, &config, &mut |n, of| bar.show(n, of)).await?;
        bar.end();
        Ok::<_, ToolError>(report)
    };
    let report = core.run(None, measure).map_err(failed)??;
    if json {
        writeln!(out, "{:#}", report.to_json())
    } else {
        writeln!(out, "{report}")
    }?;
    Ok(Exit::Ok)
}

fn of_shard(shard: ShardId, mut value: Value) -> Value {
    if let Value::Object(map) = &mut value {
        map.insert("shard".into(), json!(shard.0));
    }
    value
}
