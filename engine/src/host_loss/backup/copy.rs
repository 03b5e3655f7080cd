//! Copies the shards into a backup: requests a checkpoint from each core in turn, keeps the segments
//! pinned during the copy, and limits the rate. Small copies run in parallel. Blocking; runs on backup threads.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ankusa_recovery::backup::folder::ReadFile;
use ankusa_recovery::backup::{Meter, Run, SendError, ShardDir, ShardFiles};
use ankusa_recovery::internal::{CopiedShard, ShardCopy, add_shard, plan_shard};
use ankusa_wal::data_dir::shard_dir;
use ankusa_wal::relocate::Pace;
use ankusa_wal::{BackupSource, Lsn, Seq, ShardId, mutations};

use super::pins::{self, Answer};
use super::stores::prefix_of;
use super::worker::{Parts, RunError};
use crate::cores::backups::Shared;
use crate::cores::message::Message;
use crate::platform::mesh::Mesh;
use crate::platform::system::{System, lock};

/// How long a shard may take for its checkpoint.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a slow store may keep the WAL from reusing a shard's segments. Pauses for the rate limit
/// do not count. The next run reuses the objects that were completed.
pub(super) const PIN_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// How far a copy may run ahead of its rate. Commits wait behind the reads of a burst.
const BURST_US: u64 = 2_000;

/// No other copy starts during a larger one. Its time depends on the bandwidth, so the others would
/// only hold more buffers and pins.
const PARALLEL_BYTES_MAX: u64 = 4 << 20;

/// Limits the copy rate until the node shuts down, and enforces [`PIN_TIMEOUT`]. Clones share the rate.
#[derive(Clone)]
struct Throttle {
    pace: Arc<Mutex<Pace>>,
    began: Instant,
    pin_deadline: Instant,
    shared: Arc<Shared>,
    system: System,
}

/// A shard's files with the checkpoint already open. A pin does not cover the checkpoint file, so
/// later checkpoints can delete it while a slow store is answering.
struct PinnedFiles<'a> {
    dir: ShardDir,
    checkpoint_name: &'a str,
    checkpoint: Cell<Option<Box<dyn ReadFile>>>,
}

/// Where a shard ends in a backup.
#[derive(Clone, Copy)]
pub(super) struct ShardEnd {
    lsn: Lsn,
    pub(super) next_seq: Seq,
}

/// The result of the thread that copies a shard.
struct Outcome {
    copied: Result<CopiedShard, SendError>,
    is_overdue: bool,
}

/// The copies of one run.
pub(super) struct Copies<'a, 'prefix> {
    parts: &'a Parts,
    run: &'a mut Run<'prefix>,
    throttle: Throttle,
    running: VecDeque<(ShardId, Receiver<Outcome>)>,
}

impl<'a, 'prefix> Copies<'a, 'prefix> {
    pub(super) fn new(parts: &'a Parts, run: &'a mut Run<'prefix>) -> Self {
        Copies {
            parts,
            run,
            throttle: Throttle::new(
                &parts.system,
                parts.config.fixed().backup_bytes_per_s,
                &parts.shared,
            ),
            running: VecDeque::new(),
        }
    }

    /// Adds every shard, and replaces its end in the previous backup. After an error, `ends` is invalid.
    pub(super) fn add_all(mut self, ends: &mut [Option<ShardEnd>]) -> Result<(), RunError> {
        let started = (0..).map(ShardId).zip(ends).try_for_each(|(id, end)| {
            let mut answer = ask(self.parts, id, end.map(|end| end.lsn))?;
            if let (Answer::Same, Some(end)) = (&answer, *end) {
                if self.run.same_as_last(id, end.lsn.0) {
                    return Ok(());
                }
                answer = ask(self.parts, id, None)?;
            }
            *end = Some(self.start(id, answer)?);
            Ok(())
        });
        self.finish(started)
    }

    /// Adds the shards that have grown beyond `ends`.
    pub(super) fn add_changed(mut self, ends: &[Option<ShardEnd>]) -> Result<(), RunError> {
        let started = (0..).map(ShardId).zip(ends).try_for_each(|(id, end)| {
            match ask(self.parts, id, end.map(|end| end.lsn))? {
                Answer::Same => Ok(()),
                answer => self.start(id, answer).map(drop),
            }
        });
        self.finish(started)
    }

    /// IMPORTANT: no copy may outlast its run, even a failed one. The next run deletes leftovers.
    fn finish(mut self, started: Result<(), RunError>) -> Result<(), RunError> {
        let ended = self.wait_until_running(usize::from(mutations::is("backup_outruns_a_copy")));
        started.and(ended)
    }

    /// Starts the copy of a shard, and returns when the next one may start.
    fn start(&mut self, id: ShardId, answer: Answer) -> Result<ShardEnd, RunError> {
        let parts = self.parts;
        let (source, pin) = match answer {
            Answer::Source(source, pin) => (source, pin),
            Answer::Failed(why) => return Err(RunError::Checkpoint(id.0, why)),
            Answer::Same => {
                return Err(RunError::Checkpoint(id.0, "the core returned none".into()));
            }
        };
        mutations::point("backup.pinned");
        let release = {
            let system = parts.system.clone();
            let mesh = parts.mesh.clone();
            move || call(&system, &mesh, id, move |core| core.pins.release(pin))
        };
        let end = ShardEnd {
            lsn: source.durable_lsn,
            next_seq: source.marks.next_seq,
        };
        let copy = plan_shard(self.run, &source).inspect_err(|_| release())?;
        let running_max = match copy.expected_bytes(&source) {
            ..=PARALLEL_BYTES_MAX => parts.mesh.cores(),
            _ => 1,
        };
        let outcome = self
            .spawn(copy, *source, release.clone())
            .inspect_err(|_| release())?;
        self.running.push_back((id, outcome));
        self.wait_until_running(running_max.saturating_sub(1))?;
        Ok(end)
    }

    fn spawn(
        &self,
        copy: ShardCopy,
        source: BackupSource,
        release_pin: impl FnOnce() + Send + 'static,
    ) -> Result<Receiver<Outcome>, RunError> {
        let Parts {
            system,
            config,
            store,
            ..
        } = self.parts;
        let id = source.shard;
        let dir = ShardDir::new(&shard_dir(&config.node.data_dir, id));
        let objects = Arc::clone(&store.objects);
        let prefix = prefix_of(config);
        let mut throttle = self.throttle.clone();
        throttle.pin_deadline = system.now() + PIN_TIMEOUT;
        let (done, outcome) = sync_channel(1);
        let spawned = system.spawn("backup", move || {
            let files = PinnedFiles {
                checkpoint: Cell::new(dir.open(&source.checkpoint.file).ok()),
                checkpoint_name: &source.checkpoint.file,
                dir,
            };
            let copied = copy.send(&*objects.folder(&prefix), &files, &source, &mut throttle);
            release_pin();
            let _ = done.send(Outcome {
                copied,
                is_overdue: throttle.is_overdue(),
            });
        });
        spawned.map_err(|error| RunError::Thread(id.0, error))?;
        Ok(outcome)
    }

    /// Waits for the oldest copies until at most `count` are left. Returns the first error.
    fn wait_until_running(&mut self, count: usize) -> Result<(), RunError> {
        let mut result = Ok(());
        for (id, outcome) in self
            .running
            .drain(..self.running.len().saturating_sub(count))
        {
            let added = match self.parts.system.recv_timeout(&outcome, Duration::MAX) {
                Ok(Outcome {
                    copied: Err(SendError::Stopped),
                    is_overdue: true,
                }) => Err(RunError::TooSlow(id.0)),
                Ok(outcome) => add_shard(self.run, outcome.copied).map_err(RunError::from),
                Err(error) => Err(RunError::Thread(id.0, io::Error::other(error))),
            };
            result = result.and(added);
        }
        result
    }
}

fn ask(parts: &Parts, shard: ShardId, last: Option<Lsn>) -> Result<Answer, RunError> {
    let (reply, answer) = sync_channel(1);
    call(&parts.system, &parts.mesh, shard, move |core| {
        pins::ask(core, shard, last, reply)
    });
    let answer = parts.system.recv_timeout(&answer, CHECKPOINT_TIMEOUT);
    answer.map_err(|_| RunError::Checkpoint(shard.0, "the core did not answer".into()))
}

/// Runs a closure on the core that owns a shard.
fn call(
    system: &System,
    mesh: &Mesh<Message>,
    shard: ShardId,
    call: impl FnOnce(&std::rc::Rc<crate::cores::Core>) + Send + 'static,
) {
    let core = usize::from(shard.0) % mesh.cores().max(1);
    mesh.send_blocking(system, core, Message::Call(Box::new(call)));
}

impl ShardFiles for PinnedFiles<'_> {
    fn open(&self, file: &str) -> io::Result<Box<dyn ReadFile>> {
        if file == self.checkpoint_name
            && let Some(open) = self.checkpoint.take()
        {
            return Ok(open);
        }
        self.dir.open(file)
    }
}

impl Throttle {
    fn new(system: &System, bytes_per_s: u64, shared: &Arc<Shared>) -> Throttle {
        Throttle {
            pace: Arc::new(Mutex::new(Pace::new(bytes_per_s).with_burst(BURST_US))),
            system: system.clone(),
            began: system.now(),
            pin_deadline: system.now() + PIN_TIMEOUT,
            shared: Arc::clone(shared),
        }
    }

    fn is_overdue(&self) -> bool {
        self.system.now() >= self.pin_deadline
    }
}

impl Meter for Throttle {
    fn spend(&mut self, bytes: u64) -> bool {
        self.shared.copied_bytes.fetch_add(bytes, Ordering::Relaxed);
        let now_us = (self.system.now() - self.began).as_micros() as u64;
        let mut left = Duration::from_micros(lock(&self.pace).spend(now_us, bytes));
        self.pin_deadline += left;
        while !left.is_zero() && !self.shared.is_hurried.load(Ordering::SeqCst) {
            let pause = left.min(Duration::from_millis(50));
            self.system.sleep(pause);
            left -= pause;
        }
        !self.is_overdue() && !self.shared.is_given_up.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_stops_at_the_pin_deadline_and_rate_limit_pauses_extend_it() {
        let shared = Arc::new(Shared::default());
        shared.is_hurried.store(true, Ordering::SeqCst);
        let system = System::REAL;
        let mut throttle = Throttle::new(&system, 1 << 20, &shared);
        throttle.pin_deadline = Instant::now();
        assert!(!throttle.spend(0));
        assert!(throttle.spend(1 << 32));
    }
}
