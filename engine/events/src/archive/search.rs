//! Finds archived hooks by id or dedupe key, newest first, within a time limit.
//!
//! An id gives the hour of its hook, so a lookup by id reads one directory. Each object's index has a *fingerprint*, a
//! short hash, of every id and key, so only the frames with a matching one are read. The functions block, and run on
//! the reader threads.

use std::cmp::Reverse;

use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_recovery::objects::BackupStore;
use ankusa_runtime::element_id::ErasedSet;
use ankusa_runtime::system::Deadline;
use ankusa_wal::HookId;

use super::ArchiveError;
use super::layout::{self, Entry, HOUR_MS, Period};
use super::line::Line;
use super::object::{fingerprint, key_fingerprint};
use super::ranges::Head;

/// How many objects are read at once.
const PARALLEL: usize = 16;

/// What to find.
pub enum Wanted {
    /// The hook with this id.
    Id(HookId),
    /// A hook that has exactly this dedupe key.
    Key {
        /// The tenant of the source, or `None` for any tenant.
        tenant: Option<String>,
        /// The name of the source that received the hook.
        source: String,
        /// The whole key. A part of a composite key does not match.
        key: String,
    },
}

/// A hook and the path of its object.
pub struct Match {
    /// The archived request.
    pub line: Line<'static>,
    /// The path of the object, relative to the root of the store.
    pub object: String,
}

/// The result of a search.
pub struct Found {
    /// Newest first, at most one from each object.
    pub hooks: Vec<Match>,
    /// Set if the search ended early. Hooks up to this time may not have been examined.
    pub stopped_at_ms: Option<u64>,
}

impl Wanted {
    fn matches(&self, line: &Line<'_>) -> bool {
        match self {
            Wanted::Id(id) => line.id == *id,
            Wanted::Key {
                tenant,
                source,
                key,
            } => {
                line.source.0 == source.as_bytes()
                    && line
                        .dedupe_key
                        .as_ref()
                        .is_some_and(|found| found.0 == key.as_bytes())
                    && tenant
                        .as_ref()
                        .is_none_or(|tenant| line.tenant.0 == tenant.as_bytes())
            }
        }
    }

    /// The last match in one object.
    fn find_in(
        &self,
        store: &dyn BackupStore,
        entry: &Entry,
        period: &Period,
        erased: &ErasedSet,
    ) -> Result<Option<Match>, ArchiveError> {
        let (column, wanted) = match self {
            Wanted::Id(id) => (0, fingerprint(&[&id.0])),
            Wanted::Key { source, key, .. } => {
                (1, key_fingerprint(source.as_bytes(), key.as_bytes()))
            }
        };
        let is_match = |line: &Line<'_>| {
            self.matches(line)
                && !erased.contains(&line.id)
                && period.contains(&received_ms(&line.id.0))
        };
        for frame in entry.frames(store)?.iter().rev() {
            if frame.hooks.iter().any(|hook| hook[column] == wanted)
                && let Some(line) = entry.lines(store, frame)?.into_iter().rfind(is_match)
            {
                return Ok(Some(Match {
                    line,
                    object: entry.path.clone(),
                }));
            }
        }
        Ok(None)
    }
}

/// Looks for a hook only in the objects that begin shortly before it. Ignores unreadable ones, which the search of the
/// whole hour reports.
fn find_nearby(
    store: &dyn BackupStore,
    head: &Head,
    id: HookId,
    period: &Period,
    deadline: &Deadline,
) -> Result<Option<Match>, ArchiveError> {
    let at_ms = received_ms(&id.0);
    let Some(nearby) = head.nearby(store, at_ms)? else {
        return Ok(None);
    };
    let erased = head.listing.erased();
    let find = |entry: &Entry| {
        Wanted::Id(id)
            .find_in(store, entry, period, &erased)
            .ok()
            .flatten()
    };
    for entries in nearby.objects("", &(at_ms..=at_ms)).chunks(PARALLEL) {
        let found = deadline
            .system
            .map_in_parallel(entries, find)?
            .into_iter()
            .flatten()
            .next();
        if found.is_some() || deadline.has_passed() {
            return Ok(found);
        }
    }
    Ok(None)
}

/// Fetches one hook. `None` means that every object that could contain it was examined.
pub fn fetch(
    store: &dyn BackupStore,
    id: HookId,
    deadline: &Deadline,
) -> Result<Option<Match>, ArchiveError> {
    let at_ms = received_ms(&id.0);
    let mut found = search(store, &Wanted::Id(id), &(at_ms..=at_ms), deadline)?;
    if found.hooks.is_empty() && found.stopped_at_ms.is_some() {
        return Err(ArchiveError::Timeout);
    }
    Ok(found.hooks.pop())
}

/// Searches backwards until the first match or the deadline. An unreadable object is an error
/// unless another object has a match.
pub fn search(
    store: &dyn BackupStore,
    wanted: &Wanted,
    period: &Period,
    deadline: &Deadline,
) -> Result<Found, ArchiveError> {
    let (mut hooks, mut stopped_at_ms, mut failure) = (Vec::<Match>::new(), None, None);
    let is_over = |hooks: &[Match]| !hooks.is_empty() || deadline.has_passed();
    'hours: for hour in layout::hours(store, period)?.into_iter().rev() {
        if is_over(&hooks) {
            stopped_at_ms = Some((hour + 1) * HOUR_MS - 1);
            break;
        }
        let head = Head::of(store, hour)?;
        if let Wanted::Id(id) = wanted
            && let Some(found) = find_nearby(store, &head, *id, period, deadline)?
        {
            hooks.push(found);
            break;
        }
        let listing = head.complete(&deadline.system, store)?;
        let (mut entries, erased) = (listing.objects("", period), listing.erased());
        entries.sort_by_key(|entry| Reverse(entry.last_ms));
        for entries in entries.chunks(PARALLEL) {
            if is_over(&hooks) {
                stopped_at_ms = Some(entries[0].last_ms);
                break 'hours;
            }
            for result in deadline.system.map_in_parallel(entries, |entry| {
                wanted.find_in(store, entry, period, &erased)
            })? {
                match result {
                    Ok(found) => hooks.extend(found),
                    Err(error) => failure = Some(error),
                }
            }
        }
    }
    if let Some(error) = failure.filter(|_| hooks.is_empty()) {
        return Err(error);
    }
    hooks.sort_by_key(|found| Reverse(found.line.id));
    hooks.dedup_by_key(|found| found.line.id);
    let stopped_at_ms = stopped_at_ms.map(|ms| ms.min(*period.end()));
    Ok(Found {
        hooks,
        stopped_at_ms,
    })
}
