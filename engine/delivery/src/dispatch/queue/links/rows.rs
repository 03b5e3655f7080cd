//! Lists of rows from which any row can be removed in constant time, without a second link per row.
//!
//! A *row* is the delivery of one hook to one sink. A *lane* is the queue of one sink on one shard.
//!
//! An erasure or a cancellation must take a row out of a list that can have millions. A list is
//! therefore cut into *runs* of at most [`RUN_ROWS`] rows, and only the runs are doubly linked.
//! Within a run, each row links to the next.
//!
//! Each row has one link, in the array `Links`. A value below `ITEMS_MAX` is the next row. The
//! markers `FREE` and `HELD` mean that the row is on no list; a held row is in flight. `END` stands
//! for no row or no run.
//!
//! Invariant: the last row of a run links to the run itself, as [`ITEMS_MAX`] plus its number. A
//! short walk from any row therefore finds its run, and from there its list and the row before it.
//!
//! Runs on the shard's core.

use ankusa_wal::SinkNo;

use super::{END, FREE, HELD, ITEMS_MAX, Links};

const RUN_ROWS: u16 = 128;

/// Identifies a list: a slot of a timer wheel, whose rows wait for their due time, or a bucket in
/// one of a lane's queues. A *bucket* has the rows that are ready to start and whose groups have
/// the same hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Ready {
        sink: SinkNo,
        queue: u8,
        bucket: u16,
    },
    Timer {
        wheel: u16,
        level: u8,
        slot: u16,
    },
}

/// Where a row is on its list. It is valid until that list changes.
#[derive(Clone, Copy)]
pub(crate) struct Position {
    pub(crate) place: Place,
    row: u32,
    run: u32,
}

/// A piece of a list. `head` and `tail` are rows, and `previous` and `next` are runs or [`END`].
#[derive(Clone, Copy)]
struct Run {
    head: u32,
    tail: u32,
    previous: u32,
    next: u32,
    count: u16,
    place: Place,
}

/// The runs of all lists.
#[derive(Default)]
pub(super) struct Runs {
    all: Vec<Run>,
    free: Vec<u32>,
}

impl Runs {
    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.all.capacity() * size_of::<Run>() + self.free.capacity() * size_of::<u32>()
    }

    /// The run with this number. `None` for [`END`].
    fn get(&mut self, run: u32) -> Option<&mut Run> {
        self.all.get_mut(run as usize)
    }
}

impl Links {
    /// Finds a row, unless it is free or held.
    pub(crate) fn find(&self, row: u32) -> Option<Position> {
        let mut link = self.get(row);
        while link < ITEMS_MAX {
            link = self.get(link);
        }
        let run = (link < HELD).then(|| link - ITEMS_MAX)?;
        Some(Position {
            place: self.runs.all[run as usize].place,
            row,
            run,
        })
    }
}

/// The ready rows of a bucket, or the rows of a timer slot.
#[derive(Clone, Copy)]
pub(crate) struct RowList {
    head: u32,
    first_run: u32,
    last_run: u32,
}

impl Default for RowList {
    fn default() -> RowList {
        RowList {
            head: END,
            first_run: END,
            last_run: END,
        }
    }
}

impl RowList {
    pub(crate) fn is_empty(&self) -> bool {
        self.head == END
    }

    pub(crate) fn head(&self) -> Option<u32> {
        (!self.is_empty()).then_some(self.head)
    }

    pub(crate) fn push_back(&mut self, links: &mut Links, row: u32, place: Place) {
        assert!(links.is_free(row), "row {row} is on a list or held already");
        let Some(run) = links
            .runs
            .get(self.last_run)
            .filter(|run| run.count < RUN_ROWS)
        else {
            return self.add_run(links, row, place, self.last_run, END);
        };
        run.count += 1;
        let tail = std::mem::replace(&mut run.tail, row);
        links.set(tail, row);
        links.set(row, ITEMS_MAX + self.last_run);
    }

    pub(crate) fn push_front(&mut self, links: &mut Links, row: u32, place: Place) {
        assert!(links.is_free(row), "row {row} is on a list or held already");
        let Some(run) = links
            .runs
            .get(self.first_run)
            .filter(|run| run.count < RUN_ROWS)
        else {
            return self.add_run(links, row, place, END, self.first_run);
        };
        run.count += 1;
        run.head = row;
        links.set(row, std::mem::replace(&mut self.head, row));
    }

    /// Removes the first row, which becomes free.
    pub(crate) fn pop(&mut self, links: &mut Links) -> Option<u32> {
        let row = self.head()?;
        self.unlink(links, row, self.first_run);
        Some(row)
    }

    /// Removes a row of this list, which becomes free.
    pub(crate) fn remove(&mut self, links: &mut Links, at: Position) {
        self.unlink(links, at.row, at.run);
    }

    /// Removes a row from the run `no`, and frees the run if that was its last row.
    fn unlink(&mut self, links: &mut Links, row: u32, no: u32) {
        let (mut run, after) = (links.runs.all[no as usize], links.get(row));
        links.set(row, FREE);
        run.count -= 1;
        if run.count == 0 {
            links.runs.free.push(no);
            return self.join(&mut links.runs, run.previous, run.next);
        }
        if run.head == row {
            run.head = after;
        } else {
            let mut before = run.head;
            while links.get(before) != row {
                before = links.get(before);
            }
            links.set(before, after);
            if run.tail == row {
                run.tail = before;
            }
        }
        if self.head == row {
            self.head = after;
        }
        links.runs.all[no as usize] = run;
    }

    fn add_run(&mut self, links: &mut Links, row: u32, place: Place, previous: u32, next: u32) {
        let runs = &mut links.runs;
        let run = Run {
            head: row,
            tail: row,
            previous,
            next,
            count: 1,
            place,
        };
        let no = runs.free.pop().unwrap_or(runs.all.len() as u32);
        assert!(no < HELD - ITEMS_MAX, "too many lists of rows");
        match runs.get(no) {
            Some(free) => *free = run,
            None => runs.all.push(run),
        }
        self.join(runs, previous, no);
        self.join(runs, no, next);
        links.set(row, ITEMS_MAX + no);
    }

    /// Makes two runs adjacent. Either can be [`END`].
    fn join(&mut self, runs: &mut Runs, previous: u32, next: u32) {
        match runs.get(previous) {
            Some(run) => run.next = next,
            None => {
                (self.first_run, self.head) = (next, runs.get(next).map_or(END, |run| run.head))
            }
        }
        match runs.get(next) {
            Some(run) => run.previous = previous,
            None => self.last_run = previous,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    #[test]
    fn lists_keep_their_order_and_a_removal_reads_one_run() {
        let (links, world) = (&mut Links::default(), ankusa_wal::sim::SimWorld::new(1));
        let mut lists = [(); 2].map(|()| (RowList::default(), VecDeque::new()));
        for step in 0..30_000 {
            let (row, is_growing) = ((world.random() % 3_000) as u32, step / 5_000 % 2 == 0);
            let (list, model) = &mut lists[row as usize % 2];
            let place = Place::Timer {
                wheel: 0,
                level: 0,
                slot: row as u16 % 2,
            };
            links.reads.set(0);
            match links.find(row) {
                Some(at) => {
                    assert_eq!(at.place, place);
                    list.remove(links, at);
                    model.retain(|other| *other != row);
                }
                None if !is_growing => assert_eq!(list.pop(links), model.pop_front()),
                None if step % 3 == 0 => {
                    list.push_front(links, row, place);
                    model.push_front(row);
                }
                None => {
                    list.push_back(links, row, place);
                    model.push_back(row);
                }
            }
            assert!(links.reads.get() <= 2 * usize::from(RUN_ROWS));
            assert_eq!(list.head(), model.front().copied());
        }
        assert_eq!(links.runs.free.len(), links.runs.all.len());
    }
}
