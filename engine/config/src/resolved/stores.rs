//! Opens the configured object stores, and names the type of the intake log.

use std::io;

use ankusa_bucket::{S3Settings, S3Store, S3WriteOptions, Traffic};
use ankusa_recovery::objects::BackupStore;
use ankusa_runtime::directory_store::{DirectoryStore, Identity};

use crate::{Config, IntakeType, ObjectStoreConfig};

pub const STORE_KEYS: [&str; 3] = ["backup.store", "backup.secondary", "archive.store"];

pub enum Store<'a> {
    Directory(Identity),
    S3(S3Settings<'a>, &'a S3WriteOptions),
    Gcs { url: &'a str },
    Azure { url: &'a str },
}

impl Config {
    pub fn intake_log(&self) -> Option<IntakeType> {
        Some(self.intake.as_ref()?.kind)
    }

    pub fn has_bucket_log(&self) -> bool {
        self.intake_log() == Some(IntakeType::Bucket)
    }

    /// `key` is one of [`STORE_KEYS`].
    pub fn store(&self, key: &'static str) -> Option<Store<'_>> {
        let store = match key {
            "backup.store" => &self.backup.store,
            "backup.secondary" => &self.backup.secondary,
            "archive.store" => &self.archive.store,
            _ => unreachable!("{key} is not a store"),
        };
        Some(match store.as_ref()? {
            ObjectStoreConfig::Local { root, id } => Store::Directory(Identity {
                key,
                root: root.clone(),
                id: id.clone(),
                data_dir: self.node.data_dir.clone(),
            }),
            ObjectStoreConfig::Gcs { url } => Store::Gcs { url },
            ObjectStoreConfig::Azure { url } => Store::Azure { url },
            ObjectStoreConfig::S3 {
                bucket,
                region,
                endpoint,
                access_key_id,
                secret_access_key,
                prefix,
                writes,
            } => {
                let keys = access_key_id.as_ref().zip(secret_access_key.as_ref());
                let settings = S3Settings {
                    bucket,
                    prefix,
                    region,
                    endpoint: endpoint.as_deref(),
                    keys: keys.map(|(id, secret)| (id.expose_str(), secret.expose_str())),
                };
                Store::S3(settings, writes)
            }
        })
    }

    /// The `root` and `id` of a store that is a directory.
    pub fn store_identity(&self, key: &'static str) -> Option<Identity> {
        match self.store(key)? {
            Store::Directory(identity) => Some(identity),
            Store::S3(..) | Store::Gcs { .. } | Store::Azure { .. } => None,
        }
    }

    /// Creates the client of a store. Sends no request.
    pub fn open_store(
        &self,
        key: &'static str,
        traffic: Traffic,
    ) -> io::Result<Box<dyn BackupStore>> {
        let credentials = self.credentials(key);
        let variable = |name: &str| credentials.variable(name);
        Ok(match self.store(key) {
            Some(Store::Directory(identity)) => Box::new(DirectoryStore::new(identity)),
            Some(Store::S3(settings, writes)) => {
                Box::new(S3Store::open(&settings, writes, &variable, traffic)?)
            }
            Some(Store::Gcs { url } | Store::Azure { url }) => {
                Box::new(S3Store::open_url(url, &variable, traffic)?)
            }
            None => return Err(io::Error::other("it is not set")),
        })
    }
}
