//! `rehearse`: restores the node's backup into a temporary directory, and reads the intake log from there.
//! It starts no node, and only reads the stores.

use std::fs::{self, DirBuilder};
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use ankusa_config::fit::free_bytes;
use ankusa_config::{Config, Env, IntakeType};
use ankusa_fleet::Place;
use ankusa_fleet::configuration::record::{FindError, Record};
use ankusa_host_loss::restore::{self, Choice};
use ankusa_operations::offline::{self, RecoverError};
use ankusa_runtime::system::System;
use ankusa_runtime::{eprintln, text};
use clap::Args;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::InitError;
use super::changes::{Access, Changes};
use super::dual::{DualArgs, Store, store};
use super::stored::{self, FILE_NAME, Remote, Unpacked};
use crate::restore_command;

#[derive(Debug, Args)]
pub(crate) struct RehearseArgs {
    /// Use the configuration in this store, as `init --from` does [default: the local file]
    #[arg(long, value_name = "STORE", value_parser = store)]
    from: Option<Store>,
    /// The region of an S3 bucket [default: $AWS_REGION]
    #[arg(long, requires = "from")]
    region: Option<String>,
    /// The URL of an S3-compatible service [default: $AWS_ENDPOINT_URL, or Amazon S3]
    #[arg(long, value_name = "URL", requires = "from")]
    endpoint: Option<String>,
    /// The node to replace, if the store has several
    #[arg(long, value_name = "ID", requires = "from")]
    node_id: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum RehearsalError {
    #[error("the rehearsal needs {1} in {0}. Set TMPDIR to a larger volume")]
    Space(PathBuf, String),
    #[error("a replacement would fail: {0}")]
    Restore(#[from] restore::Error),
    #[error("a replacement would fail: {0}")]
    Recover(#[from] RecoverError),
    #[error("a replacement would start empty, because node {0} has no backup")]
    NoBackup(String),
    #[error("a replacement would skip {0} unreadable records of the intake log")]
    Unreadable(u64),
    #[error("this file differs from {0}: {1}")]
    Outdated(String, String),
    #[error("a replacement would not start on this host: {0}")]
    Files(String),
    #[error("node {0} is retired, so it needs no replacement")]
    Retired(String),
    #[error(
        "a replacement would fail: {0}. Check the intake settings and the log's retention. If the node still serves, run `ankusa backup now` on its host. Otherwise see docs/operate/host-loss.md"
    )]
    Gap(String),
}

/// A private directory that is deleted when this is dropped.
struct Scratch(PathBuf);

impl Scratch {
    /// The directory has decrypted secrets, so a signal deletes it too.
    fn create(dir: PathBuf) -> Result<Scratch, InitError> {
        let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM])?;
        DirBuilder::new()
            .mode(0o700)
            .create(&dir)
            .map_err(|error| InitError::Write(dir.clone(), error))?;
        let scratch = Scratch(dir.clone());
        std::thread::Builder::new().spawn(move || {
            if let Some(signal) = signals.forever().next() {
                // The restore keeps creating files meanwhile.
                while fs::remove_dir_all(&dir)
                    .is_err_and(|error| error.kind() == std::io::ErrorKind::DirectoryNotEmpty)
                {
                }
                let _ = signal_hook::low_level::emulate_default_handler(signal);
            }
        })?;
        Ok(scratch)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            eprintln!("warning: cannot delete {}: {error}", self.0.display());
        }
    }
}

pub(crate) fn run(
    file: Option<&Path>,
    args: &RehearseArgs,
    out: &mut dyn Write,
) -> Result<(), InitError> {
    let dual = args
        .from
        .as_ref()
        .map(|store| DualArgs::of_store(store, &args.region, &args.endpoint));
    let remote = dual.as_ref().map(Remote::open).transpose()?;
    // /tmp is often in memory.
    let parent =
        std::path::absolute(super::secrets::variable("TMPDIR").unwrap_or("/var/tmp".into()))?;
    let scratch = Scratch::create(parent.join(format!("ankusa-rehearsal-{}", std::process::id())))?;
    let mut config = match remote {
        Some(remote) => load_stored(remote, args, &scratch.0, out)?,
        None => load_local(file)?,
    };
    if let Some(warning) = missing_data_dir(&config.node.data_dir) {
        eprintln!("warning: {warning}");
    }
    config.node.data_dir = scratch.0.join("data");
    config.fit_data_volume();
    check_files(&config)?;
    if matches!(
        config.intake_log(),
        Some(IntakeType::Kafka | IntakeType::Jetstream)
    ) {
        eprintln!(
            "note: a rehearsal only reads the brokers. `ankusa doctor` also checks that the node may write"
        );
    }
    let place = Place::open(&System::REAL, &config)?;
    // A running node may need the same volume.
    let needed = 2 * place.backup_bytes().unwrap_or(0)
        + config.wal_reserve_bytes(config.core_count() as usize);
    if free_bytes(&parent).is_some_and(|free| free < needed) {
        return Err(RehearsalError::Space(parent, text::size(needed)).into());
    }
    writeln!(
        out,
        "{}\nNothing was written to the store, and nothing was delivered.",
        recover(config, place.node())?
    )?;
    Ok(())
}

fn load_stored(
    remote: Remote,
    args: &RehearseArgs,
    dir: &Path,
    out: &mut dyn Write,
) -> Result<Config, InitError> {
    let node = remote.choose(args.node_id.as_ref())?;
    if remote.retired.contains(&node) {
        return Err(RehearsalError::Retired(node).into());
    }
    let record = remote.find(Some(&node))?;
    writeln!(out, "A replacement gets {record}.")?;
    let mut unpacked = Unpacked::new(
        &record,
        dir,
        stored::with_session(remote.credentials),
        Some(&remote.signing_key),
    )?;
    let mut changes = Changes::default();
    unpacked.write(dir, &mut changes, Access::PRIVATE)?;
    changes.commit();
    unpacked.assign(dir, &node)?;
    let config = ankusa_config::load(
        Some(&dir.join(FILE_NAME)),
        &stored::environment(&unpacked.variables),
    )?
    .config;
    Ok(config)
}

/// The stored configuration has the path of a separate disk, but neither its mount nor the change to the unit.
/// This is no error, because a node without systemd creates the directory.
fn missing_data_dir(dir: &Path) -> Option<String> {
    let is_elsewhere = dir.is_absolute() && !dir.starts_with(crate::service::HOME);
    (is_elsewhere && matches!(dir.try_exists(), Ok(false))).then(|| {
        format!(
            "node.data_dir: {} does not exist. Mount its disk, and create it. {}",
            dir.display(),
            ankusa_config::files::WRITABLE_PATHS
        )
    })
}

/// Fails for a file without which the node does not start.
fn check_files(config: &Config) -> Result<(), RehearsalError> {
    stored::warn_of_unstored_files(config);
    let mut needed = Vec::new();
    for fault in ankusa_config::files::missing(config) {
        let line = format!("{}: {}", fault.path, fault.text);
        // Hooks wait for a file sink, and this user need not be able to write to a store.
        match fault.path.starts_with("sources.") || fault.path.ends_with(".root") {
            true => eprintln!("warning: {line}"),
            false => needed.push(line),
        }
    }
    match needed.is_empty() {
        true => Ok(()),
        false => Err(RehearsalError::Files(needed.join("; "))),
    }
}

fn load_local(file: Option<&Path>) -> Result<Config, InitError> {
    let config = ankusa_config::load(file, &Env::process())?.config;
    if !config.backup.enabled {
        return Err(InitError::NoBackups);
    }
    let place = Place::open(&System::REAL, &config)?;
    if let Some(record) = Record::read(&place, place.node()).map_err(FindError::from)? {
        let differences = config.snapshot().differences(&record.snapshot);
        if !differences.is_empty() {
            return Err(
                RehearsalError::Outdated(record.to_string(), differences.join("; ")).into(),
            );
        }
    }
    Ok(config)
}

/// Returns the result to print.
fn recover(config: Config, node: &str) -> Result<String, RehearsalError> {
    let request = restore_command::request("ankusa rehearse", Choice::NewestValid);
    let restored = restore_command::attempt(&config, request)?;
    let manifest = restored
        .ok_or_else(|| RehearsalError::NoBackup(node.into()))?
        .plan
        .manifest;
    let in_backup = manifest.hooks();
    let backup = format!(
        "backup {} of {}",
        manifest.number,
        text::time(manifest.began_at_ms)
    );
    if config.intake.is_none() {
        return Ok(format!(
            "A replacement of node {node} would recover {in_backup} hooks from {backup}, and lose all later ones."
        ));
    }
    let summary = offline::count(config).map_err(|error| match error {
        // The rest of that text is for a host that is already lost.
        RecoverError::Gap(text) => {
            RehearsalError::Gap(text.split(". ").next().unwrap_or_default().into())
        }
        error => error.into(),
    })?;
    let counts = summary.counts;
    if let unreadable @ 1.. = counts.malformed + counts.held + summary.newer {
        return Err(RehearsalError::Unreadable(unreadable));
    }
    let in_log = counts.records - counts.present;
    Ok(format!(
        "A replacement of node {node} would recover {} hooks: {in_backup} from {backup}, and {in_log} from the intake log.",
        in_backup + in_log
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_data_directory_outside_the_home_is_named() {
        for dir in ["/var/lib/ankusa/no/data", "no/data", "/"] {
            assert_eq!(missing_data_dir(dir.as_ref()), None, "{dir}");
        }
        for dir in ["/ankusa-no-data", "/ankusa-no-disk/data"] {
            let warning = missing_data_dir(dir.as_ref()).expect(dir);
            assert!(warning.contains("ReadWritePaths="), "{warning}");
        }
    }
}
