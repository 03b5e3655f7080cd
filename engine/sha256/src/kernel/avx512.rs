//! Eight lanes with the rotations and three-input logic of AVX-512, on vectors of 256 bits.
//!
//! Sixteen lanes on 512 bits hash a full batch slightly faster, but made a whole node on a Skylake Xeon slower.
//! Such CPUs lower their clock for those instructions, and more lanes stay idle in a small batch.

use std::arch::x86_64::*;

use super::avx2::{add, from_words, load, shift, splat, to_words};
use crate::scheduler::{Blocks, State};

pub(super) const LANES: usize = 8;

type Vector = __m256i;

super::rounds::define_compress!(#[target_feature(enable = "avx512f,avx512vl")]);

#[target_feature(enable = "avx512f,avx512vl")]
fn rotate(vector: Vector, bits: i32) -> Vector {
    _mm256_rorv_epi32(vector, _mm256_set1_epi32(bits))
}

// The constants of the next three functions are their truth tables.

#[target_feature(enable = "avx512f,avx512vl")]
fn xor(a: Vector, b: Vector, c: Vector) -> Vector {
    _mm256_ternarylogic_epi32::<0b1001_0110>(a, b, c)
}

#[target_feature(enable = "avx512f,avx512vl")]
fn choose(mask: Vector, if_set: Vector, if_clear: Vector) -> Vector {
    _mm256_ternarylogic_epi32::<0b1100_1010>(mask, if_set, if_clear)
}

#[target_feature(enable = "avx512f,avx512vl")]
fn majority(a: Vector, b: Vector, c: Vector) -> Vector {
    _mm256_ternarylogic_epi32::<0b1110_1000>(a, b, c)
}
