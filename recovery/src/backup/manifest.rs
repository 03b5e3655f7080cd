//! The manifest: the signed description of one backup.
//!
//! It consists of the line `ankusa-backup 1 hmac-sha256 <64 hexadecimal digits>`, followed by JSON.
//! The signature is the HMAC-SHA256 of every byte after that line, keyed with `backup.signing_key`.
//! An unverified manifest is used only to protect data: to keep the objects that it names, and to
//! detect another store's backups. No I/O.

use std::fmt;

use ankusa_wal::data_dir::StoreFacts;
use aws_lc_rs::hmac;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::layout::{self, MANIFEST_BYTES_MAX};

/// Format version of a manifest, and of the layout of a prefix.
pub const MANIFEST_FORMAT: u32 = 1;

const FIRST_WORD: &str = "ankusa-backup";
const ALGORITHM: &str = "hmac-sha256";

/// The HMAC key that signs and verifies manifests.
#[derive(Clone)]
pub struct SigningKey {
    current: hmac::Key,
    /// Earlier keys, which only verify.
    old: Vec<hmac::Key>,
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SigningKey")
    }
}

impl SigningKey {
    /// Creates a key from the bytes of `backup.signing_key`.
    pub fn new(bytes: &[u8]) -> SigningKey {
        SigningKey {
            current: hmac::Key::new(hmac::HMAC_SHA256, bytes),
            old: Vec::new(),
        }
    }

    /// Also accepts the signatures of the key with these bytes.
    pub(crate) fn accept(mut self, bytes: &[u8]) -> SigningKey {
        self.old.push(SigningKey::new(bytes).current);
        self
    }

    fn verifies(&self, body: &[u8], tag: &[u8]) -> bool {
        let mut keys = std::iter::once(&self.current).chain(&self.old);
        keys.any(|key| hmac::verify(key, body, tag).is_ok())
    }

    /// A key that signs with the first of `keys` and verifies with all. `None` if there are none.
    pub fn of_all<'a>(mut keys: impl Iterator<Item = &'a [u8]>) -> Option<SigningKey> {
        let first = SigningKey::new(keys.next()?);
        Some(keys.fold(first, SigningKey::accept))
    }
}

/// Why a manifest cannot be read or written.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ManifestError {
    /// The key is wrong, or the manifest was modified.
    #[error(
        "the signature does not match: backup.signing_key is wrong, or the manifest was modified"
    )]
    Signature,
    /// The manifest has this format version, which needs a newer release.
    #[error(
        "format {0} is newer than {MANIFEST_FORMAT}, the newest that this release supports; upgrade ankusa"
    )]
    Newer(u32),
    /// The content is not a valid manifest.
    #[error("not a manifest: {0}")]
    Malformed(String),
    /// The manifest would have this many bytes, more than a reader accepts.
    #[error(
        "the manifest would have {0} bytes, above the limit of {MANIFEST_BYTES_MAX}: the store has too \
         many files. Raise wal.segment_bytes"
    )]
    TooLarge(usize),
}

impl ManifestError {
    /// The error code, such as `bad_signature`.
    pub fn word(&self) -> &'static str {
        match self {
            ManifestError::Signature => "bad_signature",
            ManifestError::Newer(_) => "newer_format",
            ManifestError::Malformed(_) => "bad_manifest",
            ManifestError::TooLarge(_) => "manifest_too_large",
        }
    }
}

/// The description of one backup: its store, shards, files and objects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// The format version of the manifest.
    pub format: u32,
    /// The backup's number, which increases within a prefix.
    pub number: u64,
    /// When the first checkpoint was requested, in Unix milliseconds. The backup covers every hook
    /// acknowledged before then.
    pub began_at_ms: u64,
    /// When the manifest was written, in Unix milliseconds.
    pub made_at_ms: u64,
    /// The release that wrote it.
    pub release: String,
    /// The node's name, which is also the name of the prefix.
    pub node: String,
    /// The random id of the process that wrote it.
    pub writer: String,
    /// The format version of the shards' files.
    pub wal_format: u32,
    /// `store.json`: uuid, hash key, incarnation, partition, identity of the log.
    pub store: StoreFacts,
    /// All shards, in ascending order.
    pub shards: Vec<ShardEntry>,
}

/// One shard of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShardEntry {
    /// The shard's number.
    pub shard: u16,
    /// The number of the shard's checkpoint in the backup.
    pub checkpoint: u64,
    /// Groups above this LSN are applied on top of the checkpoint.
    pub checkpoint_lsn: u64,
    /// The backup includes every group up to this LSN.
    pub durable_lsn: u64,
    /// The shard's next seq when the checkpoint was requested.
    pub next_seq: u64,
    /// The approximate number of live hooks.
    pub hooks: u64,
    /// The seq up to which the shard's hooks are confirmed in the intake log.
    pub watermark: u64,
    /// The number of seqs at or below the watermark that the log has not confirmed.
    pub watermark_exceptions: u64,
    /// The intake offset; every record at or below it is in the backup.
    pub offset: Option<u64>,
    /// The lowest log position that a replay skipped for a newer release.
    pub hold: Option<u64>,
    /// The files of the shard's directory.
    pub files: Vec<FileEntry>,
}

/// One file of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileEntry {
    /// Its name in the shard's directory.
    pub file: String,
    /// The start of its objects' names. It distinguishes the file from others that had the same
    /// name.
    pub stem: String,
    /// The file's size, which is the sum of its parts.
    pub bytes: u64,
    /// The objects that hold its content, in order.
    pub parts: Vec<Part>,
}

/// One object, which holds a range of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Part {
    /// The object's path within the prefix.
    pub object: String,
    /// The object's size.
    pub bytes: u64,
    /// The object's SHA-256 hash in hexadecimal.
    pub sha256: String,
}

/// Compares the leading numbers of a release, such as `0.13.0-dev`, with a major and a minor number.
fn is_at_least(release: &str, oldest: [u32; 2]) -> bool {
    let numbers = release.split('.').map_while(|n| n.parse::<u32>().ok());
    numbers.ge(oldest)
}

#[test]
fn releases_are_compared_as_numbers() {
    let releases = ["0.9.0", "0.12.0", "0.13.0-dev", "0.13.1", "1.0.0", ""];
    let found = releases.map(|release| is_at_least(release, [0, 13]));
    assert_eq!(found, [false, false, true, true, true, false]);
}

impl Manifest {
    /// Whether the release that wrote it publishes quarantined requests to the intake log, as all do since 0.13.
    pub fn logs_quarantine(&self) -> bool {
        is_at_least(&self.release, [0, 13])
    }

    /// Encodes and signs the manifest. Fails if the result is larger than a reader accepts.
    pub fn sign(&self, key: &SigningKey) -> Result<Vec<u8>, ManifestError> {
        let body = serde_json::to_vec_pretty(self)
            .map_err(|error| ManifestError::Malformed(error.to_string()))?;
        let tag = hmac::sign(&key.current, &body);
        let head = format!(
            "{FIRST_WORD} {MANIFEST_FORMAT} {ALGORITHM} {}\n",
            hex(tag.as_ref())
        );
        let mut bytes = head.into_bytes();
        bytes.extend_from_slice(&body);
        if bytes.len() > MANIFEST_BYTES_MAX {
            return Err(ManifestError::TooLarge(bytes.len()));
        }
        Ok(bytes)
    }

    /// Verifies the signature, then parses and validates the manifest.
    pub fn verify(bytes: &[u8], key: &SigningKey) -> Result<Manifest, ManifestError> {
        let (tag, body) = split(bytes)?;
        if !key.verifies(body, &tag) {
            return Err(ManifestError::Signature);
        }
        let manifest = parse(body)?;
        manifest.check()?;
        Ok(manifest)
    }

    /// Parses a manifest without verifying its signature or validating its paths.
    pub fn unverified(bytes: &[u8]) -> Result<Manifest, ManifestError> {
        parse(split(bytes)?.1)
    }

    /// Every object of the backup.
    pub fn parts(&self) -> impl Iterator<Item = &Part> {
        let files = self.shards.iter().flat_map(|shard| &shard.files);
        files.flat_map(|file| &file.parts)
    }

    /// The total size of the backup's objects.
    pub fn bytes(&self) -> u64 {
        self.parts()
            .fold(0, |sum, part| sum.saturating_add(part.bytes))
    }

    /// The approximate number of hooks in the backup.
    pub fn hooks(&self) -> u64 {
        self.shards
            .iter()
            .fold(0, |sum, shard| sum.saturating_add(shard.hooks))
    }

    /// The lowest offset of any shard, after which a replay starts. `None` means the start of the
    /// log.
    pub fn offset(&self) -> Option<u64> {
        self.shards.iter().map(|shard| shard.offset).min().flatten()
    }

    /// Checks that all shards are present, that no path leaves its directory, and that sizes add
    /// up.
    fn check(&self) -> Result<(), ManifestError> {
        let wrong = |what: String| Err(ManifestError::Malformed(what));
        if self.shards.len() != usize::from(self.store.shards) {
            return wrong(format!(
                "{} shards of {}",
                self.shards.len(),
                self.store.shards
            ));
        }
        for (at, shard) in self.shards.iter().enumerate() {
            if usize::from(shard.shard) != at {
                return wrong(format!("shard {} in place of {at}", shard.shard));
            }
            for file in &shard.files {
                let mut bytes = file.parts.iter().map(|part| part.bytes);
                let sum = bytes.try_fold(0u64, u64::checked_add);
                if !layout::is_file_name(&file.file) || sum != Some(file.bytes) {
                    return wrong(format!("file {:?}", file.file));
                }
                let odd = file
                    .parts
                    .iter()
                    .find(|p| !layout::is_object_path(&p.object));
                if let Some(part) = odd {
                    return wrong(format!("object {:?}", part.object));
                }
            }
        }
        Ok(())
    }
}

/// Splits a manifest into signature and body. The first line is not signed, so only its canonical
/// spelling is accepted, and any change to it is detected too.
fn split(bytes: &[u8]) -> Result<(Vec<u8>, &[u8]), ManifestError> {
    let malformed = |what: &str| ManifestError::Malformed(what.into());
    let end = bytes.iter().take(256).position(|b| *b == b'\n');
    let end = end.ok_or_else(|| malformed("no first line"))?;
    let line = std::str::from_utf8(&bytes[..end]).map_err(|_| malformed("invalid first line"))?;
    let words: Vec<&str> = line.split(' ').collect();
    let [FIRST_WORD, format, ALGORITHM, tag] = words[..] else {
        return Err(malformed("invalid first line"));
    };
    let number: u32 = format.parse().map_err(|_| malformed("format"))?;
    if number == 0 || number.to_string() != format {
        return Err(malformed("format"));
    }
    if number > MANIFEST_FORMAT {
        return Err(ManifestError::Newer(number));
    }
    let tag = unhex(tag).ok_or_else(|| malformed("signature"))?;
    Ok((tag, &bytes[end + 1..]))
}

fn parse(body: &[u8]) -> Result<Manifest, ManifestError> {
    let manifest: Manifest = serde_json::from_slice(body)
        .map_err(|error| ManifestError::Malformed(error.to_string()))?;
    if manifest.format > MANIFEST_FORMAT {
        return Err(ManifestError::Newer(manifest.format));
    }
    Ok(manifest)
}

/// Encodes bytes as lowercase hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}

/// Decodes the output of [`hex`]. Rejects uppercase digits.
fn unhex(text: &str) -> Option<Vec<u8>> {
    hex::decode(text).ok().filter(|bytes| hex(bytes) == text)
}
