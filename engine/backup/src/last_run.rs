//! `last-run.json` in a node's backup prefix: facts about the process that wrote the newest backup.
//!
//! A manifest cannot gain fields, because earlier releases reject unknown ones. This file is not
//! signed, so it only informs messages and never decides what is restored or replayed. Blocking.

use std::io;

use ankusa_config::Config;
use ankusa_cores::log::Topic;
use ankusa_recovery::backup::folder::read_small;
use ankusa_recovery::backup::{Folder, Manifest, Owner, catalog, owner};
use ankusa_wal::data_dir::StoreFacts;
use serde::{Deserialize, Serialize};

const FILE: &str = "last-run.json";
const BYTES_MAX: usize = 4096;

/// The content of `last-run.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunInfo {
    /// The process, as named in its manifests. Empty before the first backup of the prefix.
    writer: String,
    /// `node.name` of the process.
    pub node_name: String,
    /// The topic or stream of the intake log.
    pub topic: Option<String>,
    /// The number of the backup that the process took after it had stopped accepting hooks, if it did.
    final_backup: Option<u64>,
    /// `backup.interval_ms`. `None` up to release 0.5.0.
    pub interval_ms: Option<u64>,
    /// Whether the store has since started in `disk` mode, so that the intake log can lack its hooks.
    #[serde(default)]
    pub has_left_dual: bool,
}

fn load(folder: &dyn Folder) -> io::Result<Option<RunInfo>> {
    match read_small(folder, FILE, BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => Ok(serde_json::from_slice(&bytes?).ok()),
    }
}

/// Writes the file for a node that has no backup yet, so that other nodes can see that its ID is in use.
pub fn register(folder: &dyn Folder, config: &Config) -> io::Result<()> {
    if catalog::numbers(folder)?.is_empty() {
        folder.make_dir("")?;
        RunInfo::new(config, "", None).write(folder)?;
    }
    Ok(())
}

/// Whether the node has registered, and has taken no backup since.
pub fn is_registered(folder: &dyn Folder) -> io::Result<bool> {
    Ok(load(folder)?.is_some_and(|run| run.writer.is_empty()))
}

/// Sets `has_left_dual` in the prefix that the node used in `dual` mode, because it now runs in `disk` mode. Does
/// nothing if the prefix belongs to another data directory than `store`, or to a later restore of it.
pub(super) fn leave_dual(folder: &dyn Folder, store: &StoreFacts) -> io::Result<()> {
    let is_own = |owner: Owner| owner.store == store.uuid && owner.incarnation <= store.incarnation;
    if let Some(mut run) = load(folder)?.filter(|run| run.topic.is_some() && !run.has_left_dual)
        && owner::read(folder)
            .map_err(io::Error::other)?
            .is_some_and(is_own)
    {
        run.has_left_dual = true;
        run.write(folder)?;
    }
    Ok(())
}

/// Whether the node ran in `dual` mode when it took the backup of `manifest`. The node ID in the manifest is used only
/// if `run` is missing, because a data directory keeps that ID when it returns to `disk` mode.
pub fn was_dual(run: Option<&RunInfo>, manifest: &Manifest) -> bool {
    let has_id = manifest.store.intake_node.as_ref() == Some(&manifest.node);
    run.map_or(has_id, |run| run.topic.is_some())
}

impl RunInfo {
    pub(super) fn new(config: &Config, writer: &str, final_backup: Option<u64>) -> RunInfo {
        RunInfo {
            writer: writer.into(),
            node_name: config.node.name.clone(),
            topic: config
                .intake
                .as_ref()
                .map(|intake| Topic::of(config, intake).name),
            final_backup,
            interval_ms: Some(config.backup.interval_ms),
            has_left_dual: false,
        }
    }

    pub(super) fn write(&self, folder: &dyn Folder) -> io::Result<()> {
        let mut file = folder.create(FILE)?;
        file.write(&serde_json::to_vec(self)?)?;
        file.sync()?;
        folder.sync_dir("")
    }

    /// The facts about the process that wrote `manifest`, if the file has them.
    pub fn read(folder: &dyn Folder, manifest: &Manifest) -> Option<RunInfo> {
        let mut info = load(folder).ok()??;
        // If a later process has taken over the prefix, it may have accepted hooks, so the backup is not final.
        let owner = owner::read(folder).ok().flatten();
        if owner.is_none_or(|owner| owner.writer != info.writer) {
            info.final_backup = None;
        }
        let names = [info.topic.as_deref().unwrap_or_default(), &info.node_name].concat();
        let is_plain = !names.contains(|c: char| c.is_control() || c == '`');
        (is_plain && info.writer == manifest.writer).then_some(info)
    }

    /// Whether the node stopped cleanly with this backup, and has not used the prefix since.
    pub fn ended_with(&self, manifest: &Manifest) -> bool {
        self.final_backup == Some(manifest.number)
    }
}
