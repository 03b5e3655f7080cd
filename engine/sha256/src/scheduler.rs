//! Keeps the lanes of a kernel filled: a lane that has finished its message takes the next one.

use crate::{Block, Digest};

/// The eight words of a hash, each for all lanes.
pub(crate) type State<const LANES: usize> = [[u32; LANES]; 8];

/// The next blocks of each lane. All lanes have the same number.
pub(crate) type Blocks<'a, const LANES: usize> = [&'a [Block]; LANES];

const INITIAL: [u32; 8] = [
    0x6a09e667, 0xbb67ae85, 0x3c6ef372, 0xa54ff53a, 0x510e527f, 0x9b05688c, 0x1f83d9ab, 0x5be0cd19,
];

/// A padded message, or what remains of it.
#[derive(Clone, Copy)]
pub(crate) struct Job<'a> {
    pub(crate) blocks: &'a [Block],
    /// The place of its result.
    pub(crate) index: usize,
}

/// Hashes all jobs. The lanes end closest together if the longest job comes first.
pub(crate) fn run<const LANES: usize>(
    compress: impl Fn(&mut State<LANES>, &Blocks<'_, LANES>),
    jobs: &mut dyn Iterator<Item = Job<'_>>,
    digests: &mut [Digest],
) {
    let mut state = INITIAL.map(|word| [word; LANES]);
    let mut lanes: [Option<Job<'_>>; LANES] = std::array::from_fn(|_| jobs.next());
    while let Some(shortest) = lanes.iter().flatten().min_by_key(|job| job.blocks.len()) {
        let shortest = shortest.blocks;
        let steps = shortest.len();
        debug_assert!(steps > 0, "a padded message has at least one block");
        // An idle lane repeats the work of another, and nothing reads its result.
        let blocks = lanes.map(|lane| lane.map_or(shortest, |job| &job.blocks[..steps]));
        compress(&mut state, &blocks);
        for (at, lane) in lanes.iter_mut().enumerate() {
            let Some(job) = lane else { continue };
            job.blocks = &job.blocks[steps..];
            if job.blocks.is_empty() {
                digests[job.index] = take_digest(&mut state, at);
                *lane = jobs.next();
            }
        }
    }
}

/// Returns the hash of a lane, and prepares the lane for another message.
fn take_digest<const LANES: usize>(state: &mut State<LANES>, lane: usize) -> Digest {
    let mut digest = Digest::default();
    for (word, bytes) in digest.as_chunks_mut().0.iter_mut().enumerate() {
        *bytes = std::mem::replace(&mut state[word][lane], INITIAL[word]).to_be_bytes();
    }
    digest
}
