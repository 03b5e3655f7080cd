//! Copies one shard into a backup: requests a checkpoint from its core, keeps the segments pinned
//! during the copy, and limits the rate. Blocking; runs on a backup thread.

use std::cell::Cell;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use ankusa_recovery::backup::folder::ReadFile;
use ankusa_recovery::backup::{Meter, Run, SendError, ShardDir, ShardFiles};
use ankusa_wal::data_dir::shard_dir;
use ankusa_wal::relocate::Pace;
use ankusa_wal::{Lsn, Seq, ShardId, mutations};

use super::pins::{self, Answer};
use super::worker::{Parts, RunError};
use crate::cores::backups::Shared;
use crate::cores::message::Message;
use crate::platform::system::System;

/// How long a shard may take for its checkpoint.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a slow store may keep the WAL from reusing a shard's segments. Pauses for the rate limit
/// do not count. The next run reuses the objects that were completed.
pub(super) const PIN_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// How far a copy may run ahead of its rate. Commits wait behind the reads of a burst.
const BURST_US: u64 = 2_000;

/// Limits the copy rate until the node shuts down, and enforces [`PIN_TIMEOUT`].
pub(super) struct Throttle<'a> {
    pace: Pace,
    began: Instant,
    pin_deadline: Instant,
    shared: &'a Shared,
    system: &'a System,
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

/// Adds a shard to the backup and returns where it ends. `last` is its end in the previous backup.
pub(super) fn copy_shard(
    parts: &Parts,
    run: &mut Run<'_>,
    id: ShardId,
    last: Option<ShardEnd>,
    throttle: &mut Throttle<'_>,
) -> Result<ShardEnd, RunError> {
    let mut answer = ask(parts, id, last.map(|end| end.lsn))?;
    if let (Answer::Same, Some(end)) = (&answer, last) {
        if run.same_as_last(id, end.lsn.0) {
            return Ok(end);
        }
        answer = ask(parts, id, None)?;
    }
    let (source, pin) = match answer {
        Answer::Source(source, pin) => (source, pin),
        Answer::Failed(why) => return Err(RunError::Checkpoint(id.0, why)),
        Answer::Same => return Err(RunError::Checkpoint(id.0, "the core returned none".into())),
    };
    mutations::point("backup.pinned");
    throttle.pin_deadline = parts.system.now() + PIN_TIMEOUT;
    let dir = ShardDir::new(&shard_dir(&parts.config.node.data_dir, id));
    let files = PinnedFiles {
        checkpoint: Cell::new(dir.open(&source.checkpoint.file).ok()),
        checkpoint_name: &source.checkpoint.file,
        dir,
    };
    let sent = run.shard(&files, &source, throttle);
    call(parts, id, move |core| core.pins.release(pin));
    match sent {
        Ok(()) => Ok(ShardEnd {
            lsn: source.durable_lsn,
            next_seq: source.marks.next_seq,
        }),
        Err(SendError::Stopped) if throttle.is_overdue() => Err(RunError::TooSlow(id.0)),
        Err(error) => Err(error.into()),
    }
}

fn ask(parts: &Parts, shard: ShardId, last: Option<Lsn>) -> Result<Answer, RunError> {
    let (reply, answer) = sync_channel(1);
    call(parts, shard, move |core| {
        pins::ask(core, shard, last, reply)
    });
    let answer = parts.system.recv_timeout(&answer, CHECKPOINT_TIMEOUT);
    answer.map_err(|_| RunError::Checkpoint(shard.0, "the core did not answer".into()))
}

/// Runs a closure on the core that owns a shard.
fn call(
    parts: &Parts,
    shard: ShardId,
    call: impl FnOnce(&std::rc::Rc<crate::cores::Core>) + Send + 'static,
) {
    let core = usize::from(shard.0) % parts.mesh.cores().max(1);
    (parts.mesh).send_blocking(&parts.system, core, Message::Call(Box::new(call)));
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

impl Throttle<'_> {
    pub(super) fn new<'a>(
        system: &'a System,
        bytes_per_s: u64,
        shared: &'a Shared,
    ) -> Throttle<'a> {
        Throttle {
            pace: Pace::new(bytes_per_s).with_burst(BURST_US),
            system,
            began: system.now(),
            pin_deadline: system.now() + PIN_TIMEOUT,
            shared,
        }
    }

    fn is_overdue(&self) -> bool {
        self.system.now() >= self.pin_deadline
    }
}

impl Meter for Throttle<'_> {
    fn spend(&mut self, bytes: u64) -> bool {
        let now_us = (self.system.now() - self.began).as_micros() as u64;
        let mut left = Duration::from_micros(self.pace.spend(now_us, bytes));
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
        let shared = Shared::default();
        shared.is_hurried.store(true, Ordering::SeqCst);
        let system = System::REAL;
        let mut throttle = Throttle::new(&system, 1 << 20, &shared);
        throttle.pin_deadline = Instant::now();
        assert!(!throttle.spend(0));
        assert!(throttle.spend(1 << 32));
    }
}
