//! The hooks that a resend has found and read ahead of its cursor.
//!
//! A step commits a few hooks, so that new ones do not wait behind it. A search and a read of bodies therefore
//! serve many steps. Erasures are checked for each step.
//!
//! A *resend* is the replay job that sends the hooks of a search again, and a *row* is one hook that the search has
//! found. The [`Stream`] is only a cache: it is dropped after an erasure or a failed step, and the job continues from
//! its stored cursor. Runs on core 0.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_cores::Core;
use ankusa_jobs::replay::job::{Page, Selection};
use ankusa_runtime::element_id;
use ankusa_runtime::system::Deadline;
use ankusa_wal::HookId;

use super::search::{Purpose, Row};
use super::{HistoryError, bodies};
use crate::Events;
use crate::archive::read_ahead::{Objects, ReadAhead, job_bytes};
use crate::archive::{PAGE_BYTES, erase, has_unarchived, period_of, readers};

/// The time of one search, and of one read of bodies.
pub(super) const READ_TIME: Duration = Duration::from_millis(250);
/// The most bodies that are read at once.
pub(super) const BODIES_BYTES_MAX: u64 = 8 << 20;
/// What a hook is assumed to take in addition to its body.
const HEAD_BYTES: u64 = 1024;
/// A search finds the hooks for this many ticks of the job's rate.
const SEARCH_TICKS: usize = 20;
/// The states of the hooks are outdated if the job has made no step for this long.
const IDLE_MAX: Duration = Duration::from_secs(2);
const MARKERS_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates the cache of downloaded archive objects for a resend. It outlasts the job's streams.
pub(super) fn objects_for(core: &Core, wanted: &Selection) -> Arc<Objects> {
    // A job that selects by ID or field needs few hooks of each object, so it caches none.
    let is_sparse = !wanted.ids.is_empty() || wanted.field.is_some();
    Objects::new(if is_sparse {
        0
    } else {
        job_bytes(&core.config())
    })
}

pub(super) struct Stream {
    core: Rc<Core>,
    events: Events,
    pub(super) archive: Arc<ReadAhead>,
    /// The limit on the memory for the bodies, and separately for the rows.
    bytes_max: u64,
    /// The node's count of erasures before anything was read.
    erasures: u64,
    is_archived: bool,
    /// The cursor after the last step, and until when the next may use `rows`.
    last_step: Option<(Vec<u8>, Deadline)>,
    /// The largest limit of a step since the last search.
    step_hooks: usize,
    /// The hooks that have been found and not handled yet, in the job's order.
    pub(super) rows: Vec<Row>,
    /// Where the search continues after `rows`.
    pub(super) next: Option<HookId>,
    /// The number of first rows whose bodies have been looked for.
    read: usize,
    pub(super) bodies: HashMap<HookId, Vec<u8>>,
    pub(super) has_gap: bool,
}

impl Stream {
    /// Continues `before` as far as it is still valid for this step.
    pub(super) fn resume(
        core: &Rc<Core>,
        events: &Events,
        before: Option<Stream>,
        objects: &Arc<Objects>,
        page: &Page,
    ) -> Stream {
        let valid = before.filter(|own| !own.has_new_erasure());
        let mut stream = valid.unwrap_or_else(|| Stream::new(core, events, objects));
        // If the last step was not committed, the rows are ahead of the cursor.
        let last_step = stream.last_step.take();
        let follows_step = last_step.is_some();
        if last_step.is_none_or(|(cursor, idle)| cursor != page.cursor || idle.has_passed()) {
            stream.rows.clear();
            stream.bodies.clear();
            stream.read = 0;
        }
        if follows_step && stream.rows.is_empty() {
            objects.allow_rereading();
        }
        stream.step_hooks = stream.step_hooks.max(page.limit);
        stream
    }

    fn new(core: &Rc<Core>, events: &Events, objects: &Arc<Objects>) -> Stream {
        let bytes = job_bytes(&core.config());
        Stream {
            events: events.clone(),
            core: Rc::clone(core),
            archive: ReadAhead::new(core.system(), objects),
            bytes_max: (bytes / 8).clamp(PAGE_BYTES as u64, BODIES_BYTES_MAX),
            erasures: erase::count(events),
            is_archived: false,
            last_step: None,
            step_hooks: 0,
            rows: Vec::new(),
            next: None,
            read: 0,
            bodies: HashMap::new(),
            has_gap: false,
        }
    }

    pub(super) fn has_new_erasure(&self) -> bool {
        self.erasures != erase::count(&self.events)
    }

    /// Prepares a search, and returns its limit.
    pub(super) async fn begin_search(&mut self, page: &Page) -> Result<usize, HistoryError> {
        assert!(
            self.rows.is_empty() && self.read == 0,
            "the last search is used up"
        );
        // IMPORTANT: a listing of the archive may be cached only once this node has archived all hooks of the period. A
        // hook that is archived after the listing and then leaves the store would be in neither.
        self.is_archived =
            self.is_archived || !has_unarchived(&self.core, &period_of(page)).await?;
        self.archive.begin_search(self.is_archived);
        let wanted = std::mem::take(&mut self.step_hooks) * SEARCH_TICKS;
        Ok(wanted.min((self.bytes_max / HEAD_BYTES) as usize))
    }

    /// The first rows that fit in `step_bytes`, with the bodies of those that `is_copy` selects.
    pub(super) async fn ready(
        &mut self,
        step_bytes: u64,
        is_oldest_first: bool,
        is_copy: impl Fn(&Row) -> bool,
    ) -> Result<&[Row], HistoryError> {
        if self.read == 0 {
            self.read = fitting(&self.rows, self.bytes_max.max(step_bytes));
            let copies = self.rows[..self.read].iter().filter(|row| is_copy(row));
            let ids = copies.map(|row| row.trace.id).collect();
            self.read_bodies(ids, is_oldest_first).await?;
        }
        let rows = &self.rows[..self.read];
        Ok(&rows[..fitting(rows, step_bytes)])
    }

    async fn read_bodies(
        &mut self,
        mut ids: Vec<HookId>,
        is_oldest_first: bool,
    ) -> Result<(), HistoryError> {
        self.bodies.clear();
        if is_oldest_first {
            ids.reverse();
        }
        while !ids.is_empty() {
            let deadline = self.core.system().deadline(READ_TIME);
            let archive = Some(Arc::clone(&self.archive));
            let read = bodies::map(
                &self.core,
                &self.events,
                ids.clone(),
                Purpose::Resend,
                Some(&deadline),
                archive,
                |_, envelope| envelope,
            )
            .await?;
            self.bodies.extend(read.results);
            self.has_gap |= read.damaged > 0;
            ids.drain(..read.done);
            // Bodies are read newest first, so only a job in that order can leave the rest to a later step.
            if let Some(unread) = ids.first().filter(|_| !is_oldest_first) {
                self.read = self.rows.partition_point(|row| row.trace.id > *unread);
                break;
            }
        }
        Ok(())
    }

    /// Removes the first `count` rows. Returns those that are not erased, and where the job continues.
    pub(super) async fn take(
        &mut self,
        count: usize,
    ) -> Result<(Vec<Row>, Option<HookId>), HistoryError> {
        assert!(count <= self.read, "their bodies have been read");
        self.read -= count;
        let mut rows = Vec::from_iter(self.rows.drain(..count));
        let next = match self.rows.is_empty() {
            true => self.next,
            false => rows.last().map(|row| row.trace.id),
        };
        assert!(count > 0 || self.rows.is_empty(), "a step makes progress");
        for hour in self
            .archive
            .outdated_hours(rows.iter().map(|row| row.trace.id))
        {
            let archive = Arc::clone(&self.archive);
            readers::read(&self.core, &self.events, MARKERS_TIMEOUT, move |store| {
                Ok(archive.refresh_markers(store, hour)?)
            })
            .await?;
        }
        let recorded = self.events.erased().all();
        rows.retain(|row| {
            !self.archive.is_erased(row.trace.id) && !element_id::covers(&recorded, row.trace.id)
        });
        Ok((rows, next))
    }

    pub(super) fn end_step(&mut self, cursor: &[u8]) {
        self.last_step = Some((cursor.into(), self.core.system().deadline(IDLE_MAX)));
    }
}

/// How many of the first rows fit in `bytes_max`; at least one, if there is any.
fn fitting(rows: &[Row], bytes_max: u64) -> usize {
    let mut bytes = 0;
    let fits = |row: &&Row| {
        bytes += row.trace.size.unwrap_or(0).min(BODIES_BYTES_MAX) + HEAD_BYTES;
        bytes <= bytes_max
    };
    rows.iter().take_while(fits).count().max(1).min(rows.len())
}
