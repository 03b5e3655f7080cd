//! The core of a disk benchmark. It starts like a node's, so that the benchmark measures the node's I/O path.

use std::path::Path;

use ankusa_ring::Ring;
use ankusa_wal::TaskClass;

use super::start::run_core_on;
use super::{Choice, CoreHost};

/// Why a benchmark has no core.
#[derive(Debug, thiserror::Error)]
pub enum BenchCoreError {
    /// The setting is invalid, or names a back end that this host lacks.
    #[error("{0}")]
    Backend(String),
    /// The core did not start, or ended early.
    #[error("{0}")]
    Core(String),
}

/// A core whose back end is chosen.
pub struct BenchCore {
    choice: Choice,
}

impl BenchCore {
    /// Chooses the back end as a node does with `setting` as its `node.io_backend`, and its data in `dir`.
    pub fn probe(setting: &str, dir: Option<&Path>) -> Result<BenchCore, BenchCoreError> {
        match Choice::probe(setting, dir) {
            Ok(choice) => Ok(BenchCore { choice }),
            Err(error) => Err(BenchCoreError::Backend(error.to_string())),
        }
    }

    pub fn choice(&self) -> &Choice {
        &self.choice
    }

    /// Runs `main` in the task class of the WAL, pinned to `cpu` when one is given. Blocks until it ends.
    pub fn run<T: Send + 'static, F: Future<Output = T> + 'static>(
        &self,
        cpu: Option<usize>,
        main: impl FnOnce() -> F + Send + 'static,
    ) -> Result<T, BenchCoreError> {
        let in_class =
            move || async move { CoreHost::new().within(TaskClass::Commit, main()).await };
        run_core_on(self.choice.backend(), "bench", cpu, in_class)
            .map_err(BenchCoreError::Core)?
            .ok_or_else(|| BenchCoreError::Core("the task queue of the benchmark is closed".into()))
    }

    /// How the calling task reads and writes files.
    pub fn io_path() -> &'static str {
        match Ring::current() {
            Some(_) if ankusa_ring::is_epoll() => "disk threads",
            Some(_) => "the core's own io_uring",
            None => "glommio's io_uring",
        }
    }
}
