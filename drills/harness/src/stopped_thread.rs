//! Stops one thread of a child process, as a busy or hung core would be.

use std::process::Child;
use std::{fs, io};

/// A thread that continues when this is dropped. Drop it on the thread that created it.
pub struct StoppedThread(libc::pid_t);

impl StoppedThread {
    /// Stops the first thread whose name starts with `name`.
    pub fn named(child: &Child, name: &str) -> io::Result<StoppedThread> {
        let is_it = |task: &fs::DirEntry| {
            fs::read_to_string(task.path().join("comm")).is_ok_and(|comm| comm.starts_with(name))
        };
        let task = fs::read_dir(format!("/proc/{}/task", child.id()))?
            .flatten()
            .find(is_it);
        let thread = task.and_then(|task| task.file_name().to_str()?.parse().ok());
        let thread = thread.ok_or_else(|| io::Error::other(format!("no thread {name}")))?;
        trace(libc::PTRACE_SEIZE, thread)?;
        trace(libc::PTRACE_INTERRUPT, thread)?;
        #[expect(unsafe_code, reason = "std waits for whole processes")]
        // SAFETY: the thread is traced by this one; nothing is written.
        let stopped = unsafe { libc::waitpid(thread, std::ptr::null_mut(), libc::__WALL) };
        (stopped == thread)
            .then(|| StoppedThread(thread))
            .ok_or_else(io::Error::last_os_error)
    }
}

impl Drop for StoppedThread {
    fn drop(&mut self) {
        // This fails only if the process has exited.
        let _ = trace(libc::PTRACE_DETACH, self.0);
    }
}

fn trace(request: libc::c_uint, thread: libc::pid_t) -> io::Result<()> {
    #[expect(unsafe_code, reason = "only a tracer stops one thread of a process")]
    // SAFETY: these requests take no memory of ours.
    let done = unsafe { libc::ptrace(request, thread, 0, 0) };
    (done == 0)
        .then_some(())
        .ok_or_else(io::Error::last_os_error)
}
