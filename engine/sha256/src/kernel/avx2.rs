//! Eight lanes with AVX2.

#![expect(
    unsafe_code,
    reason = "std does not convert between arrays and vectors"
)]

use std::arch::x86_64::*;
use std::mem::transmute;

use crate::scheduler::{Blocks, State};

pub(super) const LANES: usize = 8;

type Vector = __m256i;

super::rounds::define_compress!(#[target_feature(enable = "avx2")]);

/// Returns the sixteen words of a block, each for all lanes.
#[target_feature(enable = "avx2")]
#[inline]
pub(super) fn load(blocks: &Blocks<'_, LANES>, step: usize) -> [Vector; 16] {
    let big_endian = _mm_set_epi32(0x0c0d0e0f, 0x08090a0b, 0x04050607, 0x00010203);
    let big_endian = _mm256_set_m128i(big_endian, big_endian);
    let mut words = [splat(0); 16];
    for (quarter, rows) in words.as_chunks_mut::<4>().0.iter_mut().enumerate() {
        let bytes = |lane: usize| blocks[lane][step].as_chunks::<16>().0[quarter];
        for (lane, row) in rows.iter_mut().enumerate() {
            *row = _mm256_shuffle_epi8(from_bytes([bytes(lane), bytes(lane + 4)]), big_endian);
        }
        // Two perfect shuffles transpose the matrix in each half of the vectors.
        *rows = interleave(interleave(*rows));
    }
    words
}

#[target_feature(enable = "avx2")]
fn interleave([a, b, c, d]: [Vector; 4]) -> [Vector; 4] {
    [
        _mm256_unpacklo_epi32(a, c),
        _mm256_unpackhi_epi32(a, c),
        _mm256_unpacklo_epi32(b, d),
        _mm256_unpackhi_epi32(b, d),
    ]
}

fn from_bytes(halves: [[u8; 16]; 2]) -> Vector {
    // SAFETY: both types have the same size, and every bit pattern is valid.
    unsafe { transmute(halves) }
}

pub(super) fn from_words(words: [u32; LANES]) -> Vector {
    // SAFETY: as above.
    unsafe { transmute(words) }
}

pub(super) fn to_words(vector: Vector) -> [u32; LANES] {
    // SAFETY: as above.
    unsafe { transmute(vector) }
}

#[target_feature(enable = "avx2")]
pub(super) fn splat(word: u32) -> Vector {
    _mm256_set1_epi32(word.cast_signed())
}

#[target_feature(enable = "avx2")]
pub(super) fn add(a: Vector, b: Vector) -> Vector {
    _mm256_add_epi32(a, b)
}

#[target_feature(enable = "avx2")]
fn rotate(vector: Vector, bits: i32) -> Vector {
    let wrapped = _mm256_sllv_epi32(vector, _mm256_set1_epi32(32 - bits));
    _mm256_or_si256(shift(vector, bits), wrapped)
}

#[target_feature(enable = "avx2")]
pub(super) fn shift(vector: Vector, bits: i32) -> Vector {
    _mm256_srlv_epi32(vector, _mm256_set1_epi32(bits))
}

#[target_feature(enable = "avx2")]
fn xor(a: Vector, b: Vector, c: Vector) -> Vector {
    _mm256_xor_si256(_mm256_xor_si256(a, b), c)
}

#[target_feature(enable = "avx2")]
fn choose(mask: Vector, if_set: Vector, if_clear: Vector) -> Vector {
    let differing = _mm256_xor_si256(if_set, if_clear);
    _mm256_xor_si256(_mm256_and_si256(mask, differing), if_clear)
}

#[target_feature(enable = "avx2")]
fn majority(a: Vector, b: Vector, c: Vector) -> Vector {
    choose(_mm256_xor_si256(a, b), c, b)
}
