//! Sorts the open descriptors of a node. Two kinds follow the largest recent backlog, so their trend says nothing.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

/// The state of a connection in `/proc/net/tcp`.
const ESTABLISHED: &str = "01";

#[derive(Debug, Default)]
pub(super) struct Descriptors {
    /// One for each slot file of the WAL. Their growth shows in the disk use.
    pub(super) slots: u64,
    /// Open connections to the sink, which the pool keeps for 30 seconds.
    pub(super) to_sink: u64,
    /// This includes deleted slots, further descriptors of a slot, and connections that the sink has closed.
    pub(super) others: u64,
}

impl Descriptors {
    /// `proc` is the directory of the process.
    pub(super) fn count(proc: &Path, sink_port: u16) -> io::Result<Descriptors> {
        let port = format!(":{sink_port:04X}");
        let mut to_sink = BTreeSet::new();
        for line in fs::read_to_string(proc.join("net/tcp"))?.lines() {
            if let [_, _, remote, ESTABLISHED, _, _, _, _, _, inode, ..] =
                Vec::from_iter(line.split_whitespace())[..]
                && remote.ends_with(&port)
            {
                to_sink.insert(format!("socket:[{inode}]"));
            }
        }
        let mut slots = BTreeSet::new();
        let mut counts = Descriptors::default();
        for entry in fs::read_dir(proc.join("fd"))? {
            let target = match fs::read_link(entry?.path()) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                target => target?.display().to_string(),
            };
            if to_sink.remove(&target) {
                counts.to_sink += 1;
            } else if target.ends_with(".wal") && slots.insert(target) {
                counts.slots += 1;
            } else {
                counts.others += 1;
            }
        }
        Ok(counts)
    }
}
