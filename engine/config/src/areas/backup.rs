//! Rules for the backup stores, and the backup settings that are not fields of `BackupConfig`.
//!
//! Runs at boot and offline.

use crate::text::{Rule, Show};
use crate::values::Reader;
use crate::{BackupConfig, Config, Fault, ObjectStoreConfig, Secret};

pub(super) const ID_DOC: &str = "The identity of the directory. It counts as unmounted unless it or a parent has the file `.ankusa-store-ID`.";
pub(super) const URL_DOC: &str = "An existing bucket or container, and the key prefix. Credentials come from the environment or the host.";

pub(super) static STORE_URL: Rule = Rule {
    want: "gs://BUCKET/PREFIX or az://CONTAINER@ACCOUNT/PREFIX",
    pattern: "^(gs|az)://",
    check: |text| {
        let is_name = |name: &str, others: &[u8]| {
            let is_plain =
                |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9') || others.contains(&byte);
            (3..=222).contains(&name.len()) && name.bytes().all(is_plain)
        };
        let (scheme, rest) = text.split_once("://").ok_or("")?;
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_valid = match (scheme, bucket.split_once('@')) {
            ("gs", None) => is_name(bucket, b"._-"),
            ("az", None) => is_name(bucket, b"-"),
            ("az", Some((container, account))) => is_name(container, b"-") && is_name(account, b""),
            _ => false,
        };
        (is_valid && (prefix.is_empty() || (KEY_PREFIX.check)(prefix).is_ok()))
            .then_some(())
            .ok_or("")
    },
    show: Show::Whole,
};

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
        let url = store.text("url").trim_end_matches('/').to_owned();
        (root, url, ["bucket", "endpoint", "prefix"].map(part))
    });
    if primary == secondary && primary != Default::default() {
        let why = "is the same location as backup.store; use another directory or bucket";
        backup.fault("secondary", Fault::Rule(why.into()));
    }
}

impl BackupConfig {
    /// These settings with the S3 keys of `new`, which are the only ones that a reload applies.
    pub fn reloaded(&self, new: &BackupConfig) -> BackupConfig {
        let mut merged = self.clone();
        take_keys(&mut merged.store, new.store.as_ref());
        take_keys(&mut merged.secondary, new.secondary.as_ref());
        merged.bytes_per_s = new.bytes_per_s;
        merged.waits_for_owner = new.waits_for_owner;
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

impl Config {
    /// `backup.signing_key`. The first key signs.
    pub fn backup_signing_keys(&self) -> impl Iterator<Item = &Secret> {
        let old = &self.backup.old_signing_keys;
        self.backup.signing_key.iter().chain(old)
    }

    /// `intake.node_id` in any mode. In disk mode it locates the backups that dual mode wrote.
    pub fn backup_node_id(&self) -> Option<&str> {
        match &self.intake {
            Some(intake) => Some(&intake.node_id),
            None => self.node.intake_id.as_deref(),
        }
    }
}
