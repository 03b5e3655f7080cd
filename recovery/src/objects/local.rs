//! A backup store in a local or mounted directory. Blocking.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::PathBuf;

use super::{BackupStore, set_aside_dir};
use crate::backup::folder::write_small;
use crate::backup::layout::START_ANEW;
use crate::backup::{Folder, LocalFolder};

/// The root directory of the store. It is created by the first backup.
#[derive(Clone, Debug)]
pub struct LocalStore(pub PathBuf);

impl BackupStore for LocalStore {
    fn folder(&self, node: &str) -> Box<dyn Folder> {
        Box::new(LocalFolder::new(&self.0, node))
    }

    fn nodes(&self) -> io::Result<Vec<String>> {
        match LocalFolder::nodes(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            nodes => nodes,
        }
    }

    fn directories(&self) -> io::Result<Vec<String>> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?.collect::<io::Result<Vec<_>>>()?,
        };
        let dirs = entries.iter().filter(|entry| entry.path().is_dir());
        let mut names: Vec<String> = dirs
            .map(|dir| dir.file_name().to_string_lossy().into())
            .collect();
        names.sort();
        Ok(names)
    }

    fn set_aside(&self, node: &str, label: &str) -> io::Result<String> {
        let (root, dir) = (LocalFolder::new(&self.0, ""), set_aside_dir(label));
        let target = self.0.join(&dir).join(node);
        root.make_dir(&dir)?;
        let (prefix, owner) = (self.0.join(node), fs::metadata(self.0.join(node))?);
        fs::rename(&prefix, &target)?;
        // The node must be able to write to the empty prefix even if root runs this command.
        root.make_dir(node)?;
        if fs::metadata(&prefix)?.uid() != owner.uid() {
            chown(&prefix, Some(owner.uid()), Some(owner.gid()))?;
        }
        // The marker tells the node that the prefix is empty on purpose, and not unmounted.
        write_small(&*self.folder(node), START_ANEW, b"")?;
        root.sync_dir(&dir)?;
        root.sync_dir("")?;
        Ok(target.display().to_string())
    }

    fn describe(&self) -> String {
        self.0.display().to_string()
    }
}
