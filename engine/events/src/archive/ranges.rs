//! Lists parts of an hour, or all its parts at once.
//!
//! A busy hour has tens of pages of names. They sort in this order: the markers of erasures, the copies of the
//! history, and the objects of hooks by their first time. An hour of one page takes one request.
//!
//! A bucket returns one page of names for each request, so ranges of names are listed in parallel. The functions block,
//! so they must not run on a core.

use std::io;

use ankusa_recovery::objects::{BackupStore, NameRange};
use ankusa_runtime::element_id::ErasedSet;
use ankusa_runtime::system::System;

use super::layout::{self, HOUR_MS, Listing, hour_dir};

/// Names that sort after every marker, and after every copy of the history.
const AFTER_MARKERS: &str = ".erased.";
const AFTER_HISTORY: &str = ".history.";
/// The size of the first page when only markers are listed. It is small, because most hours have no marker.
const MARKERS_PAGE: usize = 100;
/// The object of a hook usually begins within this time before the hook. An object that was written from a backlog can
/// span the whole hour.
const NEARBY_MS: u64 = 65_000;
const RANGES_MAX: u64 = 16;

/// A name that sorts just before those of the objects that begin at this time.
fn name_at(ms: u64) -> String {
    format!("{ms:013}")
}

/// The first names of an hour, which include all its markers.
pub(super) struct Head {
    pub(super) listing: Listing,
    hour: u64,
    has_more: bool,
}

impl Head {
    pub(super) fn of(store: &dyn BackupStore, hour: u64) -> io::Result<Head> {
        Head::through(store, hour, AFTER_MARKERS, None)
    }

    fn through(
        store: &dyn BackupStore,
        hour: u64,
        name: &str,
        first_page: Option<usize>,
    ) -> io::Result<Head> {
        let dir = hour_dir(hour * HOUR_MS);
        let range = NameRange {
            after: None,
            through: Some(name),
            first_page,
        };
        let listed = store.list_range(&dir, range)?;
        Ok(Head {
            listing: Listing::sorted(dir, listed.files),
            hour,
            has_more: listed.has_more,
        })
    }

    /// The objects that begin shortly before `at_ms`. `None` if the head is the whole hour.
    pub(super) fn nearby(
        &self,
        store: &dyn BackupStore,
        at_ms: u64,
    ) -> io::Result<Option<Listing>> {
        if !self.has_more {
            return Ok(None);
        }
        let range = NameRange {
            after: Some(&name_at(at_ms.saturating_sub(NEARBY_MS))),
            through: Some(&name_at(at_ms + 1)),
            first_page: None,
        };
        let listed = store.list_range(&self.listing.dir, range)?;
        Ok(Some(Listing::sorted(
            self.listing.dir.clone(),
            listed.files,
        )))
    }

    /// Lists the rest of the hour in parallel, and returns the whole listing.
    pub(super) fn complete(self, system: &System, store: &dyn BackupStore) -> io::Result<Listing> {
        let Listing { dir, mut files, .. } = self.listing;
        let Some((last, _)) = files.last().filter(|_| self.has_more) else {
            return Ok(Listing::sorted(dir, files));
        };
        let bounds = bounds_after(last, self.hour);
        let ranges = Vec::from_iter((0..bounds.len()).map(|index| NameRange {
            after: Some(&bounds[index]),
            through: bounds.get(index + 1).map(String::as_str),
            first_page: None,
        }));
        let rest = system.try_map(&ranges, ranges.len(), |range| {
            store.list_range(&dir, *range)
        })?;
        files.extend(rest.into_iter().flat_map(|listed| listed.files));
        Ok(Listing::sorted(dir, files))
    }
}

/// Returns the bounds of the ranges in which the names after `last` are listed. The names up to `last` filled one page.
/// Each range spans as much time as those did, so that it is also about one page, but there are at most `RANGES_MAX`
/// ranges.
fn bounds_after(last: &str, hour: u64) -> Vec<String> {
    let start_ms = hour * HOUR_MS;
    let last_ms = last
        .split('-')
        .next()
        .and_then(|time| time.parse::<u64>().ok());
    let listed_ms = last_ms
        .map_or(0, |ms| ms.saturating_sub(start_ms))
        .min(HOUR_MS);
    let step_ms = listed_ms.max(HOUR_MS / RANGES_MAX);
    let offsets = (listed_ms + step_ms..HOUR_MS).step_by(step_ms as usize);
    let later = offsets
        .map(|ms| name_at(start_ms + ms))
        .filter(|name| name.as_str() > last);
    std::iter::once(last.to_owned()).chain(later).collect()
}

impl Listing {
    /// Like [`Listing::of`], with several pages at once.
    pub(crate) fn in_parallel(
        system: &System,
        store: &dyn BackupStore,
        hour: u64,
    ) -> io::Result<Listing> {
        Head::of(store, hour)?.complete(system, store)
    }

    /// Like [`Listing::of_names`]. Without `with_hooks`, it may omit the objects of hooks.
    pub(crate) fn for_scan(
        system: &System,
        store: &dyn BackupStore,
        hour: u64,
        with_hooks: bool,
    ) -> io::Result<Listing> {
        if !layout::is_bucket(store) {
            Listing::of_names(store, hour)
        } else if with_hooks {
            Listing::in_parallel(system, store, hour)
        } else {
            Ok(Head::through(store, hour, AFTER_HISTORY, None)?.listing)
        }
    }

    /// The hooks of an hour that were erased.
    pub fn markers(store: &dyn BackupStore, hour: u64) -> io::Result<ErasedSet> {
        Ok(
            Head::through(store, hour, AFTER_MARKERS, Some(MARKERS_PAGE))?
                .listing
                .erased(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ranges_begin_at_the_last_name_and_follow_its_time() {
        let object = |minute: u64| format!("{}-1-node", name_at(9 * HOUR_MS + minute * 60_000));
        for (last, count) in [
            (object(1), 16),
            (object(20), 2),
            (object(40), 1),
            (object(900), 1),
            (".history-1".into(), 16),
            ("notes.txt".into(), 1),
        ] {
            let bounds = bounds_after(&last, 9);
            assert_eq!((&bounds[0], bounds.len()), (&last, count));
            assert!(bounds.is_sorted(), "{last}");
        }
    }
}
