//! Keeps a start in another working directory from hiding the node's store.
//!
//! A relative `node.data_dir` starts at the working directory. A node that created a new store there would report no
//! problem, while the hooks in its previous store are never delivered.

use std::path::{Path, PathBuf};

use ankusa_config::{Config, Origin};

/// The node would create a new store, although there is one beside its configuration file.
#[derive(Debug, thiserror::Error)]
#[error(
    "node.data_dir is a relative path, and would create a new store in {}, although {} beside the configuration \
     file has one. Run the command in {}, or set node.data_dir to the absolute path of the store that you want",
    .new.display(), .existing.display(), .file_dir.display()
)]
pub struct HiddenStore {
    new: PathBuf,
    existing: PathBuf,
    file_dir: PathBuf,
}

/// Fails if a relative `node.data_dir` has a store only when it is resolved from the configuration file's directory. It
/// must be called before the data directory is created or restored.
pub fn check(config: &Config) -> Result<(), HiddenStore> {
    let has_store = |dir: &Path| dir.join("store.json").exists();
    let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.into());
    let dir = &config.node.data_dir;
    let Origin::File(file) = &config.origin else {
        return Ok(());
    };
    if !config.has_wal() || dir.is_absolute() || has_store(dir) {
        return Ok(());
    }
    // If the file is a symbolic link, the store can be beside the link or beside its target.
    let files = std::iter::once(absolute(file)).chain(file.canonicalize());
    let mut file_dirs = files.filter_map(|file| file.parent().map(PathBuf::from));
    match file_dirs.find(|file_dir| has_store(&file_dir.join(dir))) {
        Some(file_dir) => Err(HiddenStore {
            new: absolute(dir),
            existing: absolute(&file_dir.join(dir)),
            file_dir,
        }),
        None => Ok(()),
    }
}
