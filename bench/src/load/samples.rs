//! A fixed set of bodies that a load sends in turn.

use std::io;
use std::path::{Path, PathBuf};

/// Enough that no batch of a broker or an archive holds the same body twice.
const GENERATED_BODIES: usize = 1_000;
/// Limits on a directory of bodies, which is held in memory.
const FILES_MAX: usize = 100_000;
const TOTAL_BYTES_MAX: u64 = 256 << 20;
/// The node's default `http.max_body_bytes`.
const BODY_BYTES_MAX: u64 = 8_000_000;

#[derive(Debug, thiserror::Error)]
pub(crate) enum SamplesError {
    #[error("cannot read {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("the directory has no files; save each body in a file of its own")]
    NoFiles,
    #[error("the directory has more than {FILES_MAX} files or {TOTAL_BYTES_MAX} bytes")]
    TooMany,
    #[error("{} is larger than the node's default limit of {BODY_BYTES_MAX} bytes", .0.display())]
    TooLarge(PathBuf),
}

/// At least one body.
pub(crate) struct Samples {
    /// What the report calls them.
    pub(crate) name: &'static str,
    bodies: Vec<Vec<u8>>,
}

impl std::fmt::Debug for Samples {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

impl Samples {
    pub(crate) fn webhooks() -> Samples {
        Samples {
            name: "webhooks",
            bodies: super::webhooks::generate(GENERATED_BODIES),
        }
    }

    /// One body for each file of a directory, in the order of their names.
    pub(crate) fn read(directory: &Path) -> Result<Samples, SamplesError> {
        let failed = |path: &Path| {
            let path = path.to_owned();
            |source| SamplesError::Read { path, source }
        };
        let mut files = Vec::new();
        let mut total_bytes = 0;
        for entry in std::fs::read_dir(directory).map_err(failed(directory))? {
            let path = entry.map_err(failed(directory))?.path();
            let facts = path.metadata().map_err(failed(&path))?;
            if !facts.is_file() {
                continue;
            }
            if facts.len() > BODY_BYTES_MAX {
                return Err(SamplesError::TooLarge(path));
            }
            total_bytes += facts.len();
            files.push(path);
            if files.len() > FILES_MAX || total_bytes > TOTAL_BYTES_MAX {
                return Err(SamplesError::TooMany);
            }
        }
        if files.is_empty() {
            return Err(SamplesError::NoFiles);
        }
        files.sort();
        let read = |path: &PathBuf| std::fs::read(path).map_err(failed(path));
        Ok(Samples {
            name: "your bodies",
            bodies: files.iter().map(read).collect::<Result<_, _>>()?,
        })
    }

    pub(super) fn bodies(&self) -> &[Vec<u8>] {
        &self.bodies
    }

    pub(crate) fn total_bytes(&self) -> usize {
        self.bodies.iter().map(Vec::len).sum()
    }

    pub(crate) fn mean_bytes(&self) -> usize {
        self.total_bytes() / self.bodies.len()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_directory_needs_files_that_the_node_accepts() {
        let directory = tempfile::tempdir().unwrap();
        let read = || Samples::read(directory.path());
        std::fs::create_dir(directory.path().join("nested")).unwrap();
        assert!(matches!(read(), Err(SamplesError::NoFiles)));
        std::fs::write(directory.path().join("b"), "second").unwrap();
        std::fs::write(directory.path().join("a"), "1").unwrap();
        assert_eq!(read().unwrap().bodies(), [&b"1"[..], b"second"]);
        let large = std::fs::File::create(directory.path().join("c")).unwrap();
        large.set_len(BODY_BYTES_MAX + 1).unwrap();
        assert!(matches!(read(), Err(SamplesError::TooLarge(_))));
    }
}
