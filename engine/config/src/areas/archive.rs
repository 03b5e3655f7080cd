//! `archive.*`: where accepted hooks are kept permanently. Runs at boot and offline.

use super::ObjectStoreConfig;
use crate::key::{Key, Unit};
use crate::text;
use crate::values::Reader;

/// `archive.*`.
#[derive(Clone, Debug, PartialEq)]
pub struct ArchiveConfig {
    /// Whether new hooks are archived.
    pub enabled: bool,
    pub store: Option<ObjectStoreConfig>,
    pub roll_bytes: usize,
    pub roll_ms: u64,
    pub discard_after_ms: u64,
    pub retention_days: u64,
    pub evict_delivered: bool,
}

#[rustfmt::skip]
pub(crate) const KEYS: &[Key] = &[
    Key::boolean("archive.enabled", "Whether new hooks are archived. With `false`, pending hooks are still written and the archive stays readable.").or_computed("true if archive.store is set"),
    Key::map("archive.store", "The directory or bucket of the archive. Nodes may share it."),
    Key::word("archive.store.type", super::intake::OBJECTS, "`local` for a directory, or the service of a bucket.").required(),
    Key::text("archive.store.root", &text::PATH, "The directory. Put it on storage that survives the loss of this host.").required().types(&["local"]),
    Key::text("archive.store.id", &text::LOG_NAME, super::backup::ID_DOC).types(&["local"]),
    Key::text("archive.store.url", &super::backup::STORE_URL, super::backup::URL_DOC).required().types(&["gcs", "azure"]),
    Key::map("archive.store.s3", "The bucket and its credentials.").required().types(&["s3"]),
    Key::text("archive.store.s3.bucket", &text::TOPIC, "The name of an existing bucket.").required(),
    Key::text("archive.store.s3.prefix", &super::backup::KEY_PREFIX, "The key prefix of the archive. Unset: the top of the bucket."),
    Key::text("archive.store.s3.region", &text::TOPIC, "The region of the bucket.").required(),
    Key::text("archive.store.s3.endpoint", &text::ENDPOINT, "The URL of an S3-compatible service, without the bucket. Unset: Amazon S3."),
    Key::boolean("archive.store.s3.checksum", "Whether uploads carry a SHA-256 checksum, which a bucket with Object Lock requires.").or_computed("true for Amazon S3"),
    Key::text("archive.store.s3.kms_key_id", &super::backup::KMS_KEY_ID, "The KMS key that encrypts uploads (SSE-KMS). Unset: the default encryption of the bucket."),
    Key::secret("archive.store.s3.access_key_id", "The access key id. Unset: credentials come from the AWS environment variables or the IAM role.").live(),
    Key::secret("archive.store.s3.secret_access_key", "The secret access key; required with `access_key_id`.").live(),
    Key::int("archive.roll_bytes", 64 << 10, 256 << 20, Unit::Bytes, "The uncompressed size at which an object is written.").or("16 MiB"),
    Key::int("archive.roll_ms", 100, 300_000, Unit::Millis, "The age at which a smaller object is written.").or("30000"),
    Key::int("archive.retention_days", 0, 36_500, Unit::Of("days"), "The age at which this node [deletes its objects](../operate/data-retention.md#archive-retention), or those of all nodes with `fleet.shared`. 0 keeps everything.").or("0"),
    Key::boolean("archive.evict_delivered", "Whether an archive on the data volume [deletes its oldest delivered hooks](../operate/data-retention.md#an-archive-on-the-data-volume) when disk space is low. Needs the history on disk.").or("false"),
    Key::int("archive.discard_after_ms", 0, 31_536_000_000, Unit::Millis, "Applies only after `archive.store` is removed: the age at which a hook that was never archived stops waiting for the archive.").or("604800000"),
];

impl ArchiveConfig {
    pub fn read(r: &Reader<'_>) -> ArchiveConfig {
        let store = r.at("store");
        ArchiveConfig {
            enabled: r.boolean_or("enabled", store.present()),
            store: ObjectStoreConfig::read(&store),
            roll_bytes: r.small("roll_bytes"),
            roll_ms: r.int("roll_ms"),
            discard_after_ms: r.int("discard_after_ms"),
            retention_days: r.int("retention_days"),
            evict_delivered: r.boolean("evict_delivered"),
        }
    }

    /// These settings with the S3 keys of `new`, which are the only ones that a reload applies.
    pub fn with_keys_of(&self, new: &ArchiveConfig) -> ArchiveConfig {
        let mut merged = self.clone();
        super::backup::take_keys(&mut merged.store, new.store.as_ref());
        merged
    }
}
