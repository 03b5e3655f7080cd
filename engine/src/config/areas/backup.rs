//! Rules for the backup stores, and the backup settings that are not fields of `BackupConfig`.
//!
//! Runs at boot and offline.

use std::time::Duration;

use ankusa_recovery::internal::{S3WriteOptions, open_s3};
use ankusa_recovery::objects::{BackupStore, LocalStore, S3Settings};

use crate::config::text::{Rule, Show};
use crate::config::values::Reader;
use crate::config::{BackupConfig, Config, Fault, ObjectStoreConfig, Secret};

pub(super) static KEY_PREFIX: Rule = Rule {
    want: "a key prefix such as backups/prod, of up to 512 letters, digits, ., -, _, = and /",
    pattern: "^[A-Za-z0-9._=/-]{1,512}$",
    check: |text| {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-=".contains(&byte);
        let is_name = |part: &str| !matches!(part, "" | "." | "..") && part.bytes().all(is_plain);
        let is_valid = text.len() <= 512 && text.trim_matches('/').split('/').all(is_name);
        is_valid.then_some(()).ok_or("")
    },
    show: Show::Whole,
};

pub(super) static KMS_KEY_ID: Rule = Rule {
    want: "the id, ARN or alias of a KMS key",
    pattern: "^[A-Za-z0-9:/._-]{1,2048}$",
    check: |text| {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b":/._-".contains(&byte);
        let is_valid = (1..=2048).contains(&text.len()) && text.bytes().all(is_plain);
        is_valid.then_some(()).ok_or("")
    },
    show: Show::Whole,
};

/// Rejects a secondary store at the location of the primary.
pub(super) fn check_stores(backup: &Reader<'_>) {
    let [primary, secondary] = ["store", "secondary"].map(|name| {
        let store = backup.at(name);
        let s3 = store.at("s3");
        let part = |key| {
            s3.text_opt(key)
                .map(|text| text.trim_matches('/').to_owned())
        };
        let root = store.text_opt("root").map(std::path::PathBuf::from);
        (root, ["bucket", "endpoint", "prefix"].map(part))
    });
    if primary == secondary && primary != Default::default() {
        let why = "is the same location as backup.store; use another directory or bucket";
        backup.fault("secondary", Fault::Rule(why.into()));
    }
}

impl BackupConfig {
    /// These settings with the S3 keys of `new`, which are the only ones that a reload applies.
    pub(crate) fn with_keys_of(&self, new: &BackupConfig) -> BackupConfig {
        let mut merged = self.clone();
        take_keys(&mut merged.store, new.store.as_ref());
        take_keys(&mut merged.secondary, new.secondary.as_ref());
        merged
    }
}

/// Copies the S3 keys of `new`. Keys for another bucket or service wait for the restart that moves
/// the store.
pub(super) fn take_keys(store: &mut Option<ObjectStoreConfig>, new: Option<&ObjectStoreConfig>) {
    use ObjectStoreConfig::S3;
    if let Some(S3 {
        bucket,
        endpoint,
        access_key_id,
        secret_access_key,
        ..
    }) = store
        && let Some(S3 {
            bucket: new_bucket,
            endpoint: new_endpoint,
            access_key_id: id,
            secret_access_key: secret,
            ..
        }) = new
        && (&*bucket, &*endpoint) == (new_bucket, new_endpoint)
    {
        access_key_id.clone_from(id);
        secret_access_key.clone_from(secret);
    }
}

impl ObjectStoreConfig {
    /// Creates the client. Sends no request.
    pub(crate) fn open(
        &self,
        s3_prefix: &str,
        writes: &S3WriteOptions,
    ) -> std::io::Result<Box<dyn BackupStore>> {
        Ok(match self {
            ObjectStoreConfig::Local { root } => Box::new(LocalStore(root.clone())),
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
                    prefix: s3_prefix,
                    region,
                    endpoint: endpoint.as_deref(),
                    keys: keys.map(|(id, secret)| (id.expose_str(), secret.expose_str())),
                };
                Box::new(open_s3(&settings, writes)?)
            }
        })
    }
}

impl Config {
    /// Whether `intake.type` is `bucket`, for which the released `IntakeType` has no variant.
    pub(crate) fn has_bucket_log(&self) -> bool {
        self.intake.is_some() && self.effective_value("intake.type").as_str() == Some("bucket")
    }

    /// `intake.new_node`.
    pub(crate) fn is_new_intake_node(&self) -> bool {
        self.effective_value("intake.new_node").as_bool() == Some(true)
    }

    /// `backup.signing_key`. The first key signs.
    pub(crate) fn backup_signing_keys(&self) -> impl Iterator<Item = &Secret> {
        let old = &self.extensions().old_signing_keys;
        self.backup.signing_key.iter().chain(old)
    }

    /// `backup.bytes_per_s`.
    pub(crate) fn backup_bytes_per_s(&self) -> u64 {
        self.effective_value("backup.bytes_per_s")
            .as_u64()
            .unwrap_or(u64::MAX)
    }

    /// `s3.prefix` of `backup.store` or `backup.secondary`.
    pub(crate) fn backup_s3_prefix(&self, store: &str) -> &str {
        let prefix = self.effective_value(&format!("{store}.s3.prefix"));
        prefix.as_str().unwrap_or_default().trim_matches('/')
    }

    /// `s3.checksum` and `s3.kms_key_id` of a backup store or of `archive.store`.
    pub(crate) fn s3_write_options(&self, store: &str) -> S3WriteOptions {
        let value = |key: &str| self.effective_value(&format!("{store}.s3.{key}"));
        S3WriteOptions {
            checksum: value("checksum").as_bool(),
            kms_key_id: value("kms_key_id").as_str().map(Into::into),
        }
    }

    /// `backup.fallback_after_ms`.
    pub(crate) fn backup_fallback_after(&self) -> Duration {
        let ms = self.effective_value("backup.fallback_after_ms").as_u64();
        Duration::from_millis(ms.unwrap_or_default())
    }

    /// `intake.node_id` in any mode. In disk mode it locates the backups that dual mode wrote.
    pub(crate) fn backup_node_id(&self) -> Option<&str> {
        match &self.intake {
            Some(intake) => Some(&intake.node_id),
            None => self.effective_value("intake.node_id").as_str(),
        }
    }
}
