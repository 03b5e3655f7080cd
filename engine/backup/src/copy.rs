//! Copies the shards into a backup, within the rate limit.
//!
//! For each shard, the worker asks its core for a checkpoint and a *pin*, which keeps the WAL from reusing the
//! shard's segments. A thread of its own then copies the files. Each pin must be released, also after a failed copy,
//! or the shard's disk use would only grow. A shard that has not changed since the previous backup is not copied
//! again.
//!
//! Small shards are copied in parallel. So are the files of a large one to a bucket, if the rate limit has been
//! raised. If a sink is ordered, all checkpoints are taken first, so that a restore keeps the order across shards.
//!
//! A *run* is one attempt at a backup. Blocking; runs on the backup threads.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use ankusa_cores::Message;
use ankusa_recovery::backup::folder::ReadFile;
use ankusa_recovery::backup::{
    CopiedShard, Folder, Run, SendError, ShardCopy, ShardDir, ShardFile, ShardFiles,
};
use ankusa_routing::order::Token;
use ankusa_runtime::mesh::Mesh;
use ankusa_runtime::system::{Size, System};
use ankusa_wal::data_dir::shard_dir;
use ankusa_wal::{BackupSource, Lsn, Seq, ShardId, mutations, planted};

use super::pins::{self, Answer};
use super::throttle::Throttle;
use super::worker::{Parts, RunError};

/// How long a shard may take for its checkpoint.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(120);

/// Shards with at most this many bytes to copy are copied in parallel. A larger copy runs alone, because its files can
/// take all the memory for transfers.
const PARALLEL_BYTES_MAX: u64 = 4 << 20;
/// Up to this size, the files of a shard are sent one after another.
const SERIAL_BYTES_MAX: Size<u64> = Size {
    real: PARALLEL_BYTES_MAX,
    small: 0,
};

/// A shard's files with the checkpoint already open. A pin does not cover the checkpoint file, so
/// later checkpoints can delete it while a slow store is answering.
struct PinnedFiles<'a> {
    dir: ShardDir,
    checkpoint_name: &'a str,
    checkpoint: Cell<Option<Box<dyn ReadFile>>>,
}

/// Where a shard ends in a backup: its WAL position, and the number of the first hook that is not included.
#[derive(Clone, Copy)]
pub(super) struct ShardEnd {
    lsn: Lsn,
    pub(super) next_seq: Seq,
}

/// The result of the thread that copies a shard.
struct Outcome {
    copied: Result<CopiedShard, SendError>,
    /// Whether the copy has exceeded the time for which it may hold its pin.
    is_overdue: bool,
}

/// A copy whose thread has its checkpoint open, and waits. Dropping it releases the pin.
struct Prepared {
    id: ShardId,
    end: ShardEnd,
    /// How many copies may run at once while this one runs, including itself.
    running_max: usize,
    go: SyncSender<()>,
    outcome: Receiver<Outcome>,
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
            throttle: Throttle::new(&parts.system, &parts.shared),
            running: VecDeque::new(),
        }
    }

    /// Adds every shard to the run. `ends` has each shard's end in the previous backup, and is updated to its end
    /// in this one. After an error, `ends` is invalid.
    pub(super) fn add_all(mut self, ends: &mut [Option<ShardEnd>]) -> Result<(), RunError> {
        let pause = (ends.len() > 1)
            .then(|| pause_order(self.parts))
            .transpose()?;
        let started = match pause.flatten() {
            Some(pause) => self.start_together(ends, pause),
            None => (0..).map(ShardId).zip(ends).try_for_each(|(id, end)| {
                let answer = ask(self.parts, id, end.map(|end| end.lsn))?;
                let prepared = self.prepare_unless_same(id, answer, end)?;
                prepared.map_or(Ok(()), |own| self.start(own))
            }),
        };
        self.finish(started)
    }

    /// Takes the checkpoints of all shards while `pause` stops the deliveries to ordered sinks. Such a sink gets the
    /// hooks of one *group* in order, and they can be in different shards. Because of the pause, a hook is finished in
    /// the backup only if the earlier hooks of its group are too, so a restore repeats deliveries in the right order.
    fn start_together(
        &mut self,
        ends: &mut [Option<ShardEnd>],
        pause: Token,
    ) -> Result<(), RunError> {
        let ids = || (0..).map(ShardId);
        let requests = ids()
            .zip(&*ends)
            .map(|(id, end)| request(self.parts, id, end.map(|end| end.lsn)));
        let requests = Vec::from_iter(requests);
        // Every answer is received, even after an error, because it may have a pin that must be released.
        let prepared = Vec::from_iter(ids().zip(requests).zip(ends).map(|((id, request), end)| {
            self.prepare_unless_same(id, receive(self.parts, id, &request)?, end)
        }));
        drop(pause);
        prepared
            .into_iter()
            .try_for_each(|own| own?.map_or(Ok(()), |own| self.start(own)))
    }

    /// Prepares the copy of a shard, and updates `end` to where that copy ends. Returns `None` if the shard is
    /// unchanged and the run reuses its copy from the previous backup.
    fn prepare_unless_same(
        &mut self,
        id: ShardId,
        mut answer: Answer,
        end: &mut Option<ShardEnd>,
    ) -> Result<Option<Prepared>, RunError> {
        if let (Answer::Same, Some(end)) = (&answer, *end) {
            if self.run.same_as_last(id, end.lsn.0) {
                return Ok(None);
            }
            answer = ask(self.parts, id, None)?;
        }
        let prepared = self.prepare(id, answer)?;
        *end = Some(prepared.end);
        Ok(Some(prepared))
    }

    /// Adds the shards that have grown beyond `ends`.
    pub(super) fn add_changed(mut self, ends: &[Option<ShardEnd>]) -> Result<(), RunError> {
        let started = (0..).map(ShardId).zip(ends).try_for_each(|(id, end)| {
            match ask(self.parts, id, end.map(|end| end.lsn))? {
                Answer::Same => Ok(()),
                answer => self.prepare(id, answer).and_then(|own| self.start(own)),
            }
        });
        self.finish(started)
    }

    /// Waits for all running copies. Returns the error in `started`, or else the first error of a copy.
    ///
    /// IMPORTANT: no copy may outlast its run, even a failed one, because the next run deletes leftover files.
    fn finish(mut self, started: Result<(), RunError>) -> Result<(), RunError> {
        let ended = self.wait_until_running(usize::from(planted!(BackupOutrunsACopy)));
        started.and(ended)
    }

    /// Starts the copy of a shard, and returns when the next one may start.
    fn start(&mut self, prepared: Prepared) -> Result<(), RunError> {
        // If the thread is gone, waiting for its outcome reports that.
        let _ = prepared.go.try_send(());
        self.running.push_back((prepared.id, prepared.outcome));
        self.wait_until_running(prepared.running_max.saturating_sub(1))
    }

    fn prepare(&mut self, id: ShardId, answer: Answer) -> Result<Prepared, RunError> {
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
            let pins = parts.pins.clone();
            move || {
                let pins = pins.clone();
                call(&system, &mesh, id, move |core| pins.get(core).release(pin))
            }
        };
        let end = ShardEnd {
            lsn: source.durable_lsn,
            next_seq: source.marks.next_seq,
        };
        let copy = self.run.plan_shard(&source).inspect_err(|_| release())?;
        let running_max = match copy.expected_bytes(&source) {
            ..=PARALLEL_BYTES_MAX => parts.mesh.cores(),
            _ => 1,
        };
        let (go, may_go) = sync_channel(1);
        let outcome = self
            .spawn(copy, *source, may_go, release.clone())
            .inspect_err(|_| release())?;
        Ok(Prepared {
            id,
            end,
            running_max,
            go,
            outcome,
        })
    }

    fn spawn(
        &self,
        copy: ShardCopy,
        source: BackupSource,
        may_go: Receiver<()>,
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
        let prefix = config.store_prefix();
        // If the intake log is in the bucket too, files are sent one at a time. The log uses a single connection, and
        // parallel uploads would take bandwidth from it and delay acknowledgements.
        let is_parallel = objects.folder(&prefix).as_bucket().is_some()
            && !config.has_bucket_log()
            && copy.expected_bytes(&source) > system.size(SERIAL_BYTES_MAX);
        let threads = if is_parallel {
            config.parallel_files()
        } else {
            1
        };
        let mut throttle = self.throttle.clone();
        let (done, outcome) = sync_channel(1);
        let spawned = system.spawn("backup", move || {
            let files = PinnedFiles {
                checkpoint: Cell::new(dir.open(&source.checkpoint.file).ok()),
                checkpoint_name: &source.checkpoint.file,
                dir,
            };
            if throttle
                .system
                .recv_timeout(&may_go, Duration::MAX)
                .is_err()
            {
                return release_pin();
            }
            throttle.begin_shard();
            let copied = send(
                copy,
                || objects.folder(&prefix),
                &files,
                &source,
                &throttle,
                threads,
            );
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
                Ok(outcome) => self.run.add_shard(outcome.copied).map_err(RunError::from),
                Err(error) => Err(RunError::Thread(id.0, io::Error::other(error))),
            };
            result = result.and(added);
        }
        result
    }
}

/// Copies the checkpoint, and then the other files on up to `threads_max` threads.
fn send(
    mut copy: ShardCopy,
    folder: impl Fn() -> Box<dyn Folder> + Sync,
    files: &PinnedFiles<'_>,
    source: &BackupSource,
    throttle: &Throttle,
    threads_max: usize,
) -> Result<CopiedShard, SendError> {
    let checkpoint = copy.begin(&*folder(), files, source, &mut throttle.clone())?;
    let dir = &files.dir;
    let send_file = |file: &ShardFile<'_>| {
        copy.send_file(*file, &*folder(), dir, source, &mut throttle.clone())
    };
    let mut copied = vec![checkpoint];
    let others = ShardFile::of(source);
    for (at, file) in others.iter().enumerate() {
        // A reload can raise the limit during the copy.
        let threads = throttle.allow_files(threads_max);
        if threads > 1 {
            copied.extend(throttle.system.try_map(&others[at..], threads, send_file)?);
            break;
        }
        copied.push(send_file(file)?);
    }
    Ok(copy.finish(source, copied.into_iter().flatten().collect()))
}

fn ask(parts: &Parts, shard: ShardId, last: Option<Lsn>) -> Result<Answer, RunError> {
    receive(parts, shard, &request(parts, shard, last))
}

fn request(parts: &Parts, shard: ShardId, last: Option<Lsn>) -> Receiver<Answer> {
    let (reply, answer) = sync_channel(1);
    let (pins, before) = (parts.pins.clone(), parts.before_checkpoint);
    call(&parts.system, &parts.mesh, shard, move |core| {
        pins::ask(core, shard, last, pins, before, reply)
    });
    answer
}

fn receive<T>(parts: &Parts, shard: ShardId, answer: &Receiver<T>) -> Result<T, RunError> {
    let answer = parts.system.recv_timeout(answer, CHECKPOINT_TIMEOUT);
    answer.map_err(|_| RunError::Checkpoint(shard.0, "the core did not answer".into()))
}

/// Pauses deliveries in ordered groups until the returned token is dropped. Returns `None` if no sink is ordered.
fn pause_order(parts: &Parts) -> Result<Option<Token>, RunError> {
    let (reply, answer) = sync_channel(1);
    call(&parts.system, &parts.mesh, ShardId(0), move |core| {
        let order = core.order().filter(|_| !planted!(OrderIgnoresBackups));
        let _ = reply.try_send(order.filter(|own| own.is_in_use()).map(|own| own.pause()));
    });
    receive(parts, ShardId(0), &answer)
}

/// Runs a closure on the core that owns a shard.
fn call(
    system: &System,
    mesh: &Mesh<Message>,
    shard: ShardId,
    call: impl FnOnce(&std::rc::Rc<ankusa_cores::Core>) + Send + 'static,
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
