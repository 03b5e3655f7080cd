//! The kernels, and which of them this CPU can run.

#[cfg(target_arch = "x86_64")]
mod avx2;
#[cfg(target_arch = "x86_64")]
mod avx512;
mod portable;
mod rounds;
#[cfg(target_arch = "x86_64")]
mod sha_instructions;

use crate::Digest;
use crate::scheduler::{self, Job};

/// A kernel whose instructions this CPU has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Kernel {
    name: &'static str,
    lanes: usize,
    run: fn(&mut dyn Iterator<Item = Job<'_>>, &mut [Digest]),
}

/// The kernel in a module, if the CPU has the features that the module's `compress` enables.
#[cfg(target_arch = "x86_64")]
macro_rules! if_supported {
    ($module:ident, $name:literal, $($feature:tt),+) => {
        ($(is_x86_feature_detected!($feature))&&+).then_some(Kernel {
            name: $name,
            lanes: $module::LANES,
            run: |jobs, digests| {
                #[expect(unsafe_code, reason = "the instructions are chosen at run time")]
                scheduler::run(
                    // SAFETY: this kernel exists only if the CPU has the features.
                    |state, blocks| unsafe { $module::compress(state, blocks) },
                    jobs,
                    digests,
                );
            },
        })
    };
}

impl Kernel {
    pub(crate) const PORTABLE: Kernel = Kernel {
        name: "portable code",
        lanes: portable::LANES,
        run: |jobs, digests| scheduler::run(portable::compress, jobs, digests),
    };

    /// The kernels that may be faster than aws-lc.
    #[cfg(target_arch = "x86_64")]
    pub(crate) fn supported() -> impl Iterator<Item = Kernel> {
        let kernels = [
            if_supported!(avx512, "AVX-512", "avx512f", "avx512vl"),
            if_supported!(avx2, "AVX2", "avx2"),
            if_supported!(sha_instructions, "SHA instructions", "sha", "sse4.1"),
        ];
        kernels.into_iter().flatten()
    }

    #[cfg(not(target_arch = "x86_64"))]
    pub(crate) fn supported() -> impl Iterator<Item = Kernel> {
        std::iter::empty()
    }

    pub(crate) fn name(&self) -> &'static str {
        self.name
    }

    pub(crate) fn lanes(&self) -> usize {
        self.lanes
    }

    pub(crate) fn run(&self, jobs: &mut dyn Iterator<Item = Job<'_>>, digests: &mut [Digest]) {
        (self.run)(jobs, digests);
    }
}
