//! Visits the dead letters of a shard by their time of receipt, with limited memory. Runs on the shard's core.
//!
//! The store lists dead letters by their time of death. A *walk* therefore reads that list once, only to find the
//! oldest letter in each *block* of 128 hook slots. A [`Merge`] then reads a block again when its oldest letter is the
//! next to be sent.
//!
//! A *letter* is one dead delivery. A hook's *stamp* is the number in its ID that orders the hooks of all shards.

use std::collections::VecDeque;

use ankusa_routing::order::stamp_of;
use ankusa_runtime::merge::{Merge, Next};
use ankusa_wal::state::{DeadCursor, DeadLetter, HookSlot, Row};
use ankusa_wal::{Disk, HookId, Host, Seq, SinkNo, State, Store, planted};

use super::job::Page;
use crate::scan::dead_letters::{died_ms, received_ms};

/// The rows that are examined before other tasks may run.
const SLICE_ROWS: usize = 2048;
const BLOCK_SLOTS: u32 = 128;
/// The limit on the letters that wait in the merge.
const SORTED_MAX: usize = 65_536;

/// The dead delivery of one hook to one sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Letter {
    /// The [`sort_key`] of `id`.
    key: HookId,
    pub(super) id: HookId,
    pub(super) seq: Seq,
    pub(super) sink: SinkNo,
}

/// Returns the ID with its upper half replaced by its stamp. An ordered sink ranks hooks by their stamps, so a job must
/// send them in that order. Plain IDs sort differently: the hooks of a split request come before all other hooks of
/// their millisecond.
fn sort_key(mut id: HookId) -> HookId {
    let stamp = stamp_of(id);
    id.0[..8].copy_from_slice(&stamp.to_be_bytes());
    id
}

/// What a job does with a dead letter that matches its filters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Send,
    /// It has no destination, and counts as skipped.
    Skip,
    Ignore,
}

/// Gives the verdict on a selected row.
pub(super) type Judge<'a> = &'a dyn Fn(&State, Row) -> Verdict;

/// A job's position among the dead letters. It is not stored, so a restart begins a new walk.
pub(super) struct Walk {
    /// The position in the store's list of dead letters. `None` after the whole list has been read.
    cursor: Option<DeadCursor>,
    merge: Merge<Letter, u32, ()>,
    /// The next letters to send.
    ready: VecDeque<Letter>,
    /// The letters that were skipped since the caller has last reset this.
    pub(super) skipped: u64,
    /// The same for the mismatches that the job does not name. Only a dry run counts them, because a job that selects
    /// only by name stores no further count.
    pub(super) mismatches: u64,
}

impl Default for Walk {
    fn default() -> Walk {
        Walk {
            cursor: Some(DeadCursor::NEWEST),
            merge: Merge::new(SORTED_MAX),
            ready: VecDeque::new(),
            skipped: 0,
            mismatches: 0,
        }
    }
}

impl Walk {
    pub(super) fn is_ended(&self) -> bool {
        self.cursor.is_none() && self.merge.is_empty() && self.ready.is_empty()
    }

    /// Finds the next `page.limit` letters. A dry run does only one slice of that, so that it can stop in time.
    pub(super) async fn look_ahead<D: Disk>(
        &mut self,
        store: &Store<D>,
        host: &dyn Host,
        page: &Page,
        judge: Judge<'_>,
    ) {
        while self.ready.len() < page.limit && (self.cursor.is_some() || !self.merge.is_empty()) {
            match self.cursor {
                Some(cursor) => self.list_slice(&store.state(), cursor, page, judge),
                None => self.merge_slice(&store.state(), page, judge),
            }
            if page.dry_run {
                break;
            }
            ankusa_routing::yield_if_due(host).await;
        }
    }

    /// The sort keys of the letters that [`Walk::look_ahead`] has found.
    pub(super) fn upcoming(&self) -> Vec<HookId> {
        self.ready.iter().map(|letter| letter.key).collect()
    }

    /// Takes the next letter that `look_ahead` has found and that is not after `page.until`. Each is checked again,
    /// because the store can have changed since it was found.
    pub(super) fn next(
        &mut self,
        state: &State,
        page: &Page,
        judge: Judge<'_>,
    ) -> Option<(Letter, Row)> {
        loop {
            let letter = self.ready.pop_front_if(|letter| page.reaches(letter.key))?;
            if let Some(row) = self.row_to_send(state, letter, page, judge) {
                return Some((letter, row));
            }
        }
    }

    /// Makes a letter the next one again.
    pub(super) fn put_back(&mut self, letter: Letter) {
        self.ready.push_front(letter);
    }

    fn list_slice(&mut self, state: &State, cursor: DeadCursor, page: &Page, judge: Judge<'_>) {
        let (rows, next) = state.dead_letters(cursor, SLICE_ROWS);
        self.cursor = (rows.len() == SLICE_ROWS).then_some(next);
        for row in rows.into_iter().map(|row| state.row(row)) {
            match selected(state, page, row) {
                // A count needs no order.
                Some(letter) if page.dry_run || planted!(ReplayNewestFirst) => {
                    self.make_ready(state, letter, page, judge);
                }
                Some(letter) => self.merge.add_run(row.slot.0 / BLOCK_SLOTS, letter),
                None if page.dry_run && matching(state, page, row).is_some() => {
                    self.mismatches += u64::from(judge(state, row) != Verdict::Ignore);
                }
                None => {}
            }
        }
    }

    fn merge_slice(&mut self, state: &State, page: &Page, judge: Judge<'_>) {
        let mut examined = 0;
        while examined < SLICE_ROWS && self.ready.len() < page.limit {
            match self.merge.pop() {
                Some(Next::Item { key: letter, .. }) => {
                    examined += 1;
                    self.make_ready(state, letter, page, judge);
                }
                Some(Next::Read { run: block, from }) => {
                    examined += BLOCK_SLOTS as usize;
                    let slots = (block * BLOCK_SLOTS..(block + 1) * BLOCK_SLOTS).map(HookSlot);
                    let slots = slots.filter(|slot| state.hook(*slot).is_some());
                    let rows = slots.flat_map(|slot| state.rows(slot));
                    let letters = rows.filter_map(|row| selected(state, page, state.row(row)));
                    for letter in letters.filter(|letter| *letter >= from) {
                        self.merge.add(block, letter, 1, || ());
                    }
                }
                None => break,
            }
        }
    }

    fn make_ready(&mut self, state: &State, letter: Letter, page: &Page, judge: Judge<'_>) {
        if self.row_to_send(state, letter, page, judge).is_some() {
            self.ready.push_back(letter);
        }
    }

    fn row_to_send(
        &mut self,
        state: &State,
        letter: Letter,
        page: &Page,
        judge: Judge<'_>,
    ) -> Option<Row> {
        let row = state.row(state.row_of(letter.seq, letter.sink)?);
        selected(state, page, row)?;
        let verdict = judge(state, row);
        self.skipped += u64::from(verdict == Verdict::Skip);
        (verdict == Verdict::Send).then_some(row)
    }
}

/// Like [`matching`], without the mismatches that the job does not name.
pub(super) fn selected(state: &State, page: &Page, row: Row) -> Option<Letter> {
    matching(state, page, row).filter(|letter| page.selection.may_send(letter.id, row.state))
}

/// The letter of a row that matches the job's filters, and was dead when the job started.
fn matching(state: &State, page: &Page, row: Row) -> Option<Letter> {
    let DeadLetter { at_s, reason } = row.state.dead_letter()?;
    let (wanted, hook, name) = (
        &page.selection,
        state.hook(row.slot)?,
        state.names().get(row.sink)?,
    );
    let is_selected = u64::from(at_s) * 1000 <= page.started_at_ms
        && wanted.has_hook(hook.id, received_ms(&hook.id.0))
        && wanted.has_source(&name.tenant, &name.source)
        && wanted.has_sink(&name.name)
        && wanted.has_dead_code(reason)
        && wanted.died_period().contains(&died_ms(at_s, &hook.id.0));
    is_selected.then_some(Letter {
        key: sort_key(hook.id),
        id: hook.id,
        seq: hook.seq,
        sink: row.sink,
    })
}
