//! Corrupts an acked hook on disk, and interrupts its repair from the intake log.

use std::fs;
use std::path::PathBuf;

use ankusa_wal::HookId;
use anyhow::{Context, Result, bail};

use super::super::{DUAL, command};
use super::Run;

/// The hooks to ack after the startup checkpoint.
const SOME: usize = 120;
/// The number of bytes to overwrite with zeros.
const GONE_BYTES: usize = 64;

impl Run<'_> {
    /// Kills the node, corrupts an acked hook, and lets `ankusa recover` die at `failpoint`. Another
    /// `recover` must finish the repair, or the next startup if the shard already opens.
    pub(super) fn heal_dies(&mut self, failpoint: &str) -> Result<bool> {
        let mut node = self.node.start_ready(&[DUAL])?;
        command(&self.node, &["backup", "now"])?;
        let began = self.number();
        let load = self.load(&node);
        self.until_acked(SOME, &mut node)?;
        node.kill()?;
        load.stop();
        self.damage(began)?;
        if command(&self.node, &["wal", "verify"]).is_ok() {
            bail!("wal verify did not detect the damage");
        }
        let died = self.command_dies("recover", failpoint)?;
        if failpoint.starts_with("heal.noted") || failpoint.starts_with("repair.") {
            let said = command(&self.node, &["recover"])?;
            let names_hooks =
                |line: &str| line.contains("recovered from") && line.contains(": seq");
            if !said.lines().any(names_hooks) {
                bail!("nothing was recovered: {said}");
            }
        }
        Ok(died)
    }

    /// Zeroes part of an undelivered hook that has acked hooks before and after it.
    fn damage(&self, began: u64) -> Result<()> {
        let rows = self.ledger.rows();
        let keyed = rows.range(began..).filter(|(_, row)| row.key.is_some());
        let acked: Vec<HookId> = keyed
            .filter_map(|(_, row)| HookId::parse(row.acked()?))
            .collect();
        let hook = acked.get(acked.len() / 3).context("nothing was acked")?;
        for file in self.slots()? {
            let mut bytes = fs::read(&file)?;
            let found = bytes.windows(16).position(|window| window == hook.0);
            if let Some(at) = found {
                bytes[at..at + GONE_BYTES].fill(0);
                return Ok(fs::write(&file, bytes)?);
            }
        }
        bail!("hook {hook} is in no slot")
    }

    fn slots(&self) -> Result<Vec<PathBuf>> {
        let mut slots = Vec::new();
        for shard in fs::read_dir(self.node.data_dir())? {
            let shard = shard?.path();
            if !shard.is_dir() {
                continue;
            }
            for file in fs::read_dir(&shard)? {
                let file = file?.path();
                if file.extension().is_some_and(|ext| ext == "wal") {
                    slots.push(file);
                }
            }
        }
        Ok(slots)
    }
}
