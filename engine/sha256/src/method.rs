//! The choice of a kernel, and what follows from its speed relative to aws-lc.

use std::fmt;
use std::hint::black_box;
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{SHA256, digest};

use crate::kernel::Kernel;
use crate::{BLOCK_BYTES, Batch, Input};

/// A batch takes no longer than aws-lc needs for this many bytes.
const SLICE_BYTES: u64 = 256 << 10;
/// With the body that is being added, a batch of this size stays in a core's own cache.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// What a task pays for waiting for a batch. A message must save more than that.
const WAIT_NS: u64 = 1_000;
/// A kernel's measured time is raised by this part, so that noise does not select one that gains nothing.
const MARGIN_DIVISOR: u64 = 8;

/// The timing hashes messages of this size.
const SAMPLE_BYTES: usize = 4 << 10;
/// Each timing is the best of at least this many rounds, which together take at least this long.
const ROUNDS_MIN: u32 = 3;
const TIMING_MIN: Duration = Duration::from_millis(1);

/// A kernel that this CPU can run, and its speed.
#[derive(Clone, Copy, Debug)]
pub struct Method {
    pub(crate) kernel: Kernel,
    /// The time of one step of the kernel.
    pub(crate) step_ns: u64,
    /// The time in which aws-lc hashes one block.
    pub(crate) block_ns: u64,
    limits: Limits,
}

/// In padded bytes.
#[derive(Clone, Copy, Debug)]
struct Limits {
    message_min: usize,
    message_max: usize,
    batch_max: usize,
}

impl Method {
    /// Times the kernels of this CPU for a few milliseconds. Returns `None` if aws-lc is faster than all of
    /// them, as in an unoptimized build.
    pub fn fastest() -> Option<Method> {
        let sample = [0; SAMPLE_BYTES];
        let input = Input {
            secret: None,
            parts: &[&sample],
        };
        let blocks = (input.padded_bytes() / BLOCK_BYTES) as u64;
        let block_ns = best_ns(|| {
            black_box(digest(&SHA256, black_box(&sample)));
        }) / blocks;
        let timed = Kernel::supported().filter_map(|kernel| {
            let mut batch = Batch::default();
            let step_ns = best_ns(|| {
                for _ in 0..kernel.lanes() {
                    batch.push(input);
                }
                black_box(batch.finish(&Method::always(kernel)));
            }) / blocks;
            Method::with_speed(kernel, step_ns + step_ns / MARGIN_DIVISOR, block_ns)
        });
        timed.max_by_key(Method::saved_ns_per_block)
    }

    /// A method that works alike on every CPU, for the simulation. It hashes every message in lanes.
    pub fn portable(message_bytes_max: usize, batch_bytes_max: usize) -> Method {
        let limits = Limits {
            message_min: 0,
            message_max: message_bytes_max,
            batch_max: batch_bytes_max,
        };
        Method {
            limits,
            ..Method::always(Kernel::PORTABLE)
        }
    }

    /// Leaves no message to aws-lc.
    pub(crate) fn always(kernel: Kernel) -> Method {
        Method {
            kernel,
            step_ns: 0,
            block_ns: 1,
            limits: Limits {
                message_min: 0,
                message_max: usize::MAX,
                batch_max: usize::MAX,
            },
        }
    }

    /// Returns `None` unless the kernel is faster for messages of some size.
    pub(crate) fn with_speed(kernel: Kernel, step_ns: u64, block_ns: u64) -> Option<Method> {
        let lanes = kernel.lanes() as u64;
        let saved_ns_per_step = (block_ns * lanes).saturating_sub(step_ns);
        let message_min = (WAIT_NS * lanes * BLOCK_BYTES as u64).checked_div(saved_ns_per_step)?;
        // No lane has more than an equal share of the batch and one further message. Each gets half the slice.
        let half_slice = (SLICE_BYTES * block_ns / step_ns.max(1) / 2) as usize;
        let batch_max = BATCH_BYTES_MAX.min(half_slice * kernel.lanes());
        let limits = Limits {
            message_min: message_min as usize,
            message_max: half_slice.min(batch_max),
            batch_max,
        };
        (limits.message_min < limits.message_max).then_some(Method {
            kernel,
            step_ns,
            block_ns,
            limits,
        })
    }

    fn saved_ns_per_block(&self) -> u64 {
        self.block_ns - self.step_ns / self.kernel.lanes() as u64
    }

    /// The limit on [`Input::padded_bytes`]. aws-lc hashes a longer message in slices.
    #[inline]
    pub fn message_bytes_max(&self) -> usize {
        self.limits.message_max
    }

    /// The limit on [`Batch::padded_bytes`].
    #[inline]
    pub fn batch_bytes_max(&self) -> usize {
        self.limits.batch_max
    }

    /// Whether a batch of `count` messages of this size is faster than aws-lc.
    #[inline]
    pub fn gains(&self, count: usize, padded_bytes: usize) -> bool {
        padded_bytes >= self.limits.message_min && count as u64 * self.block_ns > self.step_ns
    }

    /// How many messages to leave to aws-lc, given the blocks of each, longest first. A message that is much
    /// longer than the others would run beside idle lanes.
    pub(crate) fn serial_count(&self, blocks: impl Iterator<Item = usize> + Clone) -> usize {
        let total = blocks.clone().sum::<usize>() as u64;
        let mut serial = 0;
        let cost_from = |longest: usize| {
            let steps = (total - serial).div_ceil(self.kernel.lanes() as u64);
            let cost_ns = serial * self.block_ns + steps.max(longest as u64) * self.step_ns;
            serial += longest as u64;
            cost_ns
        };
        let costs = blocks.chain([0]).map(cost_from).enumerate();
        let cheapest = costs.min_by_key(|(_, cost_ns)| *cost_ns);
        cheapest.map_or(0, |(count, _)| count)
    }
}

impl fmt::Display for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lanes = self.kernel.lanes();
        write!(
            f,
            "{}, {lanes} lanes, for {} or more messages at once; up to {:.1} times as fast as aws-lc",
            self.kernel.name(),
            (self.step_ns / self.block_ns + 1).max(2),
            (self.block_ns * lanes as u64) as f64 / self.step_ns.max(1) as f64,
        )
    }
}

/// The shortest time of `work`, which other processes have disturbed least.
fn best_ns(mut work: impl FnMut()) -> u64 {
    let began = Instant::now();
    let mut best = Duration::MAX;
    let mut rounds = 0;
    while rounds < ROUNDS_MIN || began.elapsed() < TIMING_MIN {
        let round_began = Instant::now();
        work();
        best = best.min(round_began.elapsed());
        rounds += 1;
    }
    best.as_nanos() as u64
}
