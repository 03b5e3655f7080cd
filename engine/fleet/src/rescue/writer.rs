//! Hands copies to the cores at a limited rate, and advances the stored cursor once a backup of this
//! node has them.
//!
//! A hook that the limit of its tenant or of the quarantine keeps out is *deferred* to the end, so that
//! it delays no other tenant. The cursor does not pass a deferred hook.
//!
//! The copies are stored by their time of receipt. Those of one group go to one core if a sink keeps their order, because
//! a shard delivers a group in the order in which it has stored it.
//!
//! The *cursor* in the rescue's record says which hooks another rescuer may skip, so it must never pass a copy that
//! could be lost with this host. The field `group` is not an ordering group: it holds the few copies that are written
//! together. Runs on the thread `fleet-rescue`, and blocks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ankusa_host_loss::{lost_periods, recent_losses};
use ankusa_runtime::states::PeerState;
use ankusa_runtime::system::Size;

use super::held::Held;
use super::record::{Missing, Place, Stage, Step};
use super::router::Router;
use super::scratch::Scratch;
use super::sorter::{CHUNK_BYTES, Sorter};
use super::store::{self, Copy, Limit, Written};
use super::{Lease, RescueError};

/// The limit on the copies that are written together. It is small, so that they delay new hooks only briefly.
const GROUP_HOOKS: usize = 8;
/// The size limit of the copies that are written together. They must fit into the smallest segment.
const GROUP_BYTES: Size<usize> = Size {
    real: 128 << 10,
    small: 32 << 10,
};
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often the progress is backed up and stored, in heartbeats.
const SAVE_HEARTBEATS: u32 = 3;

#[derive(Clone, Copy, PartialEq)]
struct Progress {
    next: Step,
    merged: Option<Place>,
    copied: u64,
}

pub(super) struct Writer<'a, 'f> {
    lease: &'a mut Lease<'f>,
    pub(super) scratch: Scratch,
    held: Held,
    sorter: Sorter,
    router: Router,
    group: Vec<Copy>,
    /// The deferred copies under each limit, with the byte ranges of their envelopes in `scratch`.
    deferred: BTreeMap<Limit, VecDeque<(Copy, Range<u64>)>>,
    /// A limit that let no deferred hook pass at the last retry. It is reported as the reason for a pause.
    blocked: Option<Limit>,
    /// How many hooks have been stored, for reports. Unlike `stored`, it includes those after a deferred one.
    copied: u64,
    /// The progress including the hooks in `group`, which are not written yet.
    queued: Progress,
    /// The progress up to which every copy is durable on this node.
    stored: Progress,
    /// The run number of the backup that was requested, and the progress that this backup will contain.
    backup: Option<(u64, Progress)>,
    backup_at: Instant,
    write_at: Instant,
    core: usize,
}

impl<'a, 'f> Writer<'a, 'f> {
    pub(super) fn new(lease: &'a mut Lease<'f>, scratch: Scratch, held: Held) -> Self {
        let now = lease.fleet.system.now();
        let progress = Progress {
            next: lease.record.cursor.next.unwrap_or_default(),
            merged: lease.record.cursor.merged,
            copied: lease.record.copied,
        };
        Writer {
            backup_at: now + lease.fleet.sharing().heartbeat * SAVE_HEARTBEATS,
            sorter: Sorter::new(lease.fleet.system.size(CHUNK_BYTES)),
            router: Router::of(lease.fleet.config()),
            lease,
            scratch,
            held,
            group: Vec::new(),
            deferred: BTreeMap::new(),
            blocked: None,
            copied: progress.copied,
            queued: progress,
            stored: progress,
            backup: None,
            write_at: now,
            core: 0,
        }
    }

    pub(super) fn add_fault(&mut self, missing: Missing, fault: String) {
        self.lease.record.add_fault(missing, fault);
    }

    pub(super) fn add_warning(&mut self, missing: Option<Missing>, warning: String) {
        self.lease.record.add_warning(missing, warning);
    }

    /// Records what a shard of the backup says about losses.
    pub(super) fn note_losses(&mut self, shard: u16, state: &ankusa_wal::State) {
        let record = &mut self.lease.record;
        record.quarantined_at_ms = record
            .quarantined_at_ms
            .max(lost_periods::newest_quarantined_ms(state));
        if shard == 0 {
            record.earlier_losses = recent_losses::stored(state);
        }
    }

    pub(super) fn has_faults(&self) -> bool {
        !self.lease.record.faults.is_empty()
    }

    /// Takes the next hook that the pass has read. If the disk has no room to sort more, those so far are copied, so the
    /// later ones can be out of order.
    pub(super) fn add(&mut self, step: Step, copy: Copy) -> Result<(), RescueError> {
        let done = self.queued.merged;
        if copy.is_empty() || self.sorter.add(&mut self.scratch, step, copy, done)? {
            return Ok(());
        }
        let mut copied = self.queued.copied;
        while let Some((_, copy)) = self.sorter.next(&mut self.scratch)? {
            self.queue(copy)?;
            copied += 1;
        }
        let next = Step {
            at: step.at + 1,
            ..step
        };
        (self.queued.next, self.queued.copied) = (next, copied);
        Ok(())
    }

    /// Copies the hooks, once the pass has read all of them.
    pub(super) fn copy_in_order(&mut self) -> Result<(), RescueError> {
        while let Some((place, copy)) = self.sorter.next(&mut self.scratch)? {
            self.queue(copy)?;
            (self.queued.merged, self.queued.copied) = (Some(place), self.queued.copied + 1);
        }
        Ok(())
    }

    fn queue(&mut self, mut copy: Copy) -> Result<(), RescueError> {
        let config = self.lease.fleet.config();
        if !Arc::ptr_eq(&self.router.config, &config) {
            self.router = Router::of(config);
        }
        copy.group = self.router.group(&copy);
        // IMPORTANT: a hook that this node already has is not stored again, but it still counts as copied. The cursor
        // then passes it only after a new backup, because this node's own copy may be in no backup yet.
        self.held.subtract_from(&mut copy);
        if self.is_full(&self.group, copy.envelope.len()) {
            self.flush()?;
        }
        match copy
            .limit()
            .filter(|limit| self.deferred.contains_key(limit))
        {
            Some(limit) => self.defer(limit, copy)?,
            None => self.group.push(copy),
        }
        Ok(())
    }

    fn is_full(&self, group: &[Copy], next_bytes: usize) -> bool {
        let per_second = self.lease.fleet.config().sharing.rescue_per_second;
        let bytes: usize = group.iter().map(|copy| copy.envelope.len()).sum();
        let is_large =
            !group.is_empty() && bytes + next_bytes > self.lease.fleet.system.size(GROUP_BYTES);
        is_large || group.len() >= GROUP_HOOKS.min(per_second.div_ceil(10) as usize)
    }

    fn defer(&mut self, limit: Limit, mut copy: Copy) -> Result<(), RescueError> {
        let place = self.scratch.defer(&std::mem::take(&mut copy.envelope))?;
        self.deferred
            .entry(limit)
            .or_default()
            .push_back((copy, place));
        Ok(())
    }

    fn flush(&mut self) -> Result<(), RescueError> {
        let mut copies = std::mem::take(&mut self.group);
        // The copies for one core are then written together.
        copies.sort_by_key(|copy| self.core_of(copy));
        let copies: Arc<[Copy]> = copies.into();
        for at in self.write(&copies)? {
            let limit = copies[at].limit().unwrap_or(Limit::Node);
            self.defer(limit, copies[at].clone())?;
        }
        if self.deferred.is_empty() {
            self.stored = self.queued;
        }
        Ok(())
    }

    /// The core that must store the copy, because of its ordering group. `None` if any core may.
    fn core_of(&self, copy: &Copy) -> Option<usize> {
        let group = (copy.group).filter(|_| !ankusa_wal::planted!(RescueSpreadsGroups))?;
        Some((group % self.lease.fleet.node.cores as u64) as usize)
    }

    /// Writes a group, and returns the indexes of the copies to defer. An error of the store only pauses
    /// the rescue, so that no work is repeated.
    fn write(&mut self, copies: &Arc<[Copy]>) -> Result<Vec<usize>, RescueError> {
        let (fleet, mut done, mut deferred) = (self.lease.fleet, 0, Vec::new());
        while done < copies.len() {
            fleet.system.sleep(fleet.system.until(self.write_at));
            let (began, copies) = (self.lease.fleet.system.now(), Arc::clone(copies));
            let own = copies[done..].iter().find_map(|copy| self.core_of(copy));
            self.core = own.unwrap_or((self.core + 1) % fleet.node.cores);
            let is_here = |copy: &&Copy| self.core_of(copy).is_none_or(|core| core == self.core);
            let range = done..done + copies[done..].iter().take_while(is_here).count();
            let full =
                BTreeSet::from_iter(deferred.iter().filter_map(|at: &usize| copies[*at].limit()));
            let erased = Arc::clone(fleet.node.events.erased());
            let written = fleet.on_core_at(self.core, Duration::MAX, move |core| {
                Box::pin(store::write(core, erased, copies, range, full))
            });
            let (written, cause) = match written? {
                Ok(written) => (written, RescueError::Limit(Limit::Node)),
                Err(error) => (Written::default(), error),
            };
            let count = written.stored + written.deferred.len();
            (done, self.copied) = (done + count, self.copied + written.stored as u64);
            deferred.extend(written.deferred);
            let per_second = fleet.sharing().rescue_per_second as u32;
            let pace = Duration::from_secs(written.stored as u64) / per_second;
            self.write_at = began + if count > 0 { pace } else { POLL_INTERVAL };
            self.poll((count == 0).then(|| cause.to_string()))?;
        }
        Ok(deferred)
    }

    /// Tries one group for each limit that has deferred hooks.
    fn retry_deferred(&mut self) -> Result<(), RescueError> {
        let (copied, mut blocked) = (self.copied, None);
        for (limit, mut queue) in std::mem::take(&mut self.deferred) {
            let mut group = Vec::new();
            for (copy, place) in &queue {
                if self.is_full(&group, (place.end - place.start) as usize) {
                    break;
                }
                let envelope = self.scratch.read_deferred(place)?;
                group.push(Copy {
                    envelope,
                    ..copy.clone()
                });
            }
            // All copies of this group fall under the same limit. Once one is deferred, the rest are too, so the stored
            // ones are at the front of the queue.
            let stored = group.len() - self.write(&group.into())?.len();
            queue.drain(..stored);
            if stored == 0 {
                blocked.get_or_insert_with(|| limit.clone());
            }
            if !queue.is_empty() {
                self.deferred.insert(limit, queue);
            }
        }
        self.blocked = blocked;
        if self.copied == copied {
            self.lease.fleet.system.sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Requests a backup when one is due, and stores the progress that a finished one has.
    fn poll(&mut self, mut paused: Option<String>) -> Result<(), RescueError> {
        let (fleet, now) = (self.lease.fleet, self.lease.fleet.system.now());
        let (view, last) = (fleet.registry.view(), fleet.node.backups.runs().2);
        if let Some(node) = view.get(&self.lease.id) {
            if node.rescue_number > self.lease.number {
                return Err(RescueError::LeaseLost);
            }
            let record = &self.lease.record;
            if record.is_automatic
                && node.beat > record.heartbeat
                && node.state() == PeerState::Live
            {
                return Err(RescueError::Returned);
            }
        }
        let mut is_changed = false;
        if let Some((_, progress)) = self.backup.take_if(|(run, _)| last.run >= *run)
            && last.error.is_none()
        {
            let record = &mut self.lease.record;
            (record.cursor.next, record.copied) = (Some(progress.next), progress.copied);
            record.cursor.merged = progress.merged;
            record.saved_in = super::own_backup(fleet, fleet.node.backups.newest());
            is_changed = true;
        }
        paused = paused.or(self
            .blocked
            .clone()
            .map(|limit| RescueError::Limit(limit).to_string()));
        if let Some((_, error)) = last.error {
            paused = paused.or(Some(format!("this node's backup fails: {error}")));
        }
        if now >= self.backup_at {
            self.backup_at = now + fleet.sharing().heartbeat * SAVE_HEARTBEATS;
            is_changed |= paused != self.lease.record.paused;
            if self.backup.is_none() && !self.is_saved() {
                self.backup = fleet.node.backups.now().map(|run| (run, self.stored));
            }
        }
        (fleet.rescues).report(&self.lease.id, self.copied, paused.clone());
        if is_changed {
            self.lease.record.paused = paused;
            match self.lease.save() {
                Err(RescueError::Store(error)) => tracing::debug!(%error, "cannot save a rescue"),
                saved => saved?,
            }
        }
        Ok(())
    }

    pub(super) fn note_later_hook(&mut self) {
        self.lease.record.has_later_hooks = true;
    }

    fn is_saved(&self) -> bool {
        self.lease.record.copied == self.stored.copied
    }

    /// Waits until a backup has every copy.
    pub(super) fn save_copies(&mut self) -> Result<(), RescueError> {
        self.flush()?;
        while !self.deferred.is_empty() {
            self.retry_deferred()?;
        }
        self.stored = self.queued;
        (self.backup, self.backup_at) = (None, self.lease.fleet.system.now());
        while !self.is_saved() {
            self.poll(None)?;
            self.lease.fleet.system.sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Marks the rescue complete.
    pub(super) fn finish(self) -> Result<(), RescueError> {
        assert!(self.group.is_empty() && self.is_saved());
        let record = &mut self.lease.record;
        (record.stage, record.cursor.next, record.paused) = (Stage::Complete, None, None);
        (record.cursor.merged, record.total) = (None, record.copied);
        record.completed_at_ms = Some(self.lease.fleet.system.wall_ms());
        self.lease.save()
    }
}
