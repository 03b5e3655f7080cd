//! Imitates a host that forbids system calls, and checks from outside which I/O back end a node uses.

#![expect(unsafe_code, reason = "std has neither seccomp nor io_uring")]

use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command};

/// If this variable is set, a test or drill fails when its node uses another back end.
pub const EXPECTED_BACKEND: &str = "EXPECTED_IO_BACKEND";

/// The system calls that container runtimes refuse.
pub const IO_URING_CALLS: [libc::c_long; 3] = [
    libc::SYS_io_uring_setup,
    libc::SYS_io_uring_enter,
    libc::SYS_io_uring_register,
];

/// Makes these system calls fail with `errno`, in the command and all that it starts. Needs no privileges.
pub fn refuse_calls<'a>(
    command: &'a mut Command,
    calls: &[libc::c_long],
    errno: i32,
) -> &'a mut Command {
    let step = |code: u32, k: u32| libc::sock_filter {
        code: code as u16,
        jt: 0,
        jf: 0,
        k,
    };
    // The number of the call is the first word of the filter's input.
    let mut steps = vec![step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0)];
    for call in calls {
        steps.push(libc::sock_filter {
            jf: 1,
            ..step(libc::BPF_JMP | libc::BPF_JEQ, *call as u32)
        });
        steps.push(step(libc::BPF_RET, libc::SECCOMP_RET_ERRNO | errno as u32));
    }
    steps.push(step(libc::BPF_RET, libc::SECCOMP_RET_ALLOW));
    let install = move || {
        let program = libc::sock_fprog {
            len: steps.len() as u16,
            filter: steps.as_mut_ptr(),
        };
        let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
        // SAFETY: the program is valid during the call, which copies it.
        let is_installed = unsafe {
            libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1usize, 0usize, 0usize, 0usize) == 0
                && libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) == 0
        };
        is_installed
            .then_some(())
            .ok_or_else(io::Error::last_os_error)
    };
    // SAFETY: the closure only makes system calls.
    unsafe { command.pre_exec(install) }
}

/// The back end that a node should choose on this host.
pub fn host_backend() -> &'static str {
    let mut params = [0u64; 15];
    let mut memlock = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: both structures have the size that the kernel expects, and nothing else has the new descriptor.
    let has_ring = unsafe {
        libc::getrlimit(libc::RLIMIT_MEMLOCK, &raw mut memlock);
        let ring = libc::syscall(libc::SYS_io_uring_setup, 4, params.as_mut_ptr());
        ring >= 0 && libc::close(ring as i32) == 0
    };
    match has_ring && memlock.rlim_max >= 512 << 10 {
        true => "io_uring",
        false => "epoll",
    }
}

/// The back end of a serving node, judged by its descriptors and threads. `None` if the process is not one.
pub fn backend_of(node: &Child) -> Option<&'static str> {
    let entries = |name| {
        let dir = std::fs::read_dir(format!("/proc/{}/{name}", node.id()));
        dir.into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
    };
    if entries("fd")
        .flat_map(std::fs::read_link)
        .any(|file| file == Path::new("anon_inode:[io_uring]"))
    {
        return Some("io_uring");
    }
    let mut threads =
        entries("task").flat_map(|thread| std::fs::read_to_string(thread.join("comm")));
    threads
        .any(|name| name == "ankusa-sync\n")
        .then_some("epoll")
}

/// Fails if a serving node uses another back end than [`EXPECTED_BACKEND`] names.
pub fn check_backend(node: &Child) -> io::Result<()> {
    match std::env::var(EXPECTED_BACKEND).ok().zip(backend_of(node)) {
        Some((expected, used)) if expected != used => Err(io::Error::other(format!(
            "the node uses {used}, but this run is for {expected}"
        ))),
        _ => Ok(()),
    }
}
