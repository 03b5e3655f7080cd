//! Linked lists that share one array of 4-byte links, so that a waiting row costs no other memory.
//!
//! A *row* is the delivery of one hook to one sink. A *lane* is the queue of one sink on one shard.
//!
//! An *item* is a row, a lane or a tenant. It is identified by a small number, which is its index
//! in the array. Its link holds the next item of its list, or a marker: it is the last item, it is
//! on no list, or it is *held*. A row is held while it is in flight.
//!
//! Invariant: an item is on at most one list, and a held item is on none. The link shows that, so
//! assertions catch a row that is queued or started twice.
//!
//! The array grows in chunks, so growing never copies existing links. Runs on the shard's core.
//! Lanes and tenants wait on a `Fifo`. Rows wait on a `RowList` of the module `rows`, from which
//! any row can be removed.

mod rows;

pub(crate) use rows::{Place, Position, RowList};

/// On no list.
const FREE: u32 = u32::MAX;
/// On a list, as its last item.
const END: u32 = u32::MAX - 1;
/// On no list, but in use, such as a row in flight.
const HELD: u32 = u32::MAX - 2;
/// Item numbers must be below this value, so that they differ from the markers.
pub(crate) const ITEMS_MAX: u32 = 0xF000_0000;

const CHUNK_ITEMS: usize = 2 * 1024;

/// The link of every item, indexed by item number.
#[derive(Default)]
pub(crate) struct Links {
    chunks: Vec<Box<[u32]>>,
    /// The short pieces into which `rows` cuts its lists.
    runs: rows::Runs,
    /// The number of links that have been read.
    #[cfg(test)]
    reads: std::cell::Cell<usize>,
}

impl Links {
    /// True when the item is neither on a list nor held.
    pub(crate) fn is_free(&self, item: u32) -> bool {
        self.get(item) == FREE
    }

    /// True between [`Links::hold`] and [`Links::release`].
    pub(crate) fn is_held(&self, item: u32) -> bool {
        self.get(item) == HELD
    }

    /// Marks a free item as held.
    pub(crate) fn hold(&mut self, item: u32) {
        assert!(
            self.is_free(item),
            "item {item} is on a list or held already"
        );
        self.set(item, HELD);
    }

    /// Makes a held item free again.
    pub(crate) fn release(&mut self, item: u32) {
        assert!(self.is_held(item), "item {item} is not held");
        self.set(item, FREE);
    }

    /// The memory used, in bytes.
    #[cfg(test)]
    pub(crate) fn bytes(&self) -> usize {
        self.chunks.len() * CHUNK_ITEMS * size_of::<u32>()
            + self.chunks.capacity() * size_of::<Box<[u32]>>()
            + self.runs.bytes()
    }

    fn get(&self, item: u32) -> u32 {
        #[cfg(test)]
        self.reads.set(self.reads.get() + 1);
        let at = item as usize;
        self.chunks
            .get(at / CHUNK_ITEMS)
            .map_or(FREE, |chunk| chunk[at % CHUNK_ITEMS])
    }

    #[cold]
    fn grow(&mut self) {
        self.chunks.push(vec![FREE; CHUNK_ITEMS].into_boxed_slice());
    }

    #[inline]
    fn set(&mut self, item: u32, link: u32) {
        assert!(item < ITEMS_MAX, "item number {item} is taken by a mark");
        let at = item as usize;
        while self.chunks.len() <= at / CHUNK_ITEMS {
            self.grow();
        }
        self.chunks[at / CHUNK_ITEMS][at % CHUNK_ITEMS] = link;
    }
}

/// A first-in first-out list: the lanes of a tenant that wait for a turn to start a row, or the tenants
/// that do.
pub(crate) struct Fifo {
    head: u32,
    tail: u32,
    count: u32,
}

impl Default for Fifo {
    fn default() -> Fifo {
        Fifo {
            head: END,
            tail: END,
            count: 0,
        }
    }
}

impl Fifo {
    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(crate) fn head(&self) -> Option<u32> {
        (self.head != END).then_some(self.head)
    }

    /// Appends a free item.
    pub(crate) fn push(&mut self, links: &mut Links, item: u32) {
        assert!(
            links.is_free(item),
            "item {item} is on a list or held already"
        );
        links.set(item, END);
        if self.head == END {
            self.head = item;
        } else {
            links.set(self.tail, item);
        }
        self.tail = item;
        self.count += 1;
    }

    /// Removes the first item, which becomes free.
    pub(crate) fn pop(&mut self, links: &mut Links) -> Option<u32> {
        let item = self.head()?;
        self.head = links.get(item);
        if self.head == END {
            self.tail = END;
        }
        links.set(item, FREE);
        self.count -= 1;
        Some(item)
    }

    /// Moves the first item to the end.
    pub(crate) fn rotate(&mut self, links: &mut Links) {
        if self.count > 1
            && let Some(item) = self.pop(links)
        {
            self.push(links, item);
        }
    }
}
