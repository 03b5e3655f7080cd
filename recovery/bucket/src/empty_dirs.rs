//! Remembers which directories are empty. With Azure's hierarchical namespace, they outlive their files.

use std::collections::HashMap;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use object_store::list::PaginatedListOptions;
use object_store::path::Path;

use super::client::Client;

/// After this time, a directory is listed again for the files of other clients.
const REMEMBERED_FOR: Duration = Duration::from_secs(6 * 3600);
/// More than the subdirectories of a day of the archive, which count towards a page.
const PAGE_NAMES: usize = 100;

#[derive(Clone, Copy)]
struct Listed {
    at: Instant,
    is_empty: bool,
}

/// Has at most one entry for each directory that a caller has asked about.
#[derive(Default)]
pub(super) struct EmptyDirs(Mutex<HashMap<Path, Listed>>);

impl EmptyDirs {
    fn lock(&self) -> MutexGuard<'_, HashMap<Path, Listed>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Call it after an upload.
    pub(super) fn note_file(&self, key: &Path) {
        for (_, listed) in self
            .lock()
            .iter_mut()
            .filter(|(dir, _)| key.prefix_matches(dir))
        {
            *listed = Listed {
                at: Instant::now(),
                is_empty: false,
            };
        }
    }
}

impl Client {
    /// Blocking.
    pub(super) fn is_empty_dir(&self, dir: &Path) -> io::Result<bool> {
        let at = Instant::now();
        {
            let mut dirs = self.empty_dirs.lock();
            if let Some(listed) = dirs
                .get(dir)
                .filter(|listed| at < listed.at + REMEMBERED_FOR)
            {
                return Ok(listed.is_empty);
            }
            // An upload during the listing changes this entry.
            dirs.insert(
                dir.clone(),
                Listed {
                    at,
                    is_empty: false,
                },
            );
        }
        let has_files = self.has_files(dir);
        let mut dirs = self.empty_dirs.lock();
        let has_files = has_files.inspect_err(|_| {
            dirs.remove(dir);
        })?;
        let Some(listed) = dirs.get_mut(dir).filter(|listed| listed.at == at) else {
            return Ok(false);
        };
        listed.is_empty = !has_files;
        Ok(listed.is_empty)
    }

    fn has_files(&self, dir: &Path) -> io::Result<bool> {
        let prefix = format!("{dir}/");
        let mut options = PaginatedListOptions {
            max_keys: Some(PAGE_NAMES),
            ..PaginatedListOptions::default()
        };
        loop {
            let page = self.run(self.control.list_paginated(Some(&prefix), options.clone()))?;
            let has_files = !page.result.objects.is_empty();
            options.page_token = page.page_token.filter(|token| !token.is_empty());
            if has_files || options.page_token.is_none() {
                return Ok(has_files);
            }
        }
    }
}
