//! The format of the objects of the intake log in a bucket. No I/O.
//!
//! A *position* is the number of a record in the log. A *marker* is an object without records. A writer creates one at
//! the end of the log before its first append, and again after a write that has failed or found its name taken.
//! Markers remain when old objects are deleted, so a writer that has fallen behind finds the name of one taken.
//!
//! | Bytes | Content |
//! |---|---|
//! | 8 | `ankusaL` and the format number, `1` |
//! | 4 | The ID of the signing key |
//! | 4 | The number of positions |
//! | 16 | Random, so that two writers never produce the same object |
//! | 4 | A checksum: the start of the SHA-256 of the above |
//! | any | The records. A marker has none, and takes one position. |
//! | 32 | The HMAC-SHA256 of the node ID, the first position and all of the above |
//!
//! The checksum needs no key, so a reader can distinguish a damaged header from an intact one that has an unknown key
//! or a newer format.
//!
//! A record begins with one byte that holds its number of fields. The first field is the record's value, and the
//! others are the values of its headers. Each field is preceded by its length in 4 bytes. Numbers are little-endian.

use ankusa_wal::planted;
use aws_lc_rs::{constant_time, digest, hmac};

const MAGIC: &[u8; 8] = b"ankusaL1";
pub(super) const HEADER_BYTES: usize = 36;
const TAG_BYTES: usize = 32;
/// The size of a marker. Every other object is larger, so a listing shows which objects are markers.
pub(super) const MARKER_BYTES: u64 = (HEADER_BYTES + TAG_BYTES) as u64;
pub(super) const RECORDS_MAX: usize = 16_384;

/// Why an object cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Invalid {
    Missing,
    Damaged,
    UnknownKey,
    Newer,
}

/// The keys derived from `backup.signing_key`, with their IDs. The first signs.
pub(super) struct Keys(Vec<(hmac::Tag, hmac::Key)>);

/// The records of an object, with room for its header and signature.
pub(super) struct Body {
    bytes: Vec<u8>,
    records: u32,
    has_tag: bool,
}

impl Body {
    pub(super) fn with_capacity(record_bytes: usize) -> Body {
        let mut bytes = Vec::with_capacity(MARKER_BYTES as usize + record_bytes);
        bytes.resize(HEADER_BYTES, 0);
        Body {
            bytes,
            records: 0,
            has_tag: false,
        }
    }

    /// The object as it was last signed.
    pub(super) fn object(&self) -> &[u8] {
        assert!(self.has_tag, "the object is not signed");
        &self.bytes
    }

    pub(super) fn add<'a>(&mut self, value: &'a [u8], headers: impl Iterator<Item = &'a [u8]>) {
        assert!(!self.has_tag, "the object is already signed");
        let start = self.bytes.len();
        self.bytes.push(0);
        for field in std::iter::once(value).chain(headers) {
            self.bytes[start] += 1;
            self.bytes.extend((field.len() as u32).to_le_bytes());
            self.bytes.extend_from_slice(field);
        }
        self.records += 1;
    }

    pub(super) fn positions(&self) -> u32 {
        self.records.max(1)
    }
}

/// Moves the first record of `body` into `fields`. `None` if there is no whole record.
pub(super) fn take_record<'a>(body: &mut &'a [u8], fields: &mut Vec<&'a [u8]>) -> Option<()> {
    fields.clear();
    for _ in 0..*body.split_off_first()? {
        let length = u32::from_le_bytes(body.split_off(..4)?.try_into().ok()?);
        fields.push(body.split_off(..length as usize)?);
    }
    (!fields.is_empty()).then_some(())
}

fn tag(key: &hmac::Key, node: &str, position: u64, bytes: &[u8]) -> hmac::Tag {
    let mut context = hmac::Context::with_key(key);
    if !planted!(BucketNameNotSigned) {
        context.update(format!("{node}/{position}\n").as_bytes());
    }
    context.update(bytes);
    context.sign()
}

impl Keys {
    /// Derives the keys from the configured secrets. Returns `None` if there is no secret.
    pub(super) fn derive<'a>(secrets: impl Iterator<Item = &'a [u8]>) -> Option<Keys> {
        let keys = Vec::from_iter(secrets.map(|secret| {
            let root = hmac::Key::new(hmac::HMAC_SHA256, secret);
            let signing = hmac::sign(&root, b"ankusa-log signing");
            (
                hmac::sign(&root, b"ankusa-log id"),
                hmac::Key::new(hmac::HMAC_SHA256, signing.as_ref()),
            )
        }));
        (!keys.is_empty()).then_some(Keys(keys))
    }

    /// Writes the header and the signature, in place of earlier ones.
    pub(super) fn sign(&self, node: &str, position: u64, random: [u8; 16], body: &mut Body) {
        let (id, key) = &self.0[0];
        let mut header = Vec::with_capacity(HEADER_BYTES);
        header.extend(MAGIC);
        header.extend(&id.as_ref()[..4]);
        header.extend(body.positions().to_le_bytes());
        header.extend(random);
        let checksum = digest::digest(&digest::SHA256, &header);
        header.extend(&checksum.as_ref()[..4]);
        body.bytes[..HEADER_BYTES].copy_from_slice(&header);
        if std::mem::replace(&mut body.has_tag, true) {
            body.bytes.truncate(body.bytes.len() - TAG_BYTES);
        }
        let tag = tag(key, node, position, &body.bytes);
        body.bytes.extend_from_slice(tag.as_ref());
    }

    /// The number of positions and the key, according to the header alone.
    pub(super) fn header(&self, bytes: &[u8]) -> Result<(u64, &hmac::Key), Invalid> {
        let header = bytes.get(..HEADER_BYTES).ok_or(Invalid::Damaged)?;
        if digest::digest(&digest::SHA256, &header[..32]).as_ref()[..4] != header[32..] {
            return Err(Invalid::Damaged);
        }
        if !header.starts_with(MAGIC) {
            return Err(Invalid::Newer);
        }
        let key = self
            .0
            .iter()
            .find(|(id, _)| id.as_ref()[..4] == header[8..12]);
        let count = u32::from_le_bytes([header[12], header[13], header[14], header[15]]);
        Ok((count.max(1).into(), &key.ok_or(Invalid::UnknownKey)?.1))
    }

    /// Checks the signature, and returns the records.
    pub(super) fn verify<'a>(
        &self,
        node: &str,
        position: u64,
        bytes: &'a [u8],
    ) -> Result<&'a [u8], Invalid> {
        let (_, key) = self.header(bytes)?;
        let (signed, found) = bytes.split_at(bytes.len() - TAG_BYTES);
        let own = tag(key, node, position, signed);
        let is_valid = constant_time::verify_slices_are_equal(own.as_ref(), found).is_ok()
            || planted!(BucketSignatureNotChecked);
        signed
            .get(HEADER_BYTES..)
            .filter(|_| is_valid)
            .ok_or(Invalid::Damaged)
    }
}
