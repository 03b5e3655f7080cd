//! The options of benchmarks that start a node, and the handling of its data directory.

use std::path::{Path, PathBuf};

use ankusa_wal::SyncMode;
use anyhow::{Context as _, bail};
use clap::Args;

use crate::child::NodePlan;

/// Which node, and how it writes.
#[derive(Args, Clone, Debug)]
pub struct NodeArgs {
    /// The `ankusa` program [default: next to this one]
    #[arg(long, value_name = "FILE")]
    pub ankusa: Option<PathBuf>,
    /// Directory for the node's data, on the disk to be measured; emptied first
    #[arg(long, default_value = "bench-data", value_name = "DIR")]
    pub data: PathBuf,
    /// `wal.sync` of the node [default: as a node chooses it for the disk]
    #[arg(long, value_name = "MODE", value_parser = super::sync_parser())]
    pub sync: Option<SyncMode>,
    /// `wal.groups_inflight` of the node
    #[arg(long, default_value_t = 2, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=4))]
    pub groups_inflight: u32,
    /// Keep the node's data afterwards
    #[arg(long)]
    pub keep: bool,
}

impl NodeArgs {
    /// Empties the data directory and returns the plan of a node in it.
    pub fn plan(&self, core: usize) -> anyhow::Result<NodePlan> {
        let dir = self.fresh_dir()?.join("node");
        let mut plan = NodePlan::new(self.program()?, dir, core);
        plan.sync = self.sync;
        plan.groups_inflight = self.groups_inflight;
        Ok(plan)
    }

    /// The sync mode of the node.
    pub fn sync_mode(&self) -> SyncMode {
        super::sync_mode(self.sync, &self.data)
    }

    /// Recreates the data directory. Fails if it has content that no benchmark created.
    pub fn fresh_dir(&self) -> anyhow::Result<PathBuf> {
        fresh_dir(&self.data)
    }

    /// Removes the data directory, unless `--keep` is set.
    pub fn clean(&self) {
        if !self.keep {
            let _ = std::fs::remove_dir_all(&self.data);
        }
    }

    pub(crate) fn program(&self) -> anyhow::Result<PathBuf> {
        program(self.ankusa.as_deref())
    }
}

/// The `ankusa` program that an option names, or else the one next to this program.
pub(crate) fn program(named: Option<&Path>) -> anyhow::Result<PathBuf> {
    let program = match named {
        Some(path) => path.to_owned(),
        None => std::env::current_exe()
            .context("locating this executable")?
            .with_file_name("ankusa"),
    };
    if !program.is_file() {
        bail!(
            "{} does not exist: build it with `cargo build --release -p ankusa-engine`, or \
                 pass --ankusa",
            program.display()
        );
    }
    Ok(program)
}

const MARK: &str = ".ankusa-bench";

/// Recreates `dir` with a marker file. Fails if it has content but no marker from an earlier benchmark.
pub fn fresh_dir(dir: &Path) -> anyhow::Result<PathBuf> {
    let mark = dir.join(MARK);
    let used = std::fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some());
    if used {
        if !mark.is_file() {
            bail!(
                "{} contains files that no benchmark created: choose another directory with --data",
                dir.display()
            );
        }
        std::fs::remove_dir_all(dir).with_context(|| format!("emptying {}", dir.display()))?;
    }
    std::fs::create_dir_all(dir).with_context(|| format!("making {}", dir.display()))?;
    std::fs::write(&mark, "made by ankusa-bench; emptied by the next bench\n")?;
    dir.canonicalize()
        .with_context(|| format!("finding {}", dir.display()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_directory_with_something_else_in_it_is_left_alone() {
        let dir = std::env::temp_dir().join(format!("ankusa-fresh-{}", std::process::id()));
        fresh_dir(&dir).unwrap();
        std::fs::write(dir.join("old"), "x").unwrap();
        fresh_dir(&dir).unwrap();
        assert!(!dir.join("old").exists());
        std::fs::remove_file(dir.join(MARK)).unwrap();
        std::fs::write(dir.join("mine"), "x").unwrap();
        assert!(fresh_dir(&dir).is_err());
        assert!(dir.join("mine").exists());
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
