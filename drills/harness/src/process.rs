//! Child processes: their logs, signals and exit.

use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

/// Finds a program on PATH or in `target/servers/bin`, where `drills/servers/fleet install` puts it.
pub fn find(program: &str) -> io::Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(["target/servers/bin".into()]);
    let found = dirs
        .map(|dir| dir.join(program))
        .find(|file| file.is_file());
    let missing = || io::Error::other(format!("{program} is not on PATH"));
    std::path::absolute(found.ok_or_else(missing)?)
}

/// Appends the command's standard output and standard error to `log`, and gives it no input.
pub fn log_to(command: &mut Command, log: &Path) -> io::Result<()> {
    let log = File::options().create(true).append(true).open(log)?;
    command
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log);
    Ok(())
}

/// The last `count` lines of a log. Empty if the file cannot be read.
pub fn log_tail(log: &Path, count: usize) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

/// Makes the kernel send `signal` to the child when the thread that spawned it ends.
#[expect(unsafe_code, reason = "std has no parent-death signal")]
pub fn end_with_parent(command: &mut Command, signal: i32) {
    // SAFETY: the closure runs between fork and exec. It makes one system call on integers,
    // allocates nothing and takes no lock.
    unsafe {
        command.pre_exec(move || match libc::prctl(libc::PR_SET_PDEATHSIG, signal) {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        });
    }
}

/// Sends a signal to a child that has not been waited for.
#[expect(unsafe_code, reason = "std sends only SIGKILL")]
pub fn signal(child: &Child, signal: i32) {
    // SAFETY: a system call on integers.
    unsafe {
        libc::kill(child.id() as libc::pid_t, signal);
    }
}

/// Sends SIGKILL and waits for the child to exit.
pub fn kill(child: &mut Child) -> io::Result<()> {
    child.kill()?;
    child.wait().map(drop)
}

/// Sends SIGTERM and returns the exit status. The child is killed after `timeout`.
pub fn stop(child: &mut Child, timeout: Duration) -> io::Result<ExitStatus> {
    if child.try_wait()?.is_none() {
        signal(child, libc::SIGTERM);
    }
    if crate::poll(timeout, || child.try_wait().transpose()).is_none() {
        child.kill()?;
    }
    child.wait()
}
