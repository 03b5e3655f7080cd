//! Verifies and writes single files of a backup. Calls for different files can overlap. Blocking.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use ankusa_wal::disk::flush;
use ankusa_wal::mutations;

use super::RestoreError;
use crate::backup::catalog;
use crate::backup::folder::Folder;
use crate::backup::manifest::{FileEntry, Manifest};

/// Verifies the objects of a file. `read` gets the size of each piece.
pub fn check_file(
    folder: &dyn Folder,
    manifest: &Manifest,
    file: &FileEntry,
    read: &mut dyn FnMut(u64),
) -> Result<(), RestoreError> {
    let checked = file.parts.iter().try_for_each(|part| {
        catalog::stream(folder, part, &mut |bytes| {
            read(bytes.len() as u64);
            Ok(())
        })
    });
    checked.map_err(|error| explain(folder, manifest, error.into()))
}

/// Verifies a file and writes it into the directory of its shard. A call that has failed can be repeated.
pub fn unpack_file(
    folder: &dyn Folder,
    manifest: &Manifest,
    dir: &Path,
    file: &FileEntry,
    wrote: &mut dyn FnMut(u64),
) -> Result<(), RestoreError> {
    let path = dir.join(&file.file);
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(0o600);
    let out = options
        .open(&path)
        .map_err(|source| io_error("creating", &path, source))?;
    if let Err(error) = write_file(folder, out, &path, file, wrote) {
        // If this fails, so does the next call.
        let _ = std::fs::remove_file(&path);
        return Err(explain(folder, manifest, error));
    }
    mutations::point("restore.file_written");
    Ok(())
}

/// Makes the names of a shard's files durable.
pub fn sync_unpacked(dir: &Path) -> Result<(), RestoreError> {
    let synced = File::open(dir).and_then(|dir| flush::sync_all(&dir));
    synced.map_err(|source| io_error("syncing", dir, source))
}

fn explain(folder: &dyn Folder, manifest: &Manifest, error: RestoreError) -> RestoreError {
    catalog::superseded(folder, manifest).map_or(error, RestoreError::Backup)
}

fn write_file(
    folder: &dyn Folder,
    mut out: File,
    path: &Path,
    file: &FileEntry,
    wrote: &mut dyn FnMut(u64),
) -> Result<(), RestoreError> {
    for part in &file.parts {
        let mut failed = None;
        catalog::stream(folder, part, &mut |bytes| {
            if failed.is_none() {
                failed = out.write_all(bytes).err();
                wrote(bytes.len() as u64);
            }
            Ok(())
        })?;
        if let Some(source) = failed {
            return Err(io_error("writing", path, source));
        }
    }
    flush::sync_all(&out).map_err(|source| io_error("syncing", path, source))
}

fn io_error(doing: &'static str, path: &Path, source: io::Error) -> RestoreError {
    RestoreError::Io {
        doing,
        path: path.display().to_string(),
        source,
    }
}
