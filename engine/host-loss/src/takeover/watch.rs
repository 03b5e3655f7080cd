//! Reads the intake log while the node serves, to find hooks that another process with this node ID has acknowledged.
//!
//! While another process is suspected, the watch is *active* and reads every record. Each shard's *offset*, the
//! position after which a recovery would begin, then stays below the first unread record, so that a crash or a backup
//! skips nothing. Otherwise only a sample of the newest records is read every 30 seconds. If the sample has another
//! process's hooks, the watch becomes active and lowers the offsets again.
//!
//! The log's *epoch* changes when it has lost records, and earlier positions then mean nothing. Runs on core 0.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ankusa_backup::Backups;
use ankusa_cores::Core;
use ankusa_cores::log::Intake;
use ankusa_cores::shard::SWEEP;
use ankusa_intake::{AskError, From, ReplayRequest};
use ankusa_ring::lock;
use ankusa_runtime::erased::ErasedIds;
use ankusa_runtime::metrics::Metric;
use ankusa_runtime::with_polling;
use ankusa_wal::Host;
use ankusa_wal::host::next_tick;

use super::adopt::{self, AdoptError};
use super::{OVERLAP_US, TICK};

const READ_INTERVAL_US: u64 = 1_000_000;

/// The time between samples. A sample finds a process that cannot reach the backup store, or uses another one.
const SAMPLE_INTERVAL_US: u64 = 30_000_000;
const SAMPLE_POSITIONS: u64 = 256;

const CHUNK_RECORDS: usize = 256;
const CHUNK_BYTES: usize = 512 << 10;

pub(super) struct Watch {
    pub(super) core: Rc<Core>,
    pub(super) erased: Arc<ErasedIds>,
    pub(super) backups: Backups,
    pub(super) intake: Arc<Intake>,
    /// The next position to read.
    next: Cell<u64>,
    /// The time after which the watch may stop being active. `None` while it only takes samples.
    until_us: Cell<Option<u64>>,
    /// How often `read_again_from` has moved `next` back. A read in progress stops when this changes, so that it
    /// does not advance `next` again.
    rewinds: Cell<u64>,
    /// The log epoch of `next`.
    epoch: Cell<u64>,
}

impl Watch {
    pub(super) fn new(
        core: &Rc<Core>,
        erased: &Arc<ErasedIds>,
        backups: &Backups,
        intake: &Arc<Intake>,
        position: u64,
    ) -> Watch {
        Watch {
            erased: erased.clone(),
            backups: backups.clone(),
            core: Rc::clone(core),
            intake: Arc::clone(intake),
            next: Cell::new(position),
            until_us: Cell::new(None),
            rewinds: Cell::new(0),
            epoch: Cell::new(intake.log.epoch()),
        }
    }

    /// Reads every record for at least [`OVERLAP_US`] from now.
    pub(super) fn extend(&self) {
        self.until_us
            .set(Some(self.core.host().mono_us() + OVERLAP_US));
    }

    /// Reads every record from `position` on. Returns when the lowered offsets are durable.
    pub(super) async fn read_again_from(&self, position: u64) {
        let unread = match (self.is_active(), self.intake.log.head()) {
            (false, Some(head)) => head.0,
            _ => self.next.get(),
        };
        let position = position.min(unread);
        self.extend();
        self.rewinds.set(self.rewinds.get() + 1);
        self.set_next(position);
        // An offset below the start of the log would make a restore report missing records. So do not go below that
        // start, and keep old records from being deleted until a backup has the lowered offsets.
        let backups = &self.backups.shared;
        let position = lock(&backups.trim_limit).begin_rewind(position);
        let bounds = self.intake.adapter.log().bounds(self.partition());
        let earliest = with_polling(self.core.host(), bounds)
            .await
            .map_or(0, |bounds| bounds.earliest);
        adopt::rewind(&self.core, position.max(earliest)).await;
        lock(&backups.trim_limit).end_rewind(backups.begun.load(Ordering::SeqCst));
    }

    pub(super) async fn run(&self) {
        let host = self.core.host();
        let (mut read_us, mut has_failed) = (host.mono_us(), false);
        while !self.intake.log.overlap.is_superseded() {
            next_tick(host, if self.is_active() { TICK } else { SWEEP }).await;
            if self.epoch.replace(self.intake.log.epoch()) != self.epoch.get() {
                self.set_next(0);
            }
            self.intake.log.overlap.take_unread(|position| {
                let read = if self.is_active() { 0 } else { position };
                self.extend();
                self.set_next(self.next.get().max(read));
            });
            let interval_us = match self.is_active() {
                true if self.core.is_stopping() => 0,
                true => READ_INTERVAL_US,
                false => SAMPLE_INTERVAL_US,
            };
            if host.mono_us() < read_us + interval_us {
                continue;
            }
            let result = with_polling(host, self.read_to_head()).await;
            read_us = host.mono_us();
            match result {
                Ok(()) => has_failed = false,
                // The log monitor reports an unavailable log.
                Err(AdoptError::Log(
                    AskError::Unreachable(_) | AskError::NotFound(_) | AskError::Busy,
                )) => {}
                Err(_) if has_failed || self.core.is_stopping() => {}
                Err(error) => {
                    has_failed = true;
                    tracing::error!(
                        "cannot check the intake log for hooks of another node with this id: {error}. \
                         Retrying. If this persists, stop this node and run `ankusa recover --from earliest`"
                    );
                }
            }
        }
    }

    fn partition(&self) -> u32 {
        self.intake.status.partition().unwrap_or_default()
    }

    fn is_active(&self) -> bool {
        self.until_us.get().is_some()
    }

    fn set_next(&self, position: u64) {
        self.next.set(position);
        let overlap = &self.intake.log.overlap;
        if !overlap.is_superseded() {
            overlap.limit_offset(self.is_active().then_some(position));
        }
    }

    /// Reads all unread records, or a sample of them, and stores the hooks that this node lacks.
    async fn read_to_head(&self) -> Result<(), AdoptError> {
        let began_us = self.core.host().mono_us();
        let bounds = self.intake.adapter.log().bounds(self.partition()).await?;
        let unread = self.next.get().max(bounds.earliest);
        let from = match self.is_active() {
            true => unread,
            false => unread.max(bounds.head.saturating_sub(SAMPLE_POSITIONS)),
        };
        if self.is_active() && unread > self.next.get() {
            tracing::warn!(
                from = self.next.get(),
                to = unread,
                "retention removed records before they were checked for hooks of another node with this id"
            );
            self.set_next(unread);
        }
        if from < bounds.head {
            self.read(from, from > unread).await?;
        }
        if self.next.get() >= bounds.head
            && self.until_us.get().is_some_and(|until| until <= began_us)
        {
            self.until_us.set(None);
            self.set_next(self.next.get());
        }
        Ok(())
    }

    /// Reads from `from` to the end of the log, and stores the hooks that this node lacks. If `is_sample` is true,
    /// earlier records remain unread, so `next` does not advance.
    async fn read(&self, from: u64, is_sample: bool) -> Result<(), AdoptError> {
        let (core, intake, rewinds) = (&self.core, &self.intake, self.rewinds.get());
        let is_obsolete = || {
            self.rewinds.get() != rewinds
                || self.epoch.get() != intake.log.epoch()
                || intake.log.overlap.is_superseded()
        };
        let writers = adopt::own_writers(core).await?;
        let mut replay = intake.adapter.log().replay(ReplayRequest {
            node: intake.node.clone(),
            partition: self.partition(),
            from: From::Position(from),
            below: None,
            chunk_records: CHUNK_RECORDS,
            chunk_bytes: CHUNK_BYTES,
            is_urgent: true,
        });
        while let Some(chunk) = replay.next().await.filter(|_| !is_obsolete()) {
            let chunk = chunk?;
            let read_below = chunk.read_below;
            let adopted = adopt::store(core, &self.erased, &writers, chunk).await?;
            if adopted > 0 {
                self.found(adopted).await;
            }
            if !is_sample && !is_obsolete() {
                self.set_next(read_below.max(from));
            }
            core.host().yield_now().await;
        }
        Ok(())
    }

    async fn found(&self, hooks: u64) {
        self.core
            .registry()
            .node_add(Metric::IntakeAdopted, 0, hooks);
        tracing::warn!(
            hooks,
            "another node with this intake.node_id wrote hooks to the intake log; this node will \
             deliver them. Make sure that only one node runs with this id"
        );
        if self.is_active() {
            self.extend();
        } else {
            // The other process may also have hooks in the records that no sample covered. The offsets of the shards
            // and of the backups are already past those, so lower the offsets and take a new backup.
            self.read_again_from(self.next.get()).await;
            self.backups.now();
        }
    }
}
