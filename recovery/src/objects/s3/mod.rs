//! A backup store in an S3 bucket, through the `object_store` crate.
//!
//! Every call blocks its caller for a limited time. Each store runs its network I/O on its own
//! thread, so a slow store does not delay another.

mod client;
mod connector;
mod error;
mod transfer;

use std::io;
use std::sync::Arc;

use object_store::path::Path;
use object_store::{Error, ListResult, ObjectStore, ObjectStoreExt, PutMode, UpdateVersion};

pub use client::S3Settings;

use self::client::{Client, RETRIES_MAX};
use self::error::{S3Error, is_reset};
use self::transfer::{Download, Upload};
use super::{BackupStore, set_aside_dir};
use crate::backup::folder::{Bucket, Condition, Folder, ReadFile, WriteFile};
use crate::backup::layout::{MANIFESTS, OWNER, OWNER_BYTES_MAX};
use crate::internal::S3WriteOptions;

/// The object used to test conditional writes.
const WRITE_CHECK: &str = "write-check";

/// The objects below one key prefix of a bucket.
#[derive(Clone)]
pub struct S3Store {
    client: Arc<Client>,
    prefix: Path,
}

impl S3Store {
    /// Creates the client and starts its thread. Sends no request.
    pub fn open(settings: &S3Settings<'_>) -> io::Result<S3Store> {
        S3Store::open_with(settings, &S3WriteOptions::default())
    }

    pub(crate) fn open_with(
        settings: &S3Settings<'_>,
        writes: &S3WriteOptions,
    ) -> io::Result<S3Store> {
        Ok(S3Store {
            client: Arc::new(Client::start(settings, writes)?),
            prefix: Path::parse(settings.prefix).map_err(io::Error::other)?,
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

    /// Lists one directory level, across all pages.
    fn listing(&self, dir: &str) -> io::Result<ListResult> {
        let (client, dir) = (&self.client, self.key(dir));
        let listed = client.run(client.control.list_with_delimiter(Some(&dir)));
        // An absent prefix gives an empty listing. `NoSuchKey` means that the URL names an object.
        listed.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => S3Error::NotABucket.into(),
            _ => error,
        })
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
    ///
    /// The library does not repeat a conditional write after a connection reset. Resets are routine:
    /// stores close idle connections, and MinIO closes one after it rejects a write.
    fn put(&self, key: &Path, bytes: &[u8], mode: PutMode) -> io::Result<bool> {
        let s3 = self.client.for_size(bytes.len() as u64);
        self.client.run(async {
            let mut retries = 0..RETRIES_MAX;
            loop {
                let request = s3.put_opts(key, bytes.to_vec().into(), mode.clone().into());
                match request.await {
                    Ok(_) => return Ok(true),
                    Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => {
                        return Ok(false);
                    }
                    Err(error) if is_reset(&error) && retries.next().is_some() => {}
                    Err(error) => return Err(error),
                }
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
        let prefixes = self.listing("")?.common_prefixes;
        let names = prefixes.iter().filter_map(Path::filename);
        let mut names: Vec<String> = names.map(Into::into).collect();
        names.sort();
        Ok(names)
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
            self.client
                .run(self.client.data.copy(&from.key(path), &to.key(path)))?;
        }
        paths.iter().try_for_each(|path| from.remove(path))?;
        Ok(to.url())
    }

    fn describe(&self) -> String {
        self.url()
    }
}

impl Folder for S3Store {
    fn list(&self, dir: &str) -> io::Result<Vec<(String, u64)>> {
        let objects = self.listing(dir)?.objects.into_iter();
        let named = objects.filter_map(|o| Some((o.location.filename()?.to_owned(), o.size)));
        Ok(named.collect())
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn ReadFile>> {
        Ok(Box::new(Download::new(&self.client, self.key(path))))
    }

    fn create(&self, path: &str) -> io::Result<Box<dyn WriteFile>> {
        Ok(Box::new(Upload::new(&self.client, self.key(path))))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.client
            .run(self.client.data.rename(&self.key(from), &self.key(to)))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.client.run(self.client.control.delete(&self.key(path)))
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
            version: None,
        });
        if put(PutMode::Create)? && put(PutMode::Create)? {
            return Err(
                S3Error::NoConditionalWrites("the store ignores If-None-Match".into()).into(),
            );
        }
        if put(stale)? {
            return Err(S3Error::NoConditionalWrites("the store ignores If-Match".into()).into());
        }
        Ok(())
    }
}
