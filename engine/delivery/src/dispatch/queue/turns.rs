//! A queue of rows in which the groups take turns, so that one busy group does not delay the
//! others.
//!
//! A *row* is the delivery of one hook to one sink.
//!
//! A group is the hooks with the same value of `group_by`. Each group is hashed into a *bucket*,
//! which is first in, first out. After each row, the next bucket has its turn. Two groups in one
//! bucket share their turns. That affects only fairness: `debounce` and `ordered` compare the full
//! values, before a row gets here.
//!
//! Invariant: no bucket is kept without rows, except the current one of an empty queue. Runs on the
//! shard's core.

use std::collections::VecDeque;

use super::links::{Links, Place, Position, RowList};

/// The bucket of all rows of a source without `group_by`.
pub(crate) const NO_GROUP: u16 = u16::MAX;

#[derive(Default)]
struct Bucket {
    number: u16,
    rows: RowList,
}

/// The current bucket is stored inline, so a queue with one bucket allocates nothing.
#[derive(Default)]
pub(crate) struct Turns {
    /// The bucket whose turn it is. Its list is empty only if the queue is.
    current: Bucket,
    others: Option<Box<Others>>,
    count: u32,
}

/// The buckets that wait for their turn.
#[derive(Default)]
struct Others {
    order: VecDeque<u16>,
    /// No list is empty.
    lists: foldhash::HashMap<u16, RowList>,
}

impl Turns {
    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(crate) fn head(&self) -> Option<u32> {
        self.current.rows.head()
    }

    /// The first row of each bucket, in no particular order.
    pub(crate) fn heads(&self) -> impl Iterator<Item = u32> {
        let others = self.others.iter().flat_map(|others| others.lists.values());
        others.chain([&self.current.rows]).filter_map(RowList::head)
    }

    pub(crate) fn push(&mut self, links: &mut Links, row: u32, bucket: u16, place: Place) {
        self.count += 1;
        if self.count == 1 || bucket == self.current.number {
            self.current.number = bucket;
            return self.current.rows.push_back(links, row, place);
        }
        let others = self.others.get_or_insert_default();
        let list = others.lists.entry(bucket).or_default();
        others.order.extend(list.is_empty().then_some(bucket));
        list.push_back(links, row, place);
    }

    pub(crate) fn pop(&mut self, links: &mut Links) -> Option<u32> {
        let row = self.current.rows.pop(links)?;
        self.count -= 1;
        self.pass_turn();
        Some(row)
    }

    /// Makes the next bucket the current one, if there is another.
    fn pass_turn(&mut self) {
        let Some(others) = &mut self.others else {
            return;
        };
        let Some((number, rows)) = others
            .order
            .pop_front()
            .and_then(|next| others.lists.remove_entry(&next))
        else {
            // Frees the table that a large backlog needed.
            self.others.take_if(|others| others.order.capacity() > 256);
            return;
        };
        let served = std::mem::replace(&mut self.current, Bucket { number, rows });
        if !served.rows.is_empty() {
            others.order.push_back(served.number);
            others.lists.insert(served.number, served.rows);
        }
    }

    /// Removes a row of `bucket`.
    pub(crate) fn remove(&mut self, links: &mut Links, at: Position, bucket: u16) {
        self.count -= 1;
        if bucket == self.current.number {
            self.current.rows.remove(links, at);
            if self.current.rows.is_empty() {
                self.pass_turn();
            }
        } else if let Some(others) = &mut self.others
            && let Some(list) = others.lists.get_mut(&bucket)
        {
            list.remove(links, at);
            if list.is_empty()
                && let Some(turn) = others.order.iter().position(|other| *other == bucket)
            {
                others.lists.remove(&bucket);
                others.order.remove(turn);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_take_turns_whichever_rows_are_removed() {
        let rows = [10, 11, 12, 20, 30, 31];
        let place = Place::Timer {
            wheel: 0,
            level: 0,
            slot: 0,
        };
        for removed in 0..1 << rows.len() {
            let (links, mut turns) = (&mut Links::default(), Turns::default());
            rows.iter()
                .for_each(|row| turns.push(links, *row, *row as u16 / 10, place));
            let is_kept = |row| {
                rows.iter()
                    .position(|other| *other == row)
                    .is_some_and(|at| removed >> at & 1 == 0)
            };
            for row in rows {
                if let Some(at) = links.find(row).filter(|_| !is_kept(row)) {
                    turns.remove(links, at, row as u16 / 10);
                }
            }
            let kept = Vec::from_iter(rows.into_iter().filter(|row| is_kept(*row)));
            let mut expected = kept.clone();
            expected.sort_by_key(|row| {
                kept.iter()
                    .filter(|other| (row / 10 * 10..*row).contains(other))
                    .count()
            });
            assert_eq!(turns.count() as usize, kept.len());
            assert_eq!(
                Vec::from_iter(std::iter::from_fn(|| turns.pop(links))),
                expected
            );
        }
    }
}
