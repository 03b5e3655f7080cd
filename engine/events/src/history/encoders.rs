//! The threads that encode and compress batches. The writer takes their results in the order of the batches.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender, SyncSender};

use ankusa_runtime::spawn_workers;

use super::Shared;
use super::block::{Block, BlockBuilder};
use super::encode::Named;
use crate::archive::readers::Pacer;

/// One thread is started for this many cores. With the smallest hooks, encoding takes about a twentieth of a core's
/// time.
const CORES_PER_THREAD: usize = 8;

/// A batch on its way to the writer.
pub(super) struct Pending {
    pub(super) blocks: Receiver<io::Result<Vec<Block>>>,
    pub(super) events: u64,
    pub(super) has_erasure: bool,
    /// The bytes that the batch has added to `Shared::queued_bytes`.
    pub(super) queued_bytes: usize,
}

struct Job {
    named: Named,
    done: SyncSender<io::Result<Vec<Block>>>,
}

/// A handle to the threads. They end when it is dropped.
pub(super) struct Encoders(Sender<Job>);

impl Encoders {
    pub(super) fn start(shared: &Arc<Shared>, cores: usize) -> io::Result<Encoders> {
        let (jobs, queue) = mpsc::channel();
        let mut workers = Vec::new();
        for _ in 0..cores.div_ceil(CORES_PER_THREAD) {
            let shared = Arc::clone(shared);
            let mut builder = BlockBuilder::new()?;
            workers.push(move |job: Job| job.run(&mut builder, &shared));
        }
        spawn_workers(&shared.system, "history-encode", queue, workers)?;
        Ok(Encoders(jobs))
    }

    /// Queues a batch for encoding without blocking. The caller limits the size of the queue.
    pub(super) fn encode(&self, named: Named) -> Pending {
        let (done, blocks) = mpsc::sync_channel(1);
        let pending = Pending {
            blocks,
            events: named.batch.items.len() as u64,
            has_erasure: named.has_erasure,
            queued_bytes: named.batch.memory_bytes(),
        };
        // If no thread is left, the writer finds `blocks` disconnected and reports that.
        let _ = self.0.send(Job { named, done });
        pending
    }
}

impl Job {
    fn run(self, builder: &mut BlockBuilder, shared: &Shared) {
        let Job { named, done } = self;
        let mut blocks = Vec::new();
        let mut pacer = Pacer::new();
        let result = named.encode(builder, |block| {
            blocks.push(block);
            pacer.pause();
        });
        if let Some(traces) = &shared.traces {
            traces.add(&named.batch, |event| named.name(event));
        }
        shared.spares.put(named.batch);
        let _ = done.send(result.map(|()| blocks));
    }
}
