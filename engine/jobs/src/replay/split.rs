//! Replays a whole batch as its elements, if the current settings can split it. Runs on the shard's core.
//!
//! A *batch* is a request with several events, which the source's `split` setting divides into *elements*. It is
//! *whole* if it was stored as one hook, for example before that setting existed. The type `Batch` is unrelated: it
//! holds the records of one commit.
//!
//! The elements are durable before the job moves on, so an interrupted step repeats them under the same ids. An erased
//! element must not be stored again, so a step fails if an erasure has run since it began.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_commit::rows::{Batch, RowError};
use ankusa_cores::Core;
use ankusa_cores::ingest::{Element, Source, StoredBatch};
use ankusa_cores::shard::Shard;
use ankusa_delivery::{End, ReplayId};
use ankusa_runtime::disk::NodeDisk;
use ankusa_runtime::element_id::{self, ErasedSet};
use ankusa_runtime::erased::ErasedIds;
use ankusa_wal::format::envelope;
use ankusa_wal::{Envelope, HookId, Host, Record, Seq, SinkNo};

use super::job::Step;

/// The size limit of the elements that are written together. A larger one is written alone.
const GROUP_BYTES: usize = 128 << 10;

/// Why the elements of a batch were not all stored. The step must be repeated.
#[derive(Debug, thiserror::Error)]
pub enum Interrupted {
    /// The shard could not commit the elements, or the end of the batch's deliveries.
    #[error("cannot store the elements of a batch: {0}")]
    Store(#[from] RowError),
    /// Hooks were erased during the step, and its elements may be among them.
    #[error("an erasure interrupted the replay of a batch")]
    Erasure,
}

/// The source, if it has `split`.
pub fn source_of(core: &Core, tenant: &[u8], source: &[u8]) -> Option<Rc<Source>> {
    let source = core.ingest()?.sources().find(tenant, source);
    source.filter(|source| source.split().is_some())
}

/// Whether a hook may be a batch that is stored whole. This is also true for an element that release 0.4.0 stored,
/// because only the headers distinguish the two.
pub fn may_be_whole(core: &Core, (id, tenant, source): (HookId, &[u8], &[u8])) -> bool {
    !element_id::is_derived(id) && source_of(core, tenant, source).is_some()
}

/// Stores the elements for one step of a job.
pub struct Splitter<'a> {
    core: &'a Core,
    erased: Arc<ErasedIds>,
    shard: &'a Shard<NodeDisk>,
    replay: ReplayId,
    /// The number of erasures that had run when the step began.
    erasures: u64,
    /// The IDs that the archive marks as erased. A node without backups has no other record of its erasures.
    pub marked: ErasedSet,
}

impl<'a> Splitter<'a> {
    /// Begins a step of the job `replay`. After any later erasure, its writes fail with [`Interrupted::Erasure`].
    pub fn new(
        core: &'a Core,
        erased: &Arc<ErasedIds>,
        shard: &'a Shard<NodeDisk>,
        replay: ReplayId,
    ) -> Self {
        let erasures = erased.archive_erasures();
        Splitter {
            erased: erased.clone(),
            core,
            shard,
            replay,
            erasures,
            marked: ErasedSet::default(),
        }
    }

    /// Stores each element of `hook` for those of `sinks` that want it. Returns false if it cannot be split.
    pub async fn store(
        &self,
        hook: &[u8],
        sinks: &[SinkNo],
        step: &mut Step,
    ) -> Result<bool, Interrupted> {
        let (host, (_, tenant, source)) = (self.core.host(), envelope::peek(hook));
        let (Ok(hook), Some(source)) =
            (Envelope::parse(hook), source_of(self.core, tenant, source))
        else {
            return Ok(false);
        };
        let Some(ingest) = self.core.ingest() else {
            return Ok(false);
        };
        let Some((whole, pieces)) = StoredBatch::split(hook, &source, &ingest).await else {
            return Ok(false);
        };
        let (mut batch, mut stored) = (Batch::default(), 0usize);
        for element in Element::all(hook.id, pieces) {
            ankusa_routing::yield_if_due(host).await;
            let flaw = element.flaw();
            let (mut element, mut sinks) = (whole.envelope(&element, host).await, sinks.to_vec());
            super::apply_filters(self.core, self.shard, &mut element, &mut sinks).await;
            let (id, ..) = envelope::peek(&element);
            if sinks.is_empty() || self.marked.contains(&id) || self.erased.contains(id) {
                continue;
            }
            if batch.bytes() + element.len() > GROUP_BYTES {
                self.write(std::mem::take(&mut batch), step).await?;
            }
            if let Some(flaw) = flaw {
                source
                    .counts
                    .rests
                    .add_example(host.wall_ms(), flaw.of_hook(id));
            }
            batch.hook(element, sinks);
            stored += 1;
        }
        self.write(batch, step).await?;
        step.extra_hooks += stored.saturating_sub(1);
        Ok(true)
    }

    /// Replaces the dead letters of a hook at `sinks` with its elements. Returns false if it cannot be split.
    pub async fn replace(
        &self,
        seq: Seq,
        sinks: &[SinkNo],
        step: &mut Step,
    ) -> Result<bool, Interrupted> {
        // A hook that cannot be read is left whole. Its delivery attempt reports the error.
        let Ok(hook) = self.shard.store.read(seq).await.map(|hook| hook.to_vec()) else {
            return Ok(false);
        };
        if !self.store(&hook, sinks, step).await? {
            return Ok(false);
        }
        // IMPORTANT: the dead letters end in a later commit than the one that stores the elements. After a failed
        // write, the shard drops the hooks of that commit but keeps its delivery records, so a single commit could lose
        // the batch.
        let mut ends = Batch::default();
        for sink in sinks {
            ends.record(Record::Delivery(End::Moved.delivery(
                seq,
                *sink,
                0,
                self.core.host().wall_ms(),
            )));
        }
        self.shard.commit.write_rows(ends).await?;
        Ok(true)
    }

    /// Replaces the whole batches among dead letters that are grouped by hook, and returns their ids. The others
    /// remain in `letters`, as does a batch whose elements could not all be stored.
    pub async fn replace_among(&self, letters: &mut Vec<(HookId, Seq, SinkNo)>) -> Vec<HookId> {
        let mut replaced = Vec::new();
        for own in letters.chunk_by(|a, b| a.1 == b.1) {
            let ((id, seq, sink), sinks) =
                (own[0], Vec::from_iter(own.iter().map(|letter| letter.2)));
            let is_candidate = self
                .shard
                .store
                .state()
                .names()
                .get(sink)
                .is_some_and(|name| may_be_whole(self.core, (id, &name.tenant, &name.source)));
            if is_candidate
                && matches!(
                    self.replace(seq, &sinks, &mut Step::default()).await,
                    Ok(true)
                )
            {
                replaced.push(id);
            }
        }
        letters.retain(|(id, ..)| !replaced.contains(id));
        replaced
    }

    /// Fails if an erasure has run since the start.
    pub fn check_erasures(&self) -> Result<(), Interrupted> {
        let is_same = self.erased.archive_erasures() == self.erasures;
        is_same.then_some(()).ok_or(Interrupted::Erasure)
    }

    /// Commits the hooks in `batch` and adds their deliveries to `step`, unless an erasure has run since the start.
    pub async fn write(&self, batch: Batch, step: &mut Step) -> Result<(), Interrupted> {
        self.check_erasures()?;
        step.deliveries
            .extend(write_copies(self.shard, batch, self.replay).await?);
        Ok(())
    }
}

/// Commits the hooks of a replay, and returns their deliveries.
pub(super) async fn write_copies(
    shard: &Shard<NodeDisk>,
    copies: Batch,
    replay: ReplayId,
) -> Result<Vec<(Seq, SinkNo)>, RowError> {
    let deliveries = Rc::new(RefCell::new(Vec::new()));
    let (dispatch, added) = (shard.dispatch.clone(), Rc::clone(&deliveries));
    let on_delivery = move |seq, sink| {
        dispatch.set_replay_id(seq, sink, replay);
        added.borrow_mut().push((seq, sink));
    };
    shard.commit.write_rows_with(copies, on_delivery).await?;
    Ok(deliveries.take())
}
