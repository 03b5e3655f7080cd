//! The kinds of object stores and intake logs. The released enums lack variants for some of them.

use std::io;

use ankusa_recovery::internal::{S3WriteOptions, Traffic, open_s3_with, open_url};
use ankusa_recovery::objects::{BackupStore, S3Settings};

use crate::config::values::Reader;
use crate::config::{Config, IntakeConfig, IntakeType, ObjectStoreConfig};
use crate::platform::directory_store::{DirectoryStore, Identity};

pub(crate) const STORE_KEYS: [&str; 3] = ["backup.store", "backup.secondary", "archive.store"];

pub(crate) enum Store<'a> {
    Directory(Identity),
    S3(S3Settings<'a>, &'a S3WriteOptions),
    Gcs { url: &'a str },
    Azure { url: &'a str },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Log {
    Kafka,
    Jetstream,
    /// Objects in `backup.store`.
    Bucket,
    /// Files on this host, for tests.
    Memory,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct StoreOptions {
    id: Option<String>,
    prefix: String,
    writes: S3WriteOptions,
}

impl StoreOptions {
    pub(super) fn read(r: &Reader<'_>) -> StoreOptions {
        StoreOptions {
            id: r.text_opt("id"),
            prefix: r.text("s3.prefix").trim_matches('/').into(),
            writes: S3WriteOptions {
                checksum: r.has("s3.checksum").then(|| r.boolean("s3.checksum")),
                kms_key_id: r.text_opt("s3.kms_key_id"),
            },
        }
    }
}

impl Log {
    pub(crate) fn of(config: &Config, intake: &IntakeConfig) -> Log {
        match intake.kind {
            IntakeType::Kafka => Log::Kafka,
            IntakeType::Jetstream => Log::Jetstream,
            IntakeType::Memory if config.fixed().has_bucket_log => Log::Bucket,
            IntakeType::Memory => Log::Memory,
        }
    }
}

impl Config {
    pub(crate) fn intake_log(&self) -> Option<Log> {
        Some(Log::of(self, self.intake.as_ref()?))
    }

    pub(crate) fn has_bucket_log(&self) -> bool {
        self.intake_log() == Some(Log::Bucket)
    }

    /// `key` is one of [`STORE_KEYS`].
    pub(crate) fn store(&self, key: &'static str) -> Option<Store<'_>> {
        let [primary, secondary, archive] = &self.fixed().stores;
        let (released, options) = match key {
            "backup.store" => (&self.backup.store, primary),
            "backup.secondary" => (&self.backup.secondary, secondary),
            "archive.store" => (&self.archive.store, archive),
            _ => unreachable!("{key} is not a store"),
        };
        Some(match released.as_ref()? {
            ObjectStoreConfig::Local { root } => Store::Directory(Identity {
                key,
                root: root.clone(),
                id: options.id.clone(),
                data_dir: self.node.data_dir.clone(),
            }),
            ObjectStoreConfig::S3 { bucket: url, .. } if url.starts_with("gs://") => {
                Store::Gcs { url }
            }
            ObjectStoreConfig::S3 { bucket: url, .. } if url.starts_with("az://") => {
                Store::Azure { url }
            }
            ObjectStoreConfig::S3 {
                bucket,
                region,
                endpoint,
                access_key_id,
                secret_access_key,
            } => {
                let keys = access_key_id.as_ref().zip(secret_access_key.as_ref());
                let settings = S3Settings {
                    bucket,
                    prefix: &options.prefix,
                    region,
                    endpoint: endpoint.as_deref(),
                    keys: keys.map(|(id, secret)| (id.expose_str(), secret.expose_str())),
                };
                Store::S3(settings, &options.writes)
            }
        })
    }

    /// The `root` and `id` of a store that is a directory.
    pub(crate) fn store_identity(&self, key: &'static str) -> Option<Identity> {
        match self.store(key)? {
            Store::Directory(identity) => Some(identity),
            Store::S3(..) | Store::Gcs { .. } | Store::Azure { .. } => None,
        }
    }

    /// Creates the client of a store. Sends no request.
    pub(crate) fn open_store(
        &self,
        key: &'static str,
        traffic: Traffic,
    ) -> io::Result<Box<dyn BackupStore>> {
        let credentials = self.credentials(key);
        let variable = |name: &str| credentials.variable(name);
        Ok(match self.store(key) {
            Some(Store::Directory(identity)) => Box::new(DirectoryStore::new(identity)),
            Some(Store::S3(settings, writes)) => {
                Box::new(open_s3_with(&settings, writes, &variable, traffic)?)
            }
            Some(Store::Gcs { url } | Store::Azure { url }) => {
                Box::new(open_url(url, &variable, traffic)?)
            }
            None => return Err(io::Error::other("it is not set")),
        })
    }
}
