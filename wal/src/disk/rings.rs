//! Sets up io_uring so that a core learns of completions at its next system call, not by an interrupt.
//!
//! By default, every completion that occurs on another CPU, such as a packet arriving for a polled socket,
//! interrupts the core that owns the ring. A busy core makes a system call every few microseconds anyway, so
//! the interrupt only costs both CPUs time: on a virtual machine, up to a third of a core's ingest
//! throughput. `IORING_SETUP_COOP_TASKRUN` (`io_uring_setup(2)`, Linux 5.19) omits the interrupt. A sleeping
//! core is still woken.
//!
//! glommio has no option for this flag. A program linked with `-Wl,--wrap=__sys_io_uring_setup` (see
//! `engine/build.rs`) creates its rings through this module instead of liburing. Other programs never call
//! it.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

const IOPOLL: u32 = 1 << 0;
const COOP_TASKRUN: u32 = 1 << 8;

/// `struct io_uring_params` of `linux/io_uring.h`.
#[repr(C)]
pub struct Params {
    sq_entries: u32,
    cq_entries: u32,
    flags: u32,
    rest: [u32; 27],
}

static ARE_COOPERATIVE: AtomicBool = AtomicBool::new(false);

/// Whether this process's rings use `IORING_SETUP_COOP_TASKRUN`. False before the first ring is created, in a
/// program linked without the wrapper, and on a kernel that lacks the flag.
pub fn are_cooperative() -> bool {
    ARE_COOPERATIVE.load(Relaxed)
}

/// Replaces liburing's `io_uring_setup(2)` wrapper. Returns a descriptor, or -1 with `errno` set.
///
/// # Safety
/// `params` must point to a valid structure to which the caller has exclusive access.
#[expect(unsafe_code, reason = "takes the place of a C function")]
// SAFETY: the name exists only for `--wrap`, so no other symbol in the program has it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn __wrap___sys_io_uring_setup(entries: u32, params: *mut Params) -> i32 {
    // SAFETY: the caller guarantees that `params` is valid and not aliased.
    let params = unsafe { &mut *params };
    let setup = |params: &mut Params| {
        // SAFETY: the kernel reads and writes only the structure, which has the size that it expects.
        unsafe { libc::syscall(libc::SYS_io_uring_setup, entries, params as *mut Params) as i32 }
    };
    // A polled ring gets no completion interrupts, so it does not need the flag.
    if params.flags & IOPOLL == 0 {
        params.flags |= COOP_TASKRUN;
        let ring = setup(params);
        let is_unknown =
            ring < 0 && std::io::Error::last_os_error().raw_os_error() == Some(libc::EINVAL);
        if !is_unknown {
            ARE_COOPERATIVE.store(ring >= 0, Relaxed);
            return ring;
        }
        params.flags &= !COOP_TASKRUN;
    }
    setup(params)
}

/// Replaces liburing's `io_uring_register_buffers`, and refuses. glommio then uses its buffer pool as ordinary
/// memory. Registration would make the whole pool resident, and a core's own ring could not use it.
#[expect(unsafe_code, reason = "takes the place of a C function")]
// SAFETY: the name exists only for `--wrap`, so no other symbol in the program has it.
#[unsafe(no_mangle)]
extern "C" fn __wrap_io_uring_register_buffers(
    _ring: *mut libc::c_void,
    _buffers: *const libc::iovec,
    _count: u32,
) -> i32 {
    -libc::EOPNOTSUPP
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs io_uring"]
    fn a_ring_is_made_with_io_uring() {
        for (flags, entries, works) in [(0, 8, true), (IOPOLL, 8, true), (0, 0, false)] {
            let mut params = Params {
                sq_entries: 0,
                cq_entries: 0,
                flags,
                rest: [0; 27],
            };
            #[expect(unsafe_code, reason = "a C function")]
            // SAFETY: `params` is a local variable that nothing else refers to.
            let ring = unsafe { __wrap___sys_io_uring_setup(entries, &mut params) };
            assert_eq!(ring >= 0, works, "{}", std::io::Error::last_os_error());
            if works {
                assert_eq!(params.sq_entries, entries);
                #[expect(unsafe_code, reason = "a descriptor from the kernel")]
                // SAFETY: the descriptor was just created and has no other owner.
                drop(unsafe {
                    <std::os::fd::OwnedFd as std::os::fd::FromRawFd>::from_raw_fd(ring)
                });
            }
        }
    }
}
