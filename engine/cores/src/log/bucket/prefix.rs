//! The objects of one node's log, below `intake=log/NODE/`. Blocking.
//!
//! | Name | Content |
//! |---|---|
//! | `records/POSITION` | The records from this position on, or a marker |
//! | `state/id` | The random identity of the log |
//! | `state/floor-POSITION` | The highest of these is the first position that is kept |
//! | `state/pin-INCARNATION` | A store of this incarnation reads the log and may have no backup yet |
//! | `state/write-check` | Tests conditional writes |
//!
//! A *position* is the number of a record, and the *head* is the position after the last one. A *trim* first raises the
//! *floor*, and only then deletes the objects below it. A *marker* is an object without records, which a writer creates
//! at the head before it appends. The *incarnation* of a node's data directory rises with each restore.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use ankusa_intake::{AskError, Bounds};
use ankusa_recovery::objects::BackupStore;
use ankusa_runtime::objects::{Objects, StoreError};
use ankusa_runtime::system::System;
use ankusa_wal::planted;
use bytes::Bytes;

use super::format::{HEADER_BYTES, Invalid, Keys, MARKER_BYTES, RECORDS_MAX};

/// The folder of all logs in the store. `=` is not valid in a node name, so no node's backups have this prefix.
pub const ROOT: &str = "intake=log";
/// The text with which every identity of a log in a bucket begins.
pub(super) const IDENTITY: &str = "bucket-";
/// The most bytes that are read of one object. It is more than a full object plus the largest record.
const OBJECT_BYTES_MAX: u64 = 256 << 20;
const PARALLEL_DELETES: usize = 8;
/// The content of a floor file whose position is the start of an object. Release 0.5.0 wrote floors that can be
/// inside an object. Their files have another size, so a listing tells the two apart.
const ALIGNED: &[u8] = b"aligned\n";

#[derive(Clone)]
pub struct Prefix {
    pub(super) system: System,
    pub(super) store: Arc<dyn BackupStore>,
    pub(super) keys: Arc<Keys>,
    pub(super) node: String,
}

/// Where the listing of a trim begins. In a bucket with soft delete, which no response reveals, a listing is slowed
/// down by the deleted objects that it crosses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Pass {
    /// List from the oldest recorded floor. In a bucket, this skips the names that earlier trims have deleted.
    FromFloor,
    /// List from the start, to find objects that were written late below the floor. A bucket with versioning is
    /// still listed from the floor.
    Full,
}

pub(super) fn path(position: u64) -> String {
    format!("records/{position:020}")
}

/// Parses the 20 digits in a name. A huge number is ignored, so that adding to a position cannot overflow.
fn number(digits: &str) -> Option<u64> {
    digits
        .parse()
        .ok()
        .filter(|number| digits.len() == 20 && *number < u64::MAX / 2)
}

pub(super) fn failed(error: StoreError) -> AskError {
    match error.is_denied() {
        true => AskError::Denied(error.to_string()),
        false => AskError::Unreachable(error.to_string()),
    }
}

pub(super) fn no_thread(error: io::Error) -> AskError {
    AskError::Unreachable(format!("cannot start a thread: {error}"))
}

impl Prefix {
    pub(super) fn objects(&self) -> Objects {
        Objects(self.store.folder(&format!("{ROOT}/{}", self.node)))
    }

    fn io<T>(&self, doing: &'static str, path: &str, result: io::Result<T>) -> Result<T, AskError> {
        result.map_err(|error| failed(self.objects().failed(doing, path)(error)))
    }

    pub fn describe(&self) -> String {
        self.objects().0.describe()
    }

    pub(super) fn random(&self) -> [u8; 16] {
        let mut bytes = [0; 16];
        self.system.fill_random(&mut bytes);
        bytes
    }

    /// Fails if the store is a directory that is not mounted, which must not be taken for an empty log.
    pub fn check_mounted(&self) -> Result<(), AskError> {
        self.objects().check_mounted(None).map_err(|error| {
            AskError::Unreachable(format!(
                "{error}. To start a new log instead, create the missing directory"
            ))
        })
    }

    /// Creates the log's directories and syncs them, even if they exist, because an earlier process may have ended
    /// before its syncs. Unless `may_create_root` is true, the store's own directory must already be there.
    pub(super) fn make_dirs(&self, may_create_root: bool) -> Result<(), AskError> {
        if !may_create_root {
            self.check_mounted()?;
        }
        let (top, own) = (self.store.folder(""), format!("{ROOT}/{}", self.node));
        let (records, state) = (format!("{own}/records"), format!("{own}/state"));
        let dirs: [&str; 5] = ["", ROOT, &own, &records, &state];
        self.io(
            "create",
            "",
            dirs.iter().try_for_each(|dir| top.make_dir(dir)),
        )?;
        self.io(
            "sync",
            "",
            dirs[..3].iter().try_for_each(|dir| top.sync_dir(dir)),
        )
    }

    /// Creates an object durably. Returns false if the name has other content.
    pub(super) fn create(&self, path: &str, bytes: &[u8]) -> Result<bool, AskError> {
        self.objects().create(path, bytes).map_err(failed)
    }

    /// Fails if the store lets a writer replace an object.
    pub fn check_conditional_writes(&self) -> Result<(), AskError> {
        let create = || self.create("state/write-check", &self.random());
        if create()? && create()? && !planted!(BucketWritesNotChecked) {
            return Err(AskError::Denied(format!(
                "{} does not support conditional writes: it ignores If-None-Match, so one node could overwrite the hooks of another. Upgrade the store, or use another one",
                self.store.describe()
            )));
        }
        Ok(())
    }

    /// The identity of the log, if it has one.
    pub fn identity(&self) -> Result<Option<String>, AskError> {
        self.check_mounted()?;
        Ok(self
            .read("state/id", 16)?
            .map(|id| format!("{IDENTITY}{}", hex::encode(id))))
    }

    pub(super) fn create_identity(&self) -> Result<String, AskError> {
        self.create("state/id", &self.random())?;
        self.identity()?.ok_or(AskError::Busy)
    }

    /// Reads the start of an object with one request.
    pub(super) fn read(&self, path: &str, length: usize) -> Result<Option<Vec<u8>>, AskError> {
        let (mut bytes, file) = (vec![0; length], self.objects().0.open(path));
        match file.and_then(|mut file| file.read_at(0, &mut bytes)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => bytes.truncate(self.io("read", path, read)?),
        }
        Ok(Some(bytes))
    }

    /// Fails for an object that is intact, and that this node could read with another key or release.
    fn check_readable<T>(&self, position: u64, read: &Result<T, Invalid>) -> Result<(), AskError> {
        let why = match read {
            Err(Invalid::UnknownKey) => {
                "is signed with a key that is not in backup.signing_key. Add that key to the list"
            }
            Err(Invalid::Newer) => "needs a newer release",
            _ => return Ok(()),
        };
        Err(AskError::Denied(format!(
            "{} {why}",
            self.objects().describe(&path(position))
        )))
    }

    /// Reads the object with this position and size, and returns its verified records. The inner error means that
    /// the object is missing or damaged.
    pub(super) fn load(
        &self,
        (position, size): (u64, u64),
    ) -> Result<Result<Bytes, Invalid>, AskError> {
        let bytes = self.read(&path(position), size.min(OBJECT_BYTES_MAX) as usize)?;
        let body = bytes
            .map(Bytes::from)
            .ok_or(Invalid::Missing)
            .and_then(|bytes| {
                self.keys
                    .verify(&self.node, position, &bytes)
                    .map(|body| bytes.slice_ref(body))
            });
        self.check_readable(position, &body).map(|()| body)
    }

    fn files(&self, dir: &str) -> Result<Vec<(String, u64)>, AskError> {
        let files = self.io("list", dir, self.objects().0.list_series(dir))?;
        self.check_mounted().map(|()| files)
    }

    pub(super) fn keeps_versions(&self) -> bool {
        self.store.keeps_versions()
    }

    /// The position and the size of each object whose name is at least `first`, in order. In a bucket
    /// with versioning, a listing slows down with every deleted object that it crosses.
    pub(super) fn list(&self, first: u64) -> Result<Vec<(u64, u64)>, AskError> {
        let dir = format!("{ROOT}/{}/records", self.node);
        let files = match first.checked_sub(1) {
            Some(previous) => self.store.list_after(&dir, &format!("{previous:020}")),
            None => self.objects().0.list("records"),
        };
        let files = self.io("list", "records", files)?.into_iter();
        self.check_mounted()?;
        let mut listed =
            Vec::from_iter(files.filter_map(|(name, size)| Some((number(&name)?, size))));
        listed.sort_unstable();
        Ok(listed)
    }

    fn numbers(&self, kind: &str) -> Result<Vec<u64>, AskError> {
        let files = self.files("state")?.into_iter();
        let mut numbers =
            Vec::from_iter(files.filter_map(|(name, _)| number(name.strip_prefix(kind)?)));
        numbers.sort_unstable();
        Ok(numbers)
    }

    pub(super) fn floor(&self) -> Result<u64, AskError> {
        Ok(self.numbers("floor-")?.pop().unwrap_or(0))
    }

    /// For each floor file, returns the lowest position at which an object with records from that floor on can begin.
    /// That is the floor itself if the file is `ALIGNED`, and otherwise a full object earlier. The result is sorted.
    fn first_names(&self) -> Result<Vec<u64>, AskError> {
        let first_name = |(name, size): (String, u64)| {
            let floor = number(name.strip_prefix("floor-")?)?;
            Some(match size == ALIGNED.len() as u64 {
                true => floor,
                false => floor.saturating_sub(RECORDS_MAX as u64),
            })
        };
        let mut names = Vec::from_iter(self.files("state")?.into_iter().filter_map(first_name));
        names.sort_unstable();
        Ok(names)
    }

    /// Returns the position from which a listing must begin. No object with a lower name has a record that is kept.
    pub(super) fn first_name(&self) -> Result<u64, AskError> {
        Ok(self.first_names()?.pop().unwrap_or(0))
    }

    /// Lists the objects that a trim must consider. The listing begins at the oldest floor file. That file is removed
    /// only after a trim has completed, so the listing includes the objects that an interrupted trim has left. With
    /// `is_full`, it begins at position 0, and also finds objects that a slow writer has created below that floor.
    fn list_for_trim(&self, is_full: bool) -> Result<Vec<(u64, u64)>, AskError> {
        // A listing from the start can time out if the bucket once had versioning. Fall back to the oldest floor
        // then.
        if is_full && let Ok(listed) = self.list(0) {
            return Ok(listed);
        }
        self.list(self.first_names()?.first().copied().unwrap_or(0))
    }

    pub fn pins(&self) -> Result<Vec<u64>, AskError> {
        self.numbers("pin-")
    }

    pub(super) fn pin(&self, incarnation: u32) -> Result<(), AskError> {
        self.create(&format!("state/pin-{incarnation:020}"), b"\n")
            .map(drop)
    }

    pub fn unpin(&self, incarnation: u64) -> Result<(), AskError> {
        self.remove(&format!("state/pin-{incarnation:020}"))
    }

    /// Deletes an object without a sync. If a crash brings the file back, the next trim deletes it again.
    fn remove(&self, path: &str) -> Result<(), AskError> {
        self.removed(path, self.objects().0.remove(path))
    }

    fn removed(&self, path: &str, result: io::Result<()>) -> Result<(), AskError> {
        match result {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => self.io("delete", path, removed),
        }
    }

    /// Returns the floor and the head, from a listing. The head is above every record that was confirmed before
    /// this call.
    pub fn bounds(&self) -> Result<Bounds, AskError> {
        self.bounds_of(&self.list(self.first_name()?)?)
    }

    fn bounds_of(&self, listed: &[(u64, u64)]) -> Result<Bounds, AskError> {
        let mut end = 0;
        if let Some(&(last, _)) = listed.last() {
            let header = self
                .read(&path(last), HEADER_BYTES)?
                .ok_or(Invalid::Missing);
            let count = header.and_then(|header| Ok(self.keys.header(&header)?.0));
            self.check_readable(last, &count)?;
            end = last
                + match count {
                    Ok(count) => count,
                    Err(Invalid::Missing) => 0,
                    // The number of records in a damaged object is unknown. Assume the maximum, so that none of its
                    // positions is used again.
                    Err(_) => RECORDS_MAX as u64,
                };
        }
        // IMPORTANT: read the floor last, so that it is above whatever a trim has deleted since the listing.
        let earliest = self.floor()?;
        Ok(Bounds {
            earliest,
            head: end.max(earliest),
        })
    }

    /// Raises the floor to the start of the object that has `floor`, and then deletes the objects below it.
    ///
    /// IMPORTANT: markers are never deleted. An old writer may not have noticed that another process has taken over the
    /// log, and its next write must then fail on that process's marker. If the name were free again, it would
    /// acknowledge hooks below the floor, where nobody reads them.
    pub fn trim(&self, floor: u64, pass: Pass) -> Result<(), AskError> {
        let is_full = !self.objects().is_bucket() || (pass == Pass::Full && !self.keeps_versions());
        let listed = self.list_for_trim(is_full)?;
        let bounds = self.bounds_of(&listed)?;
        let boundaries = listed
            .iter()
            .map(|(position, _)| *position)
            .chain([bounds.head]);
        let floor = boundaries
            .filter(|position| *position <= floor)
            .max()
            .unwrap_or(0);
        if floor > bounds.earliest && !planted!(BucketTrimWithoutFloor) {
            if bounds.earliest == 0 && !is_full {
                self.create(&format!("state/floor-{:020}", 0), ALIGNED)?;
            }
            // If another write of this floor is in progress, it may still fail. Nothing may be deleted before the
            // floor is known to be stored.
            if !self.create(&format!("state/floor-{floor:020}"), ALIGNED)? {
                return Err(AskError::Busy);
            }
        }
        let ends = listed
            .iter()
            .skip(1)
            .map(|(next, _)| *next)
            .chain([bounds.head]);
        let old = listed.iter().zip(ends).filter(|((position, size), end)| {
            *position < floor
                && *end <= floor
                && (*size != MARKER_BYTES || planted!(BucketTrimsMarkers))
        });
        let mut paths = Vec::from_iter(old.map(|((position, _), _)| path(*position)));
        if !self.objects().is_bucket() {
            // Also delete the temporary files that a killed writer has left below the floor.
            let is_old = |name: &str| {
                name.strip_prefix('.')
                    .and_then(|name| number(name.get(..20)?))
                    .is_some_and(|at| at < floor)
            };
            let files = self
                .files("records")?
                .into_iter()
                .filter(|(name, _)| is_old(name));
            paths.extend(files.map(|(name, _)| format!("records/{name}")));
        }
        let parts = Vec::from_iter(paths.chunks(paths.len().div_ceil(PARALLEL_DELETES).max(1)));
        let removed = self.system.map_in_parallel(&parts, |part| {
            part.iter().try_for_each(|path| self.remove(path))
        });
        removed
            .map_err(no_thread)?
            .into_iter()
            .collect::<Result<(), _>>()?;
        // The two newest floors are kept, so that a listing which runs during a trim still finds one.
        let old_floors = self.numbers("floor-")?.into_iter().rev().skip(2).rev();
        old_floors
            .map(|old| format!("state/floor-{old:020}"))
            .try_for_each(|path| self.removed(&path, self.objects().0.remove_oldest(&path)))
    }
}
