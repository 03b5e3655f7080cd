//! Two interleaved streams of the SHA instructions. A single stream waits for the result of each instruction.

#![expect(
    unsafe_code,
    reason = "std does not convert between arrays and vectors"
)]

use std::arch::x86_64::*;
use std::mem::transmute;

use super::rounds::K;
use crate::Block;
use crate::scheduler::{Blocks, State};

pub(super) const LANES: usize = 2;

/// The places of the hash's words in the two registers, from the lowest element.
const ABEF: [usize; 4] = [5, 4, 1, 0];
const CDGH: [usize; 4] = [7, 6, 3, 2];

#[derive(Clone, Copy)]
struct Hash {
    abef: __m128i,
    cdgh: __m128i,
}

#[target_feature(enable = "sha,sse4.1")]
pub(super) fn compress(state: &mut State<LANES>, blocks: &Blocks<'_, LANES>) {
    let mut hashes: [Hash; LANES] = std::array::from_fn(|lane| Hash {
        abef: from_words(ABEF.map(|word| state[word][lane])),
        cdgh: from_words(CDGH.map(|word| state[word][lane])),
    });
    for (first, second) in blocks[0].iter().zip(blocks[1]) {
        let mut schedules = [load(first), load(second)];
        let mut working = hashes;
        super::rounds::sixteen_times!(|group| {
            four_rounds(&mut working[0], &mut schedules[0], group);
            four_rounds(&mut working[1], &mut schedules[1], group);
        });
        for (hash, added) in hashes.iter_mut().zip(working) {
            hash.abef = _mm_add_epi32(hash.abef, added.abef);
            hash.cdgh = _mm_add_epi32(hash.cdgh, added.cdgh);
        }
    }
    for (lane, hash) in hashes.into_iter().enumerate() {
        for (places, vector) in [(ABEF, hash.abef), (CDGH, hash.cdgh)] {
            for (word, value) in places.into_iter().zip(to_words(vector)) {
                state[word][lane] = value;
            }
        }
    }
}

#[target_feature(enable = "sse4.1")]
#[inline]
fn load(block: &Block) -> [__m128i; 4] {
    let big_endian = _mm_set_epi32(0x0c0d0e0f, 0x08090a0b, 0x04050607, 0x00010203);
    let mut words = from_bytes(*block);
    for vector in &mut words {
        *vector = _mm_shuffle_epi8(*vector, big_endian);
    }
    words
}

/// `schedule` has the words of the next sixteen rounds.
#[target_feature(enable = "sha,sse4.1")]
#[inline]
fn four_rounds(hash: &mut Hash, schedule: &mut [__m128i; 4], group: usize) {
    let [first, second, third, fourth] = *schedule;
    let input = _mm_add_epi32(first, from_words(K.as_chunks().0[group]));
    hash.cdgh = _mm_sha256rnds2_epu32(hash.cdgh, hash.abef, input);
    hash.abef = _mm_sha256rnds2_epu32(hash.abef, hash.cdgh, _mm_unpackhi_epi64(input, input));
    let partial = _mm_add_epi32(
        _mm_sha256msg1_epu32(first, second),
        _mm_alignr_epi8::<4>(fourth, third),
    );
    *schedule = [second, third, fourth, _mm_sha256msg2_epu32(partial, fourth)];
}

fn from_bytes(block: Block) -> [__m128i; 4] {
    // SAFETY: both types have the same size, and every bit pattern is valid.
    unsafe { transmute(block) }
}

fn from_words(words: [u32; 4]) -> __m128i {
    // SAFETY: as above.
    unsafe { transmute(words) }
}

fn to_words(vector: __m128i) -> [u32; 4] {
    // SAFETY: as above.
    unsafe { transmute(vector) }
}
