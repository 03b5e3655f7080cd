//! Chooses between io_uring and epoll.

use std::fmt;
use std::path::Path;

/// How a core does its I/O.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Backend {
    #[default]
    IoUring,
    /// epoll for sockets, and threads for files.
    Epoll,
}

impl Backend {
    /// In the order of the variants.
    pub const NAMES: &[&str] = &["io_uring", "epoll"];

    pub fn name(self) -> &'static str {
        Backend::NAMES[self as usize]
    }
}

/// A back end, and the reason for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Choice {
    Default,
    Forced(Backend),
    Fallback { obstacle: String },
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackendError {
    #[error("node.io_backend is io_uring, but {obstacle}. Set it to auto to run without io_uring")]
    Unavailable { obstacle: String },
    #[error("node.io_backend is {setting:?}; expected auto, io_uring or epoll")]
    Unknown { setting: String },
}

impl Choice {
    /// Probes this host. `setting` is `node.io_backend`, and `dir` is where the cores will open files.
    pub fn probe(setting: &str, dir: Option<&Path>) -> Result<Choice, BackendError> {
        Choice::of(setting, || {
            ankusa_wal::disk::preflight::io_uring_obstacle(dir, super::start::ring_obstacle)
        })
    }

    fn of(setting: &str, probe: impl FnOnce() -> Option<String>) -> Result<Choice, BackendError> {
        match setting {
            "auto" => Ok(probe().map_or(Choice::Default, |obstacle| Choice::Fallback { obstacle })),
            // No probe, because some seccomp profiles kill a process that tries io_uring.
            "epoll" => Ok(Choice::Forced(Backend::Epoll)),
            "io_uring" => match probe() {
                None => Ok(Choice::Forced(Backend::IoUring)),
                Some(obstacle) => Err(BackendError::Unavailable { obstacle }),
            },
            _ => Err(BackendError::Unknown {
                setting: setting.into(),
            }),
        }
    }

    pub fn backend(&self) -> Backend {
        match self {
            Choice::Default => Backend::IoUring,
            Choice::Forced(backend) => *backend,
            Choice::Fallback { .. } => Backend::Epoll,
        }
    }
}

impl fmt::Display for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "I/O back end: {}", self.backend().name())?;
        match self {
            Choice::Default => Ok(()),
            Choice::Forced(_) => f.write_str(", set by node.io_backend"),
            Choice::Fallback { obstacle } => {
                write!(
                    f,
                    ", with the same durability and a little more CPU time, because {obstacle}"
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_auto_falls_back() {
        let backend = |setting, obstacle: Option<&str>| {
            Choice::of(setting, || obstacle.map(Into::into))
                .map(|choice| choice.backend())
                .ok()
        };
        assert_eq!(backend("auto", None), Some(Backend::IoUring));
        assert_eq!(backend("auto", Some("blocked")), Some(Backend::Epoll));
        assert_eq!(backend("io_uring", None), Some(Backend::IoUring));
        assert_eq!(backend("io_uring", Some("blocked")), None);
        assert_eq!(backend("uring", None), None);
        let forced = Choice::of("epoll", || panic!("probed"));
        assert_eq!(forced, Ok(Choice::Forced(Backend::Epoll)));
    }
}
