//! Reads the hooks of a period in a repeatable order, from a position that can be saved. Blocking.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ankusa_recovery::objects::BackupStore;
use ankusa_runtime::element_id::ErasedSet;
use ankusa_runtime::system::System;
use ankusa_wal::HookId;
use serde::{Deserialize, Serialize};

use super::ArchiveError;
use super::layout::{self, Entry, Listing, Period};
use super::line::Line;
use super::object::Frame;
use super::read_ahead::Objects;
use crate::jobs::scan::dead_letters::received_ms;

/// At least this many recent ids are remembered, to skip hooks that were archived twice.
const RECENT_IDS: usize = 100_000;
/// How soon a walk notices a hook that another node has erased.
const MARKERS_AGE_MAX: Duration = Duration::from_secs(5);

/// The next line to read. This is the stored cursor of a replay job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Position {
    hour: u64,
    object: String,
    line: usize,
}

/// The result of one step.
pub(super) enum Next {
    Hook(Box<Line<'static>>),
    /// The step made progress but has no hook.
    Nothing,
    End,
}

/// An iteration over hours, objects, frames and lines. After an error it must be dropped.
pub(super) struct Walk {
    pub(super) system: System,
    /// If set, it reads the objects of a bucket whole.
    pub(super) whole: Option<Arc<Objects>>,
    period: Period,
    pub(super) position: Position,
    hours: VecDeque<u64>,
    objects: VecDeque<Entry>,
    open: Option<(Entry, VecDeque<Frame>)>,
    /// The number of the first line in the next frame of the open object.
    frame_line: usize,
    lines: VecDeque<Line<'static>>,
    recent: [HashSet<HookId>; 2],
    /// The erased hooks of the current hour.
    erased: ErasedSet,
    /// When they were listed.
    listed: Option<Instant>,
    /// The last argument of [`Walk::note_erasures`].
    erasures: u64,
}

impl Walk {
    pub(super) fn new(
        system: System,
        store: &dyn BackupStore,
        period: Period,
        position: Position,
    ) -> Result<Walk, ArchiveError> {
        let mut hours = layout::hours(store, &period)?;
        hours.retain(|hour| *hour >= position.hour);
        Ok(Walk {
            system,
            whole: None,
            period,
            position,
            hours: hours.into(),
            objects: VecDeque::new(),
            open: None,
            frame_line: 0,
            lines: VecDeque::new(),
            recent: Default::default(),
            erased: ErasedSet::default(),
            listed: None,
            erasures: 0,
        })
    }

    /// Lists the markers again if the node's count of erasures has changed.
    pub(super) fn note_erasures(
        &mut self,
        store: &dyn BackupStore,
        count: u64,
    ) -> Result<(), ArchiveError> {
        if std::mem::replace(&mut self.erasures, count) != count && self.listed.is_some() {
            self.list_markers(store)?;
        }
        Ok(())
    }

    /// Takes one line, or reads one frame, index or listing.
    pub(super) fn step(&mut self, store: &dyn BackupStore) -> Result<Next, ArchiveError> {
        if self
            .listed
            .is_some_and(|at| self.system.now() - at > MARKERS_AGE_MAX)
        {
            self.list_markers(store)?;
        }
        if let Some(line) = self.lines.pop_front() {
            self.position.line += 1;
            let is_wanted =
                self.period.contains(&received_ms(&line.id.0)) && !self.erased.contains(&line.id);
            if is_wanted && self.is_new(line.id) {
                return Ok(Next::Hook(Box::new(line)));
            }
        } else if let Some((entry, frames)) = &mut self.open
            && let Some(frame) = frames.pop_front()
        {
            let done = self.position.line - self.frame_line;
            self.frame_line += frame.hooks.len();
            if done < frame.hooks.len() {
                self.lines = entry.lines(store, &frame)?.into_iter().skip(done).collect();
            }
        } else if let Some(mut entry) = self.objects.pop_front() {
            entry.whole = self.whole.clone().filter(|_| layout::is_bucket(store));
            let frames = entry.frames(store)?;
            if entry.path != self.position.object {
                (self.position.object, self.position.line) = (entry.path.clone(), 0);
            }
            (self.open, self.frame_line) = (Some((entry, frames.into())), 0);
        } else if let Some(hour) = self.hours.pop_front() {
            self.objects = self.list(store, hour)?.objects("", &self.period).into();
            let mut from = self.position.object.as_str();
            if self.objects.iter().all(|entry| entry.path != from) {
                // An eviction may have replaced the object with one whose name differs only in the hash.
                from = from.rsplit_once('-').map_or(from, |(stem, _)| stem);
            }
            self.objects.retain(|entry| entry.path.as_str() >= from);
            self.position.hour = hour;
        } else {
            return Ok(Next::End);
        }
        Ok(Next::Nothing)
    }

    fn list_markers(&mut self, store: &dyn BackupStore) -> Result<(), ArchiveError> {
        self.erased = Listing::markers(store, self.position.hour)?;
        self.listed = Some(self.system.now());
        Ok(())
    }

    fn list(&mut self, store: &dyn BackupStore, hour: u64) -> Result<Listing, ArchiveError> {
        let listing = Listing::in_parallel(&self.system, store, hour)?;
        (self.erased, self.listed) = (listing.erased(), Some(self.system.now()));
        Ok(listing)
    }

    /// The body size of the hook that the next step can return.
    pub(super) fn next_body_bytes(&self) -> usize {
        self.lines.front().map_or(0, |line| line.body.0.len())
    }

    fn is_new(&mut self, id: HookId) -> bool {
        let [newer, older] = &mut self.recent;
        if newer.len() == RECENT_IDS {
            *older = std::mem::take(newer);
        }
        !older.contains(&id) && newer.insert(id)
    }
}
