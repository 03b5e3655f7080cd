//! A backup store in a bucket of S3, Google Cloud Storage or Azure Blob Storage, through `object_store`.
//!
//! Every call blocks its caller for a limited time. Each store runs its network I/O on its own
//! thread, so a slow store does not delay another.

mod client;
mod cloud;
mod credentials;
mod empty_dirs;
mod error;
mod options;
mod resolver;
mod s3;
mod transfer;
mod transport;

pub use options::{S3WriteOptions, Traffic, Variables};

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use ankusa_recovery::backup::folder::{Bucket, Condition, Folder, ReadFile, WriteFile};
use ankusa_recovery::backup::layout::{MANIFESTS, OWNER, OWNER_BYTES_MAX};
use ankusa_recovery::objects::{BackupStore, ListedRange, NameRange, Replaced, set_aside_dir};
use object_store::list::{PaginatedListOptions, PaginatedListResult};
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt, PutMode, UpdateVersion};

pub use error::is_in_cold_storage;
pub use s3::S3Settings;

use self::client::Client;
use self::error::{Cause, Service};
use self::transfer::{CHUNK_BYTES, Download, Upload};

/// The object used to test conditional writes.
const WRITE_CHECK: &str = "write-check";
/// Holds the name of a removed file of a series, so that listings skip the delete markers up to it.
const START_AFTER: &str = "start-after";
/// The removals between two writes of [`START_AFTER`], each of which leaves a version.
const START_AFTER_INTERVAL: u64 = 256;
/// How long a missing [`START_AFTER`] is not read again. A listing without it is complete.
const START_AFTER_RECHECK: Duration = Duration::from_secs(5);

/// The objects below one key prefix of a bucket.
#[derive(Clone)]
pub struct S3Store {
    client: Arc<Client>,
    prefix: Path,
}

impl S3Store {
    /// Creates the client and starts its thread. Sends no request. `variables` has the values of the `AWS_` variables.
    pub fn open(
        settings: &S3Settings<'_>,
        writes: &S3WriteOptions,
        variables: Variables<'_>,
        traffic: Traffic,
    ) -> io::Result<S3Store> {
        S3Store::new(
            s3::start(settings, writes, variables, traffic)?,
            settings.prefix,
        )
    }

    /// Opens `gs://BUCKET/PREFIX` or `az://CONTAINER@ACCOUNT/PREFIX`. Sends no request.
    pub fn open_url(url: &str, variables: Variables<'_>, traffic: Traffic) -> io::Result<S3Store> {
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let client = match scheme {
            "gs" => cloud::google(bucket, variables, traffic)?,
            "az" => cloud::azure(bucket, variables, traffic)?,
            _ => return Err(io::Error::other("expected a gs:// or az:// URL")),
        };
        S3Store::new(client, prefix.trim_matches('/'))
    }

    fn new(client: Client, prefix: &str) -> io::Result<S3Store> {
        Ok(S3Store {
            client: Arc::new(client),
            prefix: Path::parse(prefix).map_err(io::Error::other)?,
        })
    }

    fn key(&self, path: &str) -> Path {
        // Names from a listing must not be percent-encoded again.
        let path = Path::parse(path).unwrap_or_else(|_| Path::from(path));
        self.prefix.parts().chain(path.parts()).collect()
    }

    fn below(&self, path: &str) -> S3Store {
        S3Store {
            client: Arc::clone(&self.client),
            prefix: self.key(path),
        }
    }

    fn url(&self) -> String {
        let url = format!("{}/{}", self.client.url, self.prefix);
        url.trim_end_matches('/').into()
    }

    /// Lists one directory level, and returns the pages that cover `range`.
    fn listing(&self, dir: &str, range: NameRange<'_>) -> io::Result<Vec<PaginatedListResult>> {
        let client = &self.client;
        let dir = self.key(dir);
        let prefix = (!dir.as_ref().is_empty()).then(|| format!("{dir}/"));
        let mut options = PaginatedListOptions {
            max_keys: range.first_page,
            offset: range
                .after
                .map(|name| format!("{}{name}", prefix.as_deref().unwrap_or_default())),
            delimiter: Some("/".into()),
            ..PaginatedListOptions::default()
        };
        let mut pages = Vec::new();
        let mut is_sorted = true;
        loop {
            let page = client.run(
                client
                    .control
                    .list_paginated(prefix.as_deref(), options.clone()),
            );
            // An absent prefix gives an empty listing. `NoSuchKey` means that the URL names an object.
            let mut page = page.map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => client.service.error(Cause::NotABucket),
                _ => error,
            })?;
            page.page_token.take_if(|token| token.is_empty());
            options.page_token.clone_from(&page.page_token);
            options.max_keys = None;
            let names = || {
                page.result
                    .objects
                    .iter()
                    .filter_map(|object| object.location.filename())
            };
            // IMPORTANT: some stores list in no order, so any page can have a name of the range.
            is_sorted &= names().is_sorted();
            let is_past =
                is_sorted && range.through.is_some() && names().next_back() > range.through;
            pages.push(page);
            if is_past || options.page_token.is_none() {
                return Ok(pages);
            }
        }
    }

    fn files(&self, dir: &str, after: Option<&str>) -> io::Result<Vec<(String, u64)>> {
        let range = NameRange {
            after,
            ..NameRange::default()
        };
        Ok(self.list_range(dir, range)?.files)
    }

    fn copy(&self, from: Path, to: Path) -> io::Result<()> {
        if self.client.service != Service::Azure {
            return self.client.run(self.client.data.copy(&from, &to));
        }
        // Azure can confirm a copy before it is complete, and the callers delete the original.
        let mut download = Download::new(&self.client, from);
        let mut upload = Upload::new(&self.client, to);
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut copied = 0;
        while let length @ 1.. = download.read_at(copied, &mut buffer)? {
            upload.write(&buffer[..length])?;
            copied += length as u64;
        }
        upload.sync()
    }

    /// Reads the start of a small object and its version.
    fn read_versioned(&self, key: &Path) -> io::Result<Option<(Vec<u8>, UpdateVersion)>> {
        let read = transfer::get_range(&self.client, key, 0..OWNER_BYTES_MAX as u64);
        match self.client.run(read) {
            Ok((bytes, meta)) => {
                let (e_tag, version) = (meta.e_tag, meta.version);
                Ok(Some((bytes, UpdateVersion { e_tag, version })))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The content of [`START_AFTER`] in `dir`.
    fn start_of_series(&self, dir: &str) -> io::Result<Option<Vec<u8>>> {
        let key = self.below(dir).key(START_AFTER);
        let missing = || {
            self.client
                .shared
                .series_without_start
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
        };
        let was_missing = missing()
            .as_ref()
            .is_some_and(|(last, at)| *last == key && at.elapsed() < START_AFTER_RECHECK);
        if was_missing && !self.keeps_versions() {
            return Ok(None);
        }
        let found = self.read_versioned(&key)?;
        if found.is_none() {
            *missing() = Some((key, Instant::now()));
        }
        Ok(found.map(|(name, _)| name))
    }

    /// Replaces an object if it still has `version`. Some stores, such as Ceph, reject a matching ETag
    /// unless it is sent without its quotes.
    fn replace(&self, key: &Path, bytes: &[u8], version: UpdateVersion) -> io::Result<bool> {
        if self.put(key, bytes, PutMode::Update(version.clone()))? {
            return Ok(true);
        }
        let is_unchanged = self
            .read_versioned(key)?
            .is_some_and(|(_, now)| now == version);
        let e_tag = version
            .e_tag
            .as_ref()
            .map(|tag| tag.trim_matches('"').to_owned());
        match is_unchanged && e_tag != version.e_tag {
            true => self.put(
                key,
                bytes,
                PutMode::Update(UpdateVersion { e_tag, ..version }),
            ),
            false => Ok(false),
        }
    }

    /// Returns false if the condition of `mode` does not hold, which an earlier attempt of the same
    /// call can cause.
    fn put(&self, key: &Path, bytes: &[u8], mode: PutMode) -> io::Result<bool> {
        let store = self.client.for_size(bytes.len() as u64);
        self.client.run(async {
            match store
                .put_opts(key, bytes.to_vec().into(), mode.into())
                .await
            {
                Ok(_) => Ok(true),
                Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => Ok(false),
                Err(error) => Err(error),
            }
        })
    }
}

impl BackupStore for S3Store {
    fn folder(&self, node: &str) -> Box<dyn Folder> {
        Box::new(self.below(node))
    }

    fn nodes(&self) -> io::Result<Vec<String>> {
        self.directories()
    }

    fn directories(&self) -> io::Result<Vec<String>> {
        let pages = self.listing("", NameRange::default())?;
        let names = pages
            .iter()
            .flat_map(|page| &page.result.common_prefixes)
            .filter_map(Path::filename);
        let mut names: Vec<String> = names.map(Into::into).collect();
        names.sort();
        names.dedup();
        Ok(names)
    }

    fn list_after(&self, dir: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        self.files(dir, Some(after))
    }

    fn list_range(&self, dir: &str, range: NameRange<'_>) -> io::Result<ListedRange> {
        let pages = self.listing(dir, range)?;
        let has_more = pages.last().is_some_and(|page| page.page_token.is_some());
        let objects = pages.into_iter().flat_map(|page| page.result.objects);
        let named = objects.filter_map(|o| Some((o.location.filename()?.to_owned(), o.size)));
        let files = named
            .filter(|(name, _)| Some(name.as_str()) > range.after)
            .collect();
        Ok(ListedRange { files, has_more })
    }

    fn is_left_empty(&self, dir: &str) -> io::Result<bool> {
        Ok(self.client.service == Service::Azure && self.client.is_empty_dir(&self.key(dir))?)
    }

    fn keeps_versions(&self) -> bool {
        self.client.shared.keeps_versions.load(Ordering::Relaxed)
    }

    fn replace_if(
        &self,
        path: &str,
        bytes: &[u8],
        is_expected: &dyn Fn() -> io::Result<bool>,
    ) -> io::Result<Replaced> {
        let lacks_conditions = &self.client.shared.lacks_conditional_writes;
        if lacks_conditions.load(Ordering::Relaxed) {
            return Ok(Replaced::Unsupported);
        }
        let key = self.key(path);
        let version = || io::Result::Ok(self.read_versioned(&key)?.map(|(_, version)| version));
        let Some(old) = version()? else {
            return Ok(Replaced::Conflict);
        };
        if !is_expected()? {
            return Ok(Replaced::Conflict);
        }
        match self.replace(&key, bytes, old.clone()) {
            Ok(true) => Ok(Replaced::Done),
            // Some stores refuse even a condition that holds.
            Ok(false) if version()? == Some(old) => Ok(Replaced::Unsupported),
            Ok(false) => Ok(Replaced::Conflict),
            Err(error) => match error::cause_of(&error) {
                Some(Cause::NotImplemented(_)) => {
                    lacks_conditions.store(true, Ordering::Relaxed);
                    Ok(Replaced::Unsupported)
                }
                // No error code for an unknown header is common to all stores.
                Some(Cause::Other(_)) => Ok(Replaced::Unsupported),
                _ => Err(error),
            },
        }
    }

    fn set_aside(&self, node: &str, label: &str) -> io::Result<String> {
        let (from, to) = (
            self.below(node),
            self.below(&set_aside_dir(label)).below(node),
        );
        let mut paths: Vec<String> = from.list("")?.into_iter().map(|(name, _)| name).collect();
        for dir in from.nodes()? {
            paths.extend(
                from.list(&dir)?
                    .iter()
                    .map(|(name, _)| format!("{dir}/{name}")),
            );
        }
        // IMPORTANT: copy everything before deleting anything. Delete manifests first, so that an
        // interruption leaves no incomplete backup, and the owner last, so that no new one starts.
        paths.sort_by_key(|path| (!path.starts_with(MANIFESTS), path == OWNER));
        for path in &paths {
            self.copy(from.key(path), to.key(path))?;
        }
        paths.iter().try_for_each(|path| from.remove(path))?;
        Ok(to.url())
    }

    fn describe(&self) -> String {
        self.url()
    }
}

impl Folder for S3Store {
    fn subdirectories(&self) -> io::Result<Vec<String>> {
        self.directories()
    }

    fn list(&self, dir: &str) -> io::Result<Vec<(String, u64)>> {
        self.files(dir, None)
    }

    fn list_series(&self, dir: &str) -> io::Result<Vec<(String, u64)>> {
        // A new client does not know yet whether the bucket has versioning.
        if let Some(removed) = self.start_of_series(dir)? {
            let files = self.files(dir, str::from_utf8(&removed).ok())?;
            // Otherwise the series may have started again with lower names.
            if files.iter().any(|(name, _)| name.len() == removed.len()) {
                return Ok(files);
            }
        }
        self.list(dir)
    }

    fn remove_oldest(&self, path: &str) -> io::Result<()> {
        self.remove(path)?;
        let removals = self.client.shared.removals.fetch_add(1, Ordering::Relaxed);
        if self.keeps_versions() && removals.is_multiple_of(START_AFTER_INTERVAL) {
            let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
            let key = self.below(dir).key(START_AFTER);
            self.put(&key, name.as_bytes(), PutMode::Overwrite)?;
        }
        Ok(())
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn ReadFile>> {
        Ok(Box::new(Download::new(&self.client, self.key(path))))
    }

    fn create(&self, path: &str) -> io::Result<Box<dyn WriteFile>> {
        Ok(Box::new(Upload::new(&self.client, self.key(path))))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.copy(self.key(from), self.key(to))?;
        self.remove(from)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        match self.client.run(self.client.control.delete(&self.key(path))) {
            // An earlier attempt of this call may have deleted the object.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn make_dir(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn describe(&self) -> String {
        self.url()
    }

    fn as_bucket(&self) -> Option<&dyn Bucket> {
        Some(self)
    }
}

impl Bucket for S3Store {
    fn put_if(&self, path: &str, bytes: &[u8], condition: Condition<'_>) -> io::Result<bool> {
        let key = self.key(path);
        let result = match condition {
            Condition::Absent => self.put(&key, bytes, PutMode::Create),
            Condition::Matches(accept) => match self.read_versioned(&key)? {
                Some((current, version)) if accept(&current) => self.replace(&key, bytes, version),
                _ => return Ok(false),
            },
        };
        if matches!(result, Ok(true)) {
            return result;
        }
        // NOTE: an attempt whose response was lost may have written the object.
        let mut stored = vec![0; bytes.len() + 1];
        match Download::new(&self.client, key).read_at(0, &mut stored) {
            Ok(length) if stored[..length] == *bytes => Ok(true),
            Err(error) if error.kind() != io::ErrorKind::NotFound => result.and(Err(error)),
            _ => result,
        }
    }

    fn check_conditional_writes(&self) -> io::Result<()> {
        let key = self.key(WRITE_CHECK);
        let put = |mode| self.put(&key, b"Used to test conditional writes.\n", mode);
        let stale = PutMode::Update(UpdateVersion {
            e_tag: Some(format!("\"{:032}\"", 0)),
            version: Some("1".into()),
        });
        let unsupported = |why: &str| {
            self.client
                .service
                .error(Cause::NoConditionalWrites(why.into()))
        };
        if put(PutMode::Create)? && put(PutMode::Create)? {
            return Err(unsupported("the store ignores If-None-Match"));
        }
        if put(stale)? {
            return Err(unsupported("the store ignores If-Match"));
        }
        Ok(())
    }
}
