//! Four lanes in plain Rust, for the simulation.

use std::array::from_fn;
use std::convert::{identity as from_words, identity as to_words};

use crate::scheduler::{Blocks, State};

pub(super) const LANES: usize = 4;

type Vector = [u32; LANES];

super::rounds::define_compress!();

fn load(blocks: &Blocks<'_, LANES>, step: usize) -> [Vector; 16] {
    from_fn(|word| blocks.map(|lane| u32::from_be_bytes(lane[step].as_chunks().0[word])))
}

fn splat(word: u32) -> Vector {
    [word; LANES]
}

fn add(a: Vector, b: Vector) -> Vector {
    from_fn(|lane| a[lane].wrapping_add(b[lane]))
}

fn rotate(vector: Vector, bits: i32) -> Vector {
    vector.map(|word| word.rotate_right(bits as u32))
}

fn shift(vector: Vector, bits: i32) -> Vector {
    vector.map(|word| word >> bits)
}

fn xor(a: Vector, b: Vector, c: Vector) -> Vector {
    from_fn(|lane| a[lane] ^ b[lane] ^ c[lane])
}

fn choose(mask: Vector, if_set: Vector, if_clear: Vector) -> Vector {
    from_fn(|lane| (mask[lane] & if_set[lane]) | (!mask[lane] & if_clear[lane]))
}

fn majority(a: Vector, b: Vector, c: Vector) -> Vector {
    choose(xor(a, b, splat(0)), c, b)
}
