//! Helpers for tests that prepare a node's directory and send numbered hooks.

use std::path::Path;
use std::process::Command;

use super::*;

/// Runs a command that must succeed, and returns its output.
pub(super) fn run(command: &mut Command) -> String {
    crate::harness::stdout_of(command)
}

/// The numbers that the sink has received, sorted, with duplicates.
pub(super) fn bodies(sink: &Sink) -> Vec<u32> {
    let seen = sink.seen.lock().unwrap();
    let mut numbers: Vec<u32> = seen
        .iter()
        .map(|(_, body)| serde_json::from_slice(body).unwrap())
        .collect();
    numbers.sort_unstable();
    numbers
}

impl Dual {
    /// Starts a node with small segments in a directory that `prepare` has filled.
    pub(super) fn start_in(
        sink: &Sink,
        intake: &str,
        cores: u16,
        prepare: impl FnOnce(&Path),
    ) -> Dual {
        let node = Dual(Node::launch(sink.address, &[], |dir, ingest, admin| {
            let text = config(ingest, admin, sink.address, intake)
                .replace("cores: 2", &format!("cores: {cores}"))
                .replace("2 MiB", "1 MiB, group_max_bytes: 256 KiB")
                .replace("max_body_bytes: 1 MiB", "max_body_bytes: 4096");
            fs::write(dir.path().join("ankusa.yml"), text).unwrap();
            prepare(dir.path());
        }));
        node.until_ready();
        node
    }

    /// Posts each number as a hook, and retries until it is acked.
    pub(super) fn ack(&self, numbers: std::ops::Range<u32>) {
        for number in numbers.map(|number| number.to_string()) {
            self.0
                .until("an ack", || post(self.0.ingest, &number, &number).0 == 201);
        }
    }

    pub(super) fn drain_and_stop(&mut self) {
        self.0.until("no live hook", || {
            let (_, wal) = self.0.get("/v1/wal");
            wal["shards"]
                .as_array()
                .is_some_and(|shards| shards.iter().all(|shard| shard["hooks"] == 0))
        });
        self.0.stop();
    }

    pub(super) fn run_command(&self, args: &[&str]) -> String {
        run(binary()
            .args(args)
            .args(["--config", "ankusa.yml"])
            .current_dir(self.0.dir.path()))
    }

    pub(super) fn replay_all(&self) -> String {
        self.run_command(&["recover", "--from", "earliest"])
    }
}
