//! The node's own work on a volume that has room for new hooks, but not for a second copy of the backlog.
//!
//! Backups are slow meanwhile, so the segments that they need stay in use. None of this excuses the refusal of a new
//! event.

use std::rc::Rc;

use ankusa_wal::HookId;
use serde_json::json;

use super::World;
use super::disk::used_bytes;
use super::process::Process;
use super::setup::{File, SEGMENT_BYTES};

const BACKLOG_SEGMENTS: usize = 9;
/// Two such hooks and a small one fill a segment.
const LARGE_BYTES: usize = 50 << 10;
/// The free space of each shard: two segments of `wal.min_free_bytes`, one for checkpoints, and two for
/// the new hooks, which need less than one.
const FREE_SEGMENTS: u64 = 5;
/// The node writes about 60 small records meanwhile, such as those that end the erased hooks, whatever space is left.
/// If each takes a block of its own, they fill this many further segments.
const RECORD_SEGMENTS: u64 = 2;
const NEW_HOOKS: usize = 6;

impl World {
    pub(super) async fn work_on_small_volume(&self) {
        let nodes = self.serving();
        let process = &nodes[0];
        let work = self
            .setup
            .choices
            .pick("work", &["erase", "erase", "rescue"]);
        let holder = if work == "rescue" { &nodes[1] } else { process };
        // The quarantine closes early on a small volume, so every request must pass verification.
        for node in &nodes {
            let file = File {
                has_wrong_secret: false,
                ..node.file.get()
            };
            self.reload(node, file).await;
            // A node refuses a reload until its start has ended.
            if node.settled_file().is_none() {
                self.sleep_ms(1_000).await;
                self.reload(node, file).await;
            }
        }
        // Each failed attempt would take a block of these small segments.
        self.pause_all(true).await;
        let small_hooks = self.send_backlog(holder).await;
        if work == "rescue" {
            self.back_up().await;
        }
        self.are_backups_slow.set(true);
        let data_dir = process.cores.borrow()[0].config().node.data_dir.clone();
        let segments = match process.cores.borrow()[0].config().wal.group_max_records {
            1 => FREE_SEGMENTS + RECORD_SEGMENTS,
            _ => FREE_SEGMENTS,
        };
        let free_bytes = segments * SEGMENT_BYTES * process.shards().len() as u64;
        process
            .device
            .capacity
            .set(Some(used_bytes(&data_dir) + free_bytes));
        self.note(
            "small volume",
            format_args!("{} has {free_bytes} bytes free", process.id()),
        );
        let own = Rc::clone(process);
        self.sim.spawn(async move {
            own.command("POST", "/v1/backups", json!({})).await;
        });
        // A node reads its free space once a second.
        self.sleep_ms(1_100).await;
        match work {
            "erase" => self.erase_hooks(small_hooks).await,
            _ => self.lose(holder.host),
        }
        for _ in 0..NEW_HOOKS {
            self.sleep_ms(800).await;
            self.send(self.new_request(), process).await;
        }
        process.device.capacity.set(None);
        self.note("large volume", process.id());
        self.are_backups_slow.set(false);
        self.pause_all(false).await;
        // The quarantine opens again when the node has read its free space.
        self.sleep_ms(1_100).await;
    }

    async fn pause_all(&self, paused: bool) {
        for process in self.serving() {
            for (source, sink) in self.setup.sinks() {
                self.pause(&process, source, sink, paused).await;
            }
        }
    }

    /// Returns one small request of each segment, with its events.
    async fn send_backlog(&self, process: &Rc<Process>) -> Vec<(HookId, Vec<usize>)> {
        let mut small_hooks = Vec::new();
        for padding in [LARGE_BYTES, 0, LARGE_BYTES].repeat(BACKLOG_SEGMENTS) {
            let number = self.request_with(1, padding);
            self.send(number, process).await;
            let request = &self.ledger.borrow().requests[number];
            if let Some(ack) = request.acks().next().filter(|_| padding == 0) {
                small_hooks.push((ack.request_id(), request.events.clone().collect()));
            }
        }
        small_hooks
    }
}
