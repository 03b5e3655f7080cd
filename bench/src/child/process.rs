//! Starts, monitors and stops one child process.

use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use ankusa_harness::process;

use crate::sys;

/// A child process; killed and reaped when dropped.
pub struct Child {
    pub(super) inner: std::process::Child,
    what: String,
}

/// An error in starting a child process.
#[derive(Debug, thiserror::Error)]
pub enum ChildError {
    /// The program could not be started.
    #[error("cannot start {program}: {source}")]
    Start {
        /// The program.
        program: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The child exited before it was ready.
    #[error("{what} exited before it was ready: {output}")]
    Ended {
        /// The child's name.
        what: String,
        /// The end of its output.
        output: String,
    },
    /// The child did not become ready in time.
    #[error("{what} was not ready after {after:?}: {state}")]
    NotReady {
        /// The child's name.
        what: String,
        /// The timeout.
        after: Duration,
        /// The last observed state.
        state: String,
    },
    /// An I/O operation failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation.
        what: String,
        /// The operating system's error.
        source: io::Error,
    },
}

impl Child {
    /// Starts `command`, pinned to `core` if given. The child dies when the benchmark does.
    #[expect(
        unsafe_code,
        reason = "a child must be told before exec to die with its parent and where to run"
    )]
    pub fn start(
        mut command: Command,
        what: &str,
        core: Option<usize>,
    ) -> Result<Child, ChildError> {
        use std::os::unix::process::CommandExt as _;
        // SAFETY: between fork and exec only async-signal-safe calls are made: prctl and
        // sched_setaffinity, no allocation, no lock.
        unsafe {
            command.pre_exec(move || {
                sys::die_with_parent();
                match core {
                    Some(core) => sys::pin_to_core(core),
                    None => Ok(()),
                }
            });
        }
        let program = PathBuf::from(command.get_program());
        let inner = command
            .spawn()
            .map_err(|source| ChildError::Start { program, source })?;
        Ok(Child {
            inner,
            what: what.to_owned(),
        })
    }

    /// Starts this program in a server role, pinned to `core`, and waits for its `listening` line.
    pub fn start_self(args: &[&str], core: usize) -> Result<(Child, SocketAddr), ChildError> {
        let program = std::env::current_exe().map_err(|source| ChildError::Io {
            what: "locating this executable".to_owned(),
            source,
        })?;
        let mut command = Command::new(program);
        command.args(args);
        Child::start_server(command, args.first().copied().unwrap_or("child"), core)
    }

    /// Starts a server, pinned to `core`, and waits for its `listening` line.
    pub fn start_server(
        mut command: Command,
        what: &str,
        core: usize,
    ) -> Result<(Child, SocketAddr), ChildError> {
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = Child::start(command, what, Some(core))?;
        let address = child.wait_listening()?;
        Ok((child, address))
    }

    fn wait_listening(&mut self) -> Result<SocketAddr, ChildError> {
        let ended = |output: &str| ChildError::Ended {
            what: self.what.clone(),
            output: output.to_owned(),
        };
        let Some(stdout) = self.inner.stdout.take() else {
            return Err(ended("it has no output"));
        };
        let mut line = String::new();
        let mut reader = BufReader::new(stdout);
        let _ = reader.read_line(&mut line);
        line.trim()
            .strip_prefix("listening ")
            .and_then(|a| a.parse().ok())
            .ok_or_else(|| ended(line.trim()))
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.inner.id()
    }

    /// Whether the child is still running.
    pub fn is_running(&mut self) -> bool {
        matches!(self.inner.try_wait(), Ok(None))
    }

    /// Sends SIGTERM, and SIGKILL after `timeout`. Returns true if the child exits with code 0.
    pub fn stop(&mut self, timeout: Duration) -> bool {
        process::stop(&mut self.inner, timeout).is_ok_and(|status| status.success())
    }

    /// Sends SIGKILL and waits for the child to exit.
    pub fn kill(&mut self) {
        let _ = process::kill(&mut self.inner);
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        if self.is_running() {
            self.kill();
        }
    }
}

/// User and system time of a process, all threads.
pub fn cpu_time(pid: u32) -> io::Result<Duration> {
    let stat = std::fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("stat"))?;
    let bad = || io::Error::new(io::ErrorKind::InvalidData, "unexpected /proc/pid/stat");
    // The second field is the name in parentheses, which may contain any character.
    let after = &stat[stat.rfind(')').ok_or_else(bad)? + 1..];
    let fields: Vec<&str> = after.split_ascii_whitespace().collect();
    let ticks = |at: usize| {
        fields
            .get(at)
            .and_then(|f| f.parse::<u64>().ok())
            .ok_or_else(bad)
    };
    Ok(Duration::from_millis(
        (ticks(11)? + ticks(12)?) * 1000 / ticks_per_second(),
    ))
}

/// The CPU time of a process's threads, with nanosecond resolution if the kernel provides it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ThreadTimes {
    /// The time of the reactor threads, which are named `core-…`.
    pub cores: Duration,
    /// The time of all threads, including kernel I/O workers.
    pub all: Duration,
}

/// The CPU time of a process's threads so far. Threads that have exited are not counted.
pub fn thread_times(pid: u32) -> ThreadTimes {
    ThreadTimes {
        cores: named_threads_time(pid, &["core-"]),
        all: named_threads_time(pid, &[""]),
    }
}

/// The CPU time of the running threads whose names start with one of `prefixes`.
fn named_threads_time(pid: u32, prefixes: &[&str]) -> Duration {
    let mut time = Duration::ZERO;
    for task in std::fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten()
    {
        let name = crate::hostfacts::read(task.path().join("comm"));
        if prefixes.iter().any(|prefix| name.starts_with(*prefix)) {
            let text = crate::hostfacts::read(task.path().join("schedstat"));
            let ns = text.split(' ').next().and_then(|n| n.parse().ok());
            time += Duration::from_nanos(ns.unwrap_or(0));
        }
    }
    time
}

#[expect(
    unsafe_code,
    reason = "sysconf has no safe wrapper among the dependencies"
)]
fn ticks_per_second() -> u64 {
    // SAFETY: sysconf reads a constant of the system.
    let ticks = unsafe { libc::sysconf(libc::_SC_CLK_TCK) };
    if ticks > 0 { ticks as u64 } else { 100 }
}
