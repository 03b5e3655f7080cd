//! Derives the id of a batch's element from the id of its request. Pure.
//!
//! Every node that splits a request gives its elements the same ids, and an id alone shows whether its request
//! was erased. Ids are stored, so the layout must not change. It is that of a UUIDv7:
//!
//! | Bits | Content |
//! |---|---|
//! | 64 | The request's time, version and counter, with the counter's highest bit cleared |
//! | 2 | The variant |
//! | 14 | The element's index, so that elements sort in their order |
//! | 4 | The upper part of the *tag*, a hash of the request's id |
//! | 12 | The upper part of the body's fingerprint. The bucket of a group replaces it. |
//! | 20 | The rest of the tag |
//! | 12 | The rest of the fingerprint |
//!
//! In a batch of more than 16,384 elements, the 14 bits have only the upper part of the index. Its lowest 12 bits
//! replace the upper part of the fingerprint, so such an element has no room for a group.
//!
//! Two requests of one core never share the first 64 bits. Requests of different cores in the same millisecond
//! share both these and the tag with a probability of 1 in 2^32.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use ankusa_wal::{HookId, planted};

/// Set in the id of every request since release 0.3.0.
const REQUEST_BIT: u128 = 1 << 75;
const VERSION: u128 = 0xF << 76;
const ALIAS_VERSION: u128 = 8 << 76;
const LOWER_HALF: u128 = u64::MAX as u128;
const VARIANT: u128 = 1 << 63;
const TAG: u128 = 0xF000_FFFF_F000;
/// The most elements whose index fits its 14 bits, so that the ID has room for a group.
pub const GROUPED_ELEMENTS_MAX: usize = 1 << 14;
/// The highest value of those bits in a larger batch, which has at most 100,001 hooks.
const WIDE_INDEX_MAX: u128 = 100_000 >> 12;

fn bits(id: HookId) -> u128 {
    u128::from_be_bytes(id.0)
}

fn tag(request: HookId) -> u128 {
    u128::from(siphasher::sip::SipHasher13::new().hash(&request.0)) & TAG
}

/// The id of the element at `index` among `count`.
pub fn derive(request: HookId, index: usize, count: usize, fingerprint: u32) -> HookId {
    let position = match count > GROUPED_ELEMENTS_MAX {
        true => ((index >> 12) as u128) << 48 | (index as u128 & 0xFFF) << 32,
        false => (index as u128) << 48 | u128::from(fingerprint >> 12 & 0xFFF) << 32,
    };
    let upper = bits(request) & !LOWER_HALF & !REQUEST_BIT;
    HookId(
        (upper | VARIANT | position | tag(request) | u128::from(fingerprint & 0xFFF)).to_be_bytes(),
    )
}

/// Stands for a hook in a dedupe key that is not its own. It differs in the UUID version, which is 7 in every hook's id.
pub fn alias(id: HookId) -> HookId {
    HookId((bits(id) & !VERSION | ALIAS_VERSION).to_be_bytes())
}

pub fn is_alias(id: HookId) -> bool {
    bits(id) & VERSION == ALIAS_VERSION
}

/// The hook that the holder of a dedupe key is, or stands for.
pub fn without_alias(id: HookId) -> HookId {
    match is_alias(id) {
        true => HookId((bits(id) & !VERSION | 7 << 76).to_be_bytes()),
        false => id,
    }
}

/// Whether the id has this layout. The ids of releases up to 0.2.0 look the same.
pub fn is_derived(id: HookId) -> bool {
    bits(id) & REQUEST_BIT == 0
}

/// The bits that an element has in common with the others of its request. For any other hook, all bits.
#[inline]
pub(crate) fn shared_bits(id: HookId) -> u128 {
    match is_derived(id) {
        true => bits(id) & (!LOWER_HALF | TAG),
        false => bits(id),
    }
}

/// The lowest 24 bits of the fingerprint in the id of an element or a request.
pub fn fingerprint(id: HookId) -> u32 {
    match is_derived(id) {
        true => (bits(id) >> 20 & 0xFF_F000 | bits(id) & 0xFFF) as u32,
        false => (bits(id) & 0xFF_FFFF) as u32,
    }
}

/// Whether only the lowest 12 bits of [`fingerprint`] can be trusted, because the others may be a part of the index.
/// An ID does not show the size of its batch, so this also holds for the first elements of a small one.
pub fn may_have_wide_index(id: HookId) -> bool {
    is_derived(id) && bits(id) >> 48 & 0x3FFF <= WIDE_INDEX_MAX
}

/// Whether `ids_in` yields the request of the element `id`.
fn has_request<'a, I: Iterator<Item = &'a HookId>>(
    id: HookId,
    ids_in: impl FnOnce(RangeInclusive<HookId>) -> I,
) -> bool {
    let last = bits(id) | REQUEST_BIT | LOWER_HALF;
    let [first, last] = [last & !LOWER_HALF, last].map(|bits| HookId(bits.to_be_bytes()));
    is_derived(id)
        && ids_in(first..=last).any(|request| tag(*request) == bits(id) & TAG)
        && !planted!(ErasureIgnoresElements)
}

/// Whether the sorted list `erased` has the hook `id`, or the request of which it is an element.
pub fn covers(erased: &[HookId], id: HookId) -> bool {
    // An erasure asks this of every stored hook, and the time alone excludes most. An element has that of its request.
    let time = |id: &HookId| bits(*id) >> 80;
    let span = erased.first().zip(erased.last());
    if !span.is_some_and(|(first, last)| (time(first)..=time(last)).contains(&time(&id))) {
        return false;
    }
    erased.binary_search(&id).is_ok()
        || has_request(id, |range| {
            let from = erased.partition_point(|id| id < range.start());
            erased[from..]
                .iter()
                .take_while(move |id| *id <= range.end())
        })
}

/// The range that has the IDs of all elements of `request`, among others.
pub fn elements_of(request: HookId) -> RangeInclusive<HookId> {
    let first = bits(request) & !LOWER_HALF & !REQUEST_BIT;
    HookId(first.to_be_bytes())..=HookId((first | LOWER_HALF).to_be_bytes())
}

/// Whether the sorted `ids` have an element of `request`.
pub fn has_element_of(ids: &[HookId], request: HookId) -> bool {
    let range = elements_of(request);
    let from = ids.partition_point(|id| id < range.start());
    let mut near = ids[from..].iter().take_while(|id| range.contains(id));
    near.any(|id| covers(&[request], *id))
}

/// Like [`has_element_of`], for a set.
pub fn set_has_element_of(ids: &BTreeSet<HookId>, request: HookId) -> bool {
    let mut near = ids.range(elements_of(request));
    near.any(|id| covers(&[request], *id))
}

/// Like [`covers`], for a set.
pub fn set_covers(ids: &BTreeSet<HookId>, id: HookId) -> bool {
    ids.contains(&id) || has_request(id, |range| ids.range(range))
}

/// The ids of erased hooks and requests.
#[derive(Clone, Debug, Default)]
pub struct ErasedSet(pub BTreeSet<HookId>);

impl ErasedSet {
    /// See [`covers`].
    pub fn contains(&self, id: &HookId) -> bool {
        set_covers(&self.0, *id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUEST: u128 = 0x019b_5414_7a10_78ff_8c00_5d2e_9a41_b7c6;

    #[test]
    fn elements_sort_in_order_and_are_covered_only_by_themselves_and_their_request() {
        let [request, other] = [REQUEST, REQUEST + 1].map(|bits| HookId(bits.to_be_bytes()));
        for count in [3, GROUPED_ELEMENTS_MAX, GROUPED_ELEMENTS_MAX + 1] {
            let ids = Vec::from_iter((0..count).map(|at| derive(request, at, count, !(at as u32))));
            assert!(ids.is_sorted_by(|a, b| a < b));
            assert!(ids.iter().all(|id| covers(&[request, other], *id)));
            assert!(!ids.iter().any(|id| covers(&[other], *id)));
            assert!(!covers(&ids[1..], ids[0]) && !covers(&ids, request));
            assert!(ErasedSet([request].into()).contains(&ids[2]));
        }
    }

    #[test]
    fn every_element_of_a_wide_batch_is_known_to_lack_a_part_of_its_fingerprint() {
        let id = |index, count| derive(HookId(REQUEST.to_be_bytes()), index, count, 0xAB_CDEF);
        for index in [0, 4_096, 100_000] {
            assert!(may_have_wide_index(id(index, 100_001)));
            assert_eq!(fingerprint(id(index, 100_001)) & 0xFFF, 0xDEF);
        }
        assert!(!may_have_wide_index(id(25, 26)));
    }

    #[test]
    fn the_layout_is_fixed() {
        let id = derive(HookId(REQUEST.to_be_bytes()), 5, 6, 0x12AB_CDEF);
        assert_eq!(id.to_string(), "019b5414-7a10-70ff-8005-6abc81290def");
        assert_eq!(fingerprint(id), 0xAB_CDEF);
    }
}
