//! The *signers*: threads that encode and sign the objects of the intake log while the writer uploads earlier ones.
//! If the store is a directory, they also write the files, so that the writer only links them.
//!
//! A signature covers the object's *position*, the number of its first record, so it is made for the position that
//! the writer expects. After a failed write, or if another process has taken that position, the writer signs the
//! object again.

use std::io;
use std::sync::mpsc::{Sender, channel};

use ankusa_intake::queue::Queued;
use ankusa_intake::{AskError, Asked, question};
use ankusa_runtime::objects::Staged;
use ankusa_runtime::spawn_workers;
use ankusa_runtime::system::System;
use ankusa_wal::planted;

use super::Job;
use super::format::Body;
use super::prefix::{Prefix, failed, path};

/// One signer serves this many cores. Without SHA instructions, signing a large hook takes about a fifth of the time
/// that its core spends on it.
const CORES_PER_THREAD: usize = 4;

/// An object that has not been created yet.
pub(super) struct Draft {
    pub(super) body: Body,
    /// The position for which `body` is signed, until a write has used that signature.
    signed_for: Option<u64>,
    /// If the store is a directory, the temporary file that already holds the signed object.
    staged: Option<Staged>,
}

/// The records of one object, in order.
pub(super) struct Batch {
    pub(super) records: Vec<Queued>,
    pub(super) draft: Draft,
}

/// A handle to the threads. They end when it is dropped.
pub(super) struct Signers {
    jobs: Sender<Job>,
    threads: usize,
}

impl Draft {
    pub(super) fn unsigned(body: Body) -> Draft {
        Draft {
            body,
            signed_for: None,
            staged: None,
        }
    }

    fn sign(&mut self, prefix: &Prefix, position: u64) {
        let random = match planted!(BucketObjectsNotUnique) {
            true => [0; 16],
            false => prefix.random(),
        };
        (prefix.keys).sign(&prefix.node, position, random, &mut self.body);
    }

    fn prepare(&mut self, prefix: &Prefix, position: u64) {
        self.sign(prefix, position);
        self.signed_for = Some(position);
        self.staged = prefix.objects().stage(&path(position), self.body.object());
    }

    /// Creates the object durably. Returns false if the name is taken. Each call writes different random bytes, so an
    /// object from an earlier call is never mistaken for the result of this one.
    pub(super) fn create(&mut self, prefix: &Prefix, position: u64) -> Result<bool, AskError> {
        if self.signed_for.take() != Some(position) {
            self.discard_file(prefix);
            self.sign(prefix, position);
        }
        let path = path(position);
        let bytes = self.body.object();
        match self.staged.take() {
            Some(staged) => prefix
                .objects()
                .create_staged(staged, &path, bytes)
                .map_err(failed),
            None => prefix.create(&path, bytes),
        }
    }

    pub(super) fn discard_file(&mut self, prefix: &Prefix) {
        if let Some(staged) = self.staged.take() {
            prefix.objects().discard(staged);
        }
    }
}

impl Signers {
    pub(super) fn start(system: &System, cores: usize) -> io::Result<Signers> {
        let threads = cores.div_ceil(CORES_PER_THREAD).max(1);
        let (jobs, queue) = channel();
        if system.simulator().is_none() {
            let workers = (0..threads).map(|_| |job: Job| job());
            spawn_workers(system, "intake-sign", queue, workers)?;
        }
        Ok(Signers { jobs, threads })
    }

    /// The limit on batches in progress: one for each thread, and one for the writer.
    pub(super) fn batches_max(&self) -> usize {
        self.threads + 1
    }

    /// Has a signer encode `records`, which take about `bytes`, as one object. It also signs the object if
    /// `position` is known. Does not block.
    pub(super) fn sign(
        &self,
        prefix: Prefix,
        records: Vec<Queued>,
        bytes: usize,
        position: Option<u64>,
    ) -> Asked<Batch> {
        assert!(!records.is_empty());
        let (answering, batch) = question();
        let system = prefix.system.clone();
        let job: Job = Box::new(move || {
            let mut body = Body::with_capacity(bytes);
            for record in &records {
                body.add(record.value(), record.headers());
            }
            let mut draft = Draft::unsigned(body);
            if let Some(position) = position {
                draft.prepare(&prefix, position);
            }
            answering.answer(Ok(Batch { records, draft }));
        });
        match system.simulator() {
            Some(simulator) => simulator.spawn(job),
            None => self.jobs.send(job).unwrap_or_else(|unsent| (unsent.0)()),
        }
        batch
    }
}
