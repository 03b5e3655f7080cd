//! Reads the archived hooks of a period by their time of receipt, from a position that can be saved. Runs on a reader
//! thread, and blocks.
//!
//! The objects of an hour overlap if several cores or nodes have written them, and their lines are not sorted. A
//! [`Walk`] therefore sorts them with a [`Merge`], which reads an object's index, and then each of its compressed
//! *frames*, when it may have the next hook. It skips the hooks that have the *marker* of an erasure.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_recovery::objects::BackupStore;
use ankusa_runtime::element_id::ErasedSet;
use ankusa_runtime::merge::{self, Merge};
use ankusa_runtime::system::System;
use ankusa_wal::HookId;
use serde::{Deserialize, Serialize};

use super::ArchiveError;
use super::layout::{self, Entry, Listing, Period};
use super::line::Line;
use super::object::Frame;
use super::read_ahead::Objects;
use crate::history::times::first_id;

/// The memory that a line takes in addition to its text.
const LINE_OVERHEAD_BYTES: usize = 128;
/// How soon a walk notices a hook that another node has erased.
const MARKERS_AGE_MAX: Duration = Duration::from_secs(5);

/// What a walk has passed. This is the stored cursor of a replay job.
///
/// Release 0.13.0 reads the objects one after another, and knows only `hour`, `object` and `line`. It can continue
/// from them, and then repeats the hooks of the unfinished objects.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Position {
    hour: u64,
    /// The objects with lower paths are finished.
    object: String,
    /// The number of finished lines at the start of `object`.
    line: usize,
    /// The hooks up to this ID are finished in all objects.
    #[serde(default)]
    last: Option<[u8; 16]>,
}

/// A run, or input, of the merge: a frame of an object, or its index if `frame` is `None`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Run {
    object: usize,
    frame: Option<usize>,
}

/// A line that is parsed when its turn comes.
struct Unparsed {
    object: usize,
    text: Vec<u8>,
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
    /// The cache through which the objects of a bucket are read whole. If it is `None`, they are read by frame.
    pub(super) whole: Option<Arc<Objects>>,
    period: Period,
    pub(super) position: Position,
    hours: VecDeque<u64>,
    /// The objects of the current hour, by path.
    objects: Vec<Entry>,
    /// The first of them that is unfinished.
    unfinished: usize,
    /// The indexes of the open objects.
    frames: BTreeMap<usize, Vec<Frame>>,
    merge: Merge<HookId, Run, Unparsed>,
    /// The erased hooks of the current hour.
    erased: ErasedSet,
    /// When they were listed.
    listed: Option<Instant>,
    /// The last argument of [`Walk::note_erasures`].
    erasures: u64,
}

impl Walk {
    /// Creates a walk that continues from `position`. The lines that wait in its merge take at most `bytes_max`.
    pub(super) fn new(
        system: System,
        store: &dyn BackupStore,
        period: Period,
        position: Position,
        bytes_max: usize,
    ) -> Result<Walk, ArchiveError> {
        let mut hours = layout::hours(store, &period)?;
        hours.retain(|hour| *hour >= position.hour);
        Ok(Walk {
            system,
            whole: None,
            period,
            position,
            hours: hours.into(),
            objects: Vec::new(),
            unfinished: 0,
            frames: BTreeMap::new(),
            merge: Merge::new(bytes_max),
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
        match self.merge.pop() {
            Some(merge::Next::Item { key: id, item }) => {
                self.pass(id);
                if !self.erased.contains(&id) {
                    // The parser's message may quote a hook's content, so it is not passed on.
                    let line = serde_json::from_slice(&item.text)
                        .map_err(|_| self.objects[item.object].damaged("invalid line"))?;
                    return Ok(Next::Hook(line));
                }
            }
            Some(merge::Next::Read { run, from }) => match run.frame {
                Some(frame) => self.read_frame(store, run.object, frame, from)?,
                None => self.read_index(store, run.object, from)?,
            },
            None => match self.hours.pop_front() {
                Some(hour) => self.begin_hour(store, hour)?,
                None => return Ok(Next::End),
            },
        }
        Ok(Next::Nothing)
    }

    fn begin_hour(&mut self, store: &dyn BackupStore, hour: u64) -> Result<(), ArchiveError> {
        self.objects = self.list(store, hour)?.objects("", &self.period);
        let mut from = self.position.object.as_str();
        if self.objects.iter().all(|entry| entry.path != from) {
            // The object of the saved position no longer exists. An eviction may have replaced it with one whose name
            // differs only in the final hash, so the hash is left out of the comparison.
            from = from.rsplit_once('-').map_or(from, |(stem, _)| stem);
        }
        let passed_ms = self.position.last.as_ref().map_or(0, received_ms);
        (self.objects).retain(|entry| entry.path.as_str() >= from && entry.last_ms >= passed_ms);
        for (object, entry) in self.objects.iter_mut().enumerate() {
            entry.whole = self.whole.clone().filter(|_| layout::is_bucket(store));
            let frame = None;
            (self.merge).add_run(Run { object, frame }, first_id(entry.first_ms));
        }
        self.position.hour = hour;
        self.unfinished = 0;
        self.frames.clear();
        Ok(())
    }

    fn read_index(
        &mut self,
        store: &dyn BackupStore,
        object: usize,
        from: HookId,
    ) -> Result<(), ArchiveError> {
        let frames = self.objects[object].frames(store)?;
        for frame in (0..frames.len()).map(Some) {
            self.merge.add_run(Run { object, frame }, from);
        }
        (self.frames).retain(|open, _| self.objects[*open].last_ms >= received_ms(&from.0));
        self.frames.insert(object, frames);
        Ok(())
    }

    fn read_frame(
        &mut self,
        store: &dyn BackupStore,
        object: usize,
        number: usize,
        from: HookId,
    ) -> Result<(), ArchiveError> {
        let entry = &self.objects[object];
        let frames = (self.frames.get(&object))
            .ok_or_else(|| entry.damaged("it has a hook that is later than its name says"))?;
        let mut finished = 0;
        if entry.path == self.position.object {
            let before = frames[..number].iter().map(|frame| frame.hooks.len()).sum();
            finished = self.position.line.saturating_sub(before);
        }
        let text = entry.text(store, &frames[number])?;
        let lines = Line::split(&text).filter(|lines| lines.len() == frames[number].hooks.len());
        let lines =
            lines.ok_or_else(|| entry.damaged("a frame does not contain the indexed hooks"))?;
        let frame = Some(number);
        for (id, text) in lines.into_iter().skip(finished) {
            if id >= from
                && Some(id.0) > self.position.last
                && self.period.contains(&received_ms(&id.0))
            {
                let size = text.len() + LINE_OVERHEAD_BYTES;
                self.merge.add(Run { object, frame }, id, size, || {
                    let text = text.to_vec();
                    Unparsed { object, text }
                });
            }
        }
        Ok(())
    }

    /// Moves the position past a hook.
    fn pass(&mut self, id: HookId) {
        self.position.last = Some(id.0);
        let is_finished = |entry: &&Entry| entry.last_ms < received_ms(&id.0);
        let rest = self.objects[self.unfinished..].iter();
        self.unfinished += rest.take_while(is_finished).count();
        if let Some(entry) = self.objects.get(self.unfinished)
            && entry.path != self.position.object
        {
            (self.position.object, self.position.line) = (entry.path.clone(), 0);
        }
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

    /// About the size of the hook that the next step can return.
    pub(super) fn next_bytes(&self) -> usize {
        self.merge.peek().map_or(0, |line| line.text.len())
    }
}
