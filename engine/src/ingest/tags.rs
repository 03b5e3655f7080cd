//! The group of a new hook, and its place in a batch.

use ankusa_wal::HookId;

use crate::dedupe::DedupeKey;
use crate::routing::GroupKey;
use crate::syntax::{BATCH_ID, BATCH_ITEM};

/// Only the hooks of a source with `split` or `group_by` have this.
#[derive(Default)]
pub(super) struct Tags {
    pub(super) group: GroupKey,
    pub(super) element: Option<Element>,
    /// The batch comes from quarantine.
    pub(super) is_released: bool,
}

/// An element of a batch.
#[derive(Clone, Copy)]
pub(crate) struct Element {
    /// The id of the request, as text.
    pub(super) batch: [u8; 36],
    /// From 1.
    pub(crate) number: usize,
    count: usize,
}

impl Element {
    /// An upper bound on what its headers add to a record.
    pub(super) const RECORD_BYTES: usize = 128;

    /// The elements of the request `id`.
    pub(crate) fn all(id: HookId, count: usize) -> impl Iterator<Item = Element> {
        let mut batch = [0; 36];
        id.write_text(&mut batch);
        (1..=count).map(move |number| Element {
            batch,
            number,
            count,
        })
    }

    /// A dedupe key that only this element of this request has.
    pub(super) fn key(&self) -> Option<DedupeKey> {
        DedupeKey::of_bytes(
            &[
                &self.batch[..],
                b"/",
                itoa::Buffer::new().format(self.number).as_bytes(),
            ]
            .concat(),
        )
    }

    /// Visits the headers that link the element to its request.
    pub(crate) fn visit(&self, each: &mut dyn FnMut(&[u8], &[u8])) {
        let mut item = smallvec::SmallVec::<[u8; 16]>::new();
        item.extend_from_slice(itoa::Buffer::new().format(self.number).as_bytes());
        item.push(b'/');
        item.extend_from_slice(itoa::Buffer::new().format(self.count).as_bytes());
        each(BATCH_ID, &self.batch);
        each(BATCH_ITEM, &item);
    }
}
