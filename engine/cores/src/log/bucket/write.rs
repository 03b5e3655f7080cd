//! Appends the records of all cores to the intake log in a bucket, one object at a time.
//!
//! An object is named after the *position*, or number, of its first record, and is never replaced. A *collision*
//! means that another process has created that name first. The *head* is the position after the log's last record.
//!
//! A writer may create the name that follows its own last object. In every other case, such as after a collision or
//! a write with an unknown outcome, it first creates a *marker* at the head. That is an object without records. A
//! *trim*, which deletes old objects, leaves markers, so that a writer which has fallen behind collides with one.
//!
//! A *progress record* lists deliveries that have ended. To save a request, it waits briefly for an object with
//! hooks. A *probe* is a write that only confirms the head. The *signers* are threads that encode and sign objects
//! while the writer uploads earlier ones. A *batch* is the records of one object.
//!
//! Blocking; the writer's thread exists only while there is work.

use std::collections::VecDeque;
use std::time::Duration;

use ankusa_commit::dual::UNCOUNTED_FAILURE;
use ankusa_intake::queue::{Appender, Queued};
use ankusa_intake::record::probe_headers;
use ankusa_intake::{Answering, AskError, Asked, Class, Failure, Kind};
use ankusa_runtime::system::Size;
use ankusa_wal::planted;

use super::format::{Body, RECORDS_MAX};
use super::prefix::Prefix;
use super::signers::{Batch, Draft};
use super::{BucketLog, State};

/// The time between the starts of two writes, unless an object is full. It limits the cost of requests.
const INTERVAL: Duration = Duration::from_millis(100);
/// The shortest time between two writes that have only progress records, of whichever shards.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// How long a progress record waits here for a hook, after it has waited in its shard. Together that is a little over
/// a second, so that at one hook a second it needs no request of its own.
const PROGRESS_WAIT: Duration = Duration::from_millis(600);
/// An object of this size is full, and is signed while earlier ones are written.
const FULL_BYTES: Size<usize> = Size {
    real: 8 << 20,
    small: 1 << 10,
};
/// The usual size of a record without its value.
const OVERHEAD_BYTES: usize = 192;
/// How often one batch is tried while another process takes the names.
const ATTEMPTS: u32 = 4;
/// The size from which uploading a record twice delays other hooks.
const LARGE_BYTES: usize = 1 << 20;

/// An upload that takes this long leaves the hooks behind it little of their publish timeout.
const SLOW: Duration = Duration::from_millis(500);
/// For this long after a slow or full upload, `status` names the upload rate as the cause of refused hooks.
const SATURATED_FOR: Duration = Duration::from_secs(600);

const FAILURE: Failure = Failure {
    class: Class::Unavailable,
    reason: "an error of backup.store",
};

/// A batch that a signer is working on.
struct Signing {
    positions: u64,
    /// More records were waiting than it could take.
    is_full: bool,
    batch: Asked<Batch>,
}

impl Appender for BucketLog {
    fn append(&self, records: Vec<Queued>) {
        let is_progress = |record: &Queued| record.kind() == Kind::Progress;
        if !records.iter().all(is_progress) {
            return self.enqueue(|state| {
                state.queue.extend(records);
                state.queue.extend(state.progress.drain(..));
                state.progress_due_at = None;
            });
        }
        let mut state = self.state();
        state.progress.extend(records);
        if state.progress.is_empty() || state.progress_due_at.is_some() {
            return;
        }
        let allowed_at = state.progress_written_at.map(|at| at + PROGRESS_INTERVAL);
        state.progress_due_at = allowed_at.max(Some(self.client.system.now() + PROGRESS_WAIT));
        if !std::mem::replace(&mut state.has_progress_timer, true) {
            drop(state);
            self.spawn(BucketLog::write_progress_alone);
        }
    }
}

impl BucketLog {
    /// Writes the progress records that no object of hooks has taken along, when they are due. Blocking.
    fn write_progress_alone(&self) {
        let system = &self.client.system;
        let mut state = self.state();
        // A hook can take the records along during the sleep, and later ones are due later.
        while let Some(due_at) = state.progress_due_at.filter(|at| *at > system.now()) {
            drop(state);
            system.sleep(system.until(due_at));
            state = self.state();
        }
        (state.has_progress_timer, state.progress_due_at) = (false, None);
        let records = std::mem::take(&mut state.progress);
        if !records.is_empty() {
            state.progress_written_at = Some(system.now());
            drop(state);
            self.enqueue(|state| state.queue.extend(records));
        }
    }

    pub(super) fn enqueue(&self, add: impl FnOnce(&mut State)) {
        let mut state = self.state();
        add(&mut state);
        if !std::mem::replace(&mut state.is_writing, true) {
            state.runs += 1;
            drop(state);
            self.spawn(|log| {
                let mut ahead = VecDeque::new();
                while log.write_next(&mut ahead) {}
            });
        }
    }

    /// Gives the signers the next batch, and further ones if they are full.
    fn sign_ahead(&self, ahead: &mut VecDeque<Signing>) {
        let signers = &self.client.signers;
        while ahead.len() < signers.batches_max() {
            let mut state = self.state();
            let mut bytes = 0;
            let fitting = state.queue.iter().take(RECORDS_MAX).take_while(|record| {
                let fits = bytes < self.client.system.size(FULL_BYTES);
                bytes += usize::from(fits) * (record.value().len() + OVERHEAD_BYTES);
                fits
            });
            let count = fitting.count();
            let is_full = count < state.queue.len();
            // Prepare a further batch early only if it is full and its position is known. The position is unknown while
            // the log is starting or failing, and a signature needs it.
            let is_due = ahead.is_empty() || (is_full && state.next.is_some());
            if count == 0 || !is_due {
                return;
            }
            let records = Vec::from_iter(state.queue.drain(..count));
            let earlier: u64 = ahead.iter().map(|signing| signing.positions).sum();
            let position = state.next.map(|next| next + earlier);
            drop(state);
            ahead.push_back(Signing {
                positions: count as u64,
                is_full,
                batch: signers.sign(self.prefix(), records, bytes, position),
            });
        }
    }

    /// Writes one object. Returns false if there was nothing to write.
    fn write_next(&self, ahead: &mut VecDeque<Signing>) -> bool {
        let system = &self.client.system;
        self.sign_ahead(ahead);
        let mut state = self.state();
        if ahead.is_empty() && !state.queue.is_empty() {
            return true;
        }
        let probes = std::mem::take(&mut state.probes);
        if ahead.is_empty() && probes.is_empty() {
            state.is_writing = false;
            return false;
        }
        drop(state);
        let next_at = system.now() + INTERVAL;
        let is_full = ahead.front().is_some_and(|signing| signing.is_full);
        let Batch { records, mut draft } = match ahead.pop_front() {
            Some(signing) => system
                .wait_for(signing.batch)
                .expect("a signer answers every job"),
            None => self.probe(),
        };
        let prefix = self.prefix();
        let started = system.now();
        let first = self.write(&prefix, &mut draft);
        let took = system.now().duration_since(started);
        let bytes: usize = records.iter().map(|record| record.value().len()).sum();
        if first.is_err() {
            self.state().saturated = None;
        } else if is_full || (took >= SLOW && bytes >= LARGE_BYTES) {
            self.state().saturated = Some((
                system.now(),
                bytes as u64 * 1000 / (took.as_millis() as u64).max(1),
            ));
        }
        self.answer(&records, probes, &first);
        draft.discard_file(&prefix);
        let has_hooks = records.iter().any(|record| record.kind() == Kind::Hook);
        if first.is_err() || (has_hooks && !is_full) {
            system.sleep(system.until(next_at));
        }
        true
    }

    /// The bytes per second of the upload, if it has recently limited the node.
    pub fn saturated_rate(&self) -> Option<u64> {
        let (at, rate) = self.state().saturated?;
        (self.client.system.now() < at + SATURATED_FOR).then_some(rate)
    }

    fn probe(&self) -> Batch {
        let mut body = Body::with_capacity(0);
        body.add(b"", probe_headers(self.node.as_bytes()).into_iter());
        Batch {
            records: Vec::new(),
            draft: Draft::unsigned(body),
        }
    }

    fn answer(
        &self,
        records: &[Queued],
        probes: Vec<Answering<u64>>,
        first: &Result<Option<u64>, AskError>,
    ) {
        let mut state = self.state();
        let error = match first {
            Ok(Some(_)) => None,
            Ok(None) => Some("another node with this intake.node_id writes to the log".into()),
            Err(error) => Some(error.to_string()),
        };
        if let Some(error) = error.as_ref().filter(|_| state.write_error.is_none()) {
            tracing::warn!("{error}");
        }
        state.write_error = error;
        if first.is_ok() {
            state.note_read(None);
        }
        let head = state.bounds.unwrap_or_default().head;
        drop(state);
        if let Ok(Some(position)) = first {
            Queued::answer(records, Ok(*position));
            self.cancel_repeats(records);
        } else {
            // The breaker, which refuses hooks after repeated failures, must count one failure for the object. It
            // ignores progress records, so the first hook must get the failure that counts.
            let hook = records
                .iter()
                .position(|record| record.kind() == Kind::Hook);
            let (counted, others) = records.split_at(hook.map_or(0, |at| at + 1));
            Queued::answer(counted, Err(FAILURE));
            Queued::answer(others, Err(UNCOUNTED_FAILURE));
        }
        // A probe succeeds even if another process has taken every name, and then returns the head from the last
        // listing. Recovery waits for a probe, so a replacement could otherwise not start while the old host keeps
        // writing.
        probes
            .into_iter()
            .for_each(|probe| probe.answer(first.clone().map(|_| head)));
    }

    /// Removes the queued copies of the large records in `written`, so that they are not uploaded twice. Such a
    /// copy exists if the upload took longer than the publish timeout. The copy is answered with a failure, which
    /// is safe: either the confirmation of the first upload completes the commit, or the shard publishes the hook
    /// again.
    fn cancel_repeats(&self, written: &[Queued]) {
        for large in written
            .iter()
            .filter(|record| record.value().len() >= LARGE_BYTES)
        {
            let mut state = self.state();
            let (repeats, others): (Vec<_>, Vec<_>) = state
                .queue
                .drain(..)
                .partition(|queued| queued.headers().eq(large.headers()));
            state.queue = others.into();
            drop(state);
            Queued::answer(&repeats, Err(UNCOUNTED_FAILURE));
        }
    }

    /// Writes `draft` at the head, and tries again after a collision. Returns the position of its first record, or
    /// `None` if another writer took the name in every attempt.
    fn write(&self, prefix: &Prefix, draft: &mut Draft) -> Result<Option<u64>, AskError> {
        for attempt in 0..ATTEMPTS {
            if attempt > 1 {
                prefix
                    .system
                    .sleep(INTERVAL * u32::from(prefix.random()[0]) / 256);
            }
            let next = self.state().next.take();
            let is_head_listed = std::mem::take(&mut self.state().is_head_listed);
            let next = match next {
                None => self.join(prefix, is_head_listed)?,
                next => next,
            };
            if let Some(position) = next
                && self.put(prefix, position, draft)?
            {
                self.state().next = Some(position + u64::from(draft.body.positions()));
                return Ok(Some(position));
            }
        }
        Ok(None)
    }

    /// Creates a marker at the head. Returns the position after it, or `None` if the head has moved.
    /// `is_head_listed` is true if the known head is from a listing after the last write, so that no new listing is
    /// needed.
    fn join(&self, prefix: &Prefix, is_head_listed: bool) -> Result<Option<u64>, AskError> {
        self.check_once(prefix)?;
        let listed = self.state().bounds.filter(|_| is_head_listed);
        let found = listed.map_or_else(|| prefix.bounds(), Ok)?;
        let head = self.state().learn(found).head;
        if planted!(BucketWritesNoMarker) {
            return Ok(Some(head));
        }
        // IMPORTANT: a trim deletes the objects below the *floor*, the first position that is kept. The name may be
        // free only because a trim has run since the listing, so the marker counts only if it is not below the
        // floor.
        let is_joined = self.put(prefix, head, &mut Draft::unsigned(Body::with_capacity(0)))?
            && (prefix.floor()? <= head || planted!(BucketWriterIgnoresFloor));
        Ok(is_joined.then_some(head + 1))
    }

    /// Creates one object, and raises the known head past it. Returns false if its name is taken. The client of a
    /// bucket itself resends a request that makes no progress.
    fn put(&self, prefix: &Prefix, position: u64, draft: &mut Draft) -> Result<bool, AskError> {
        let is_created = match draft.create(prefix, position) {
            Err(_) if planted!(BucketTimeoutConfirms) => true,
            created => created? || planted!(BucketCollisionConfirms),
        };
        if is_created {
            let mut state = self.state();
            let head = &mut state.bounds.get_or_insert_default().head;
            *head = (*head).max(position + u64::from(draft.body.positions()));
        }
        Ok(is_created)
    }
}
