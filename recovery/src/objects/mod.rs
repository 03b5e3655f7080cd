//! Backup stores. A store holds one prefix per node, and each prefix is used as a [`Folder`].
//!
//! Every call blocks. Runs on a background thread or offline.

mod local;

use std::io;

pub use local::LocalStore;

use crate::backup::Folder;

/// The directory that receives prefixes that were set aside. `=` is not valid in a node name.
pub fn set_aside_dir(label: &str) -> String {
    format!("set-aside={label}")
}

/// A directory or bucket that holds the backups of one or more nodes, or the archive.
pub trait BackupStore: Send + Sync {
    /// The prefix of `node`. Creates nothing.
    fn folder(&self, node: &str) -> Box<dyn Folder>;

    /// The names of the prefixes, sorted. A prefix does not have to contain a backup.
    fn nodes(&self) -> io::Result<Vec<String>>;

    /// The names of all top-level directories, sorted.
    fn directories(&self) -> io::Result<Vec<String>>;

    /// Moves the prefix of `node` to `set-aside=<label>/<node>` and returns the new location.
    fn set_aside(&self, node: &str, label: &str) -> io::Result<String>;

    /// The path or URL of the store, for messages.
    fn describe(&self) -> String;

    /// Like [`Folder::list`], for the names that sort after `after`.
    fn list_after(&self, dir: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        let mut files = self.folder(dir).list("")?;
        files.retain(|(name, _)| name.as_str() > after);
        Ok(files)
    }

    /// Like [`Folder::list`], but may omit the names outside `range`.
    fn list_range(&self, dir: &str, _range: NameRange<'_>) -> io::Result<ListedRange> {
        Ok(ListedRange {
            files: self.folder("").list(dir)?,
            has_more: false,
        })
    }

    /// Whether a listed directory has no file at any depth. The answer can be hours old.
    fn is_left_empty(&self, _dir: &str) -> io::Result<bool> {
        Ok(false)
    }

    /// Whether an earlier response has shown that the bucket has versioning.
    fn keeps_versions(&self) -> bool {
        false
    }

    /// Replaces an existing object, on the condition that `is_expected` accepts it and that it does not change from
    /// the start of that call.
    fn replace_if(
        &self,
        _path: &str,
        _bytes: &[u8],
        _is_expected: &dyn Fn() -> io::Result<bool>,
    ) -> io::Result<Replaced> {
        Ok(Replaced::Unsupported)
    }
}

/// The result of [`BackupStore::replace_if`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replaced {
    /// The object has the new content.
    Done,
    /// The object has changed or is gone. A repeated attempt of the same write can be the cause.
    Conflict,
    /// The store cannot make the write conditional.
    Unsupported,
}

/// The names that a listing must include. The default is all.
#[derive(Clone, Copy, Debug, Default)]
pub struct NameRange<'a> {
    /// Only names that sort after this one.
    pub after: Option<&'a str>,
    /// Only names up to this one.
    pub through: Option<&'a str>,
    /// The size of the first page, if few names are expected.
    pub first_page: Option<usize>,
}

/// The result of listing a [`NameRange`].
pub struct ListedRange {
    /// Names and sizes, in any order.
    pub files: Vec<(String, u64)>,
    /// Names may be missing that sort after all of `files`.
    pub has_more: bool,
}
