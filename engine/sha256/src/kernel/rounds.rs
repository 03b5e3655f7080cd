//! The compression function of FIPS 180-4, section 6.2.2, for any type of vector.

/// The round constants.
pub(super) const K: [u32; 64] = [
    0x428a2f98, 0x71374491, 0xb5c0fbcf, 0xe9b5dba5, 0x3956c25b, 0x59f111f1, 0x923f82a4, 0xab1c5ed5,
    0xd807aa98, 0x12835b01, 0x243185be, 0x550c7dc3, 0x72be5d74, 0x80deb1fe, 0x9bdc06a7, 0xc19bf174,
    0xe49b69c1, 0xefbe4786, 0x0fc19dc6, 0x240ca1cc, 0x2de92c6f, 0x4a7484aa, 0x5cb0a9dc, 0x76f988da,
    0x983e5152, 0xa831c66d, 0xb00327c8, 0xbf597fc7, 0xc6e00bf3, 0xd5a79147, 0x06ca6351, 0x14292967,
    0x27b70a85, 0x2e1b2138, 0x4d2c6dfc, 0x53380d13, 0x650a7354, 0x766a0abb, 0x81c2c92e, 0x92722c85,
    0xa2bfe8a1, 0xa81a664b, 0xc24b8b70, 0xc76c51a3, 0xd192e819, 0xd6990624, 0xf40e3585, 0x106aa070,
    0x19a4c116, 0x1e376c08, 0x2748774c, 0x34b0bcb5, 0x391c0cb3, 0x4ed8aa4a, 0x5b9cca4f, 0x682e6ff3,
    0x748f82ee, 0x78a5636f, 0x84c87814, 0x8cc70208, 0x90befffa, 0xa4506ceb, 0xbef9a3f7, 0xc67178f2,
];

/// Defines `compress`, with the given attributes. The module provides `LANES`, the type `Vector`, and the
/// functions that this calls. It is a macro because a generic function cannot choose its CPU features.
macro_rules! define_compress {
    ($(#[$attribute:meta])*) => {
        $(#[$attribute])*
        pub(super) fn compress(state: &mut State<LANES>, blocks: &Blocks<'_, LANES>) {
            let mut hash = [splat(0); 8];
            for (vector, words) in hash.iter_mut().zip(&*state) {
                *vector = from_words(*words);
            }
            let steps = blocks[0].len();
            // One check here saves one for each lane and step.
            let mut blocks = *blocks;
            for lane in &mut blocks {
                *lane = &lane[..steps];
            }
            for step in 0..steps {
                let mut schedule = load(&blocks, step);
                let mut working = hash;
                for (pass, constants) in super::rounds::K.as_chunks::<16>().0.iter().enumerate() {
                    if pass > 0 {
                        super::rounds::sixteen_times!(|at| extend(&mut schedule, at));
                    }
                    super::rounds::sixteen_times!(
                        |at| working = round(working, add(schedule[at], splat(constants[at])))
                    );
                }
                for (sum, vector) in hash.iter_mut().zip(working) {
                    *sum = add(*sum, vector);
                }
            }
            for (words, vector) in state.iter_mut().zip(hash) {
                *words = to_words(vector);
            }
        }

        /// Replaces a word of the message schedule by the one that follows 16 rounds later.
        $(#[$attribute])*
        #[inline]
        fn extend(schedule: &mut [Vector; 16], at: usize) {
            let early = schedule[(at + 1) % 16];
            let late = schedule[(at + 14) % 16];
            let sigma_0 = xor(rotate(early, 7), rotate(early, 18), shift(early, 3));
            let sigma_1 = xor(rotate(late, 17), rotate(late, 19), shift(late, 10));
            schedule[at] = add(add(schedule[at], schedule[(at + 9) % 16]), add(sigma_0, sigma_1));
        }

        /// `input` is the sum of the round's word and constant.
        $(#[$attribute])*
        #[inline]
        fn round([a, b, c, d, e, f, g, h]: [Vector; 8], input: Vector) -> [Vector; 8] {
            let sum_0 = xor(rotate(a, 2), rotate(a, 13), rotate(a, 22));
            let sum_1 = xor(rotate(e, 6), rotate(e, 11), rotate(e, 25));
            let first = add(add(h, input), add(choose(e, f, g), sum_1));
            let second = add(sum_0, majority(a, b, c));
            [add(first, second), a, b, c, add(d, first), e, f, g]
        }
    };
}

/// Unrolls a loop, so that its indices are constants and its arrays stay in registers.
macro_rules! sixteen_times {
    (|$index:ident| $body:expr) => {
        super::rounds::sixteen_times!($index, $body, 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15)
    };
    ($index:ident, $body:expr, $($value:literal)*) => {
        $({
            let $index: usize = $value;
            $body;
        })*
    };
}

pub(super) use {define_compress, sixteen_times};
