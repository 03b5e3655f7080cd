//! Log-linear histogram buckets, four per power of two. All families use the same buckets.
//!
//! From 16 to 2^27 units (for microseconds, 16 µs to 134 s), adjacent bounds are at most 25% apart, so a
//! percentile is overestimated by at most 25%. The bounds are fixed, so histograms from different cores,
//! nodes and versions can be added. Pure.

/// Base-2 logarithm of the number of buckets per power of two.
const SUB_BITS: u32 = 2;
const SUBS: u32 = 1 << SUB_BITS;
/// Values up to two to this power go into the first bucket.
const FIRST_BITS: u32 = 4;
/// Values above two to this power go into the last bucket.
const LAST_BITS: u32 = 27;

/// The number of buckets, including `+Inf`.
pub(crate) const BUCKETS_COUNT: usize = (1 + (LAST_BITS - FIRST_BITS) * SUBS + 1) as usize;

/// The bucket that counts `value`: the first whose upper bound is at or above it.
pub(crate) fn bucket_of(value: u64) -> usize {
    if value <= 1 << FIRST_BITS {
        return 0;
    }
    // Upper bounds are inclusive, so classify `value - 1`.
    let below = value - 1;
    let octave = 63 - below.leading_zeros();
    if octave >= LAST_BITS {
        return BUCKETS_COUNT - 1;
    }
    let sub = (below >> (octave - SUB_BITS)) as u32 & (SUBS - 1);
    (1 + (octave - FIRST_BITS) * SUBS + sub) as usize
}

/// The upper bound of a bucket, inclusive; `None` for the last.
pub(crate) fn upper_bound(bucket: usize) -> Option<u64> {
    if bucket >= BUCKETS_COUNT - 1 {
        return None;
    }
    if bucket == 0 {
        return Some(1 << FIRST_BITS);
    }
    let (octave, sub) = (
        (bucket as u32 - 1) / SUBS + FIRST_BITS,
        (bucket as u32 - 1) % SUBS,
    );
    Some((1u64 << octave) + (u64::from(sub) + 1) * (1 << (octave - SUB_BITS)))
}
