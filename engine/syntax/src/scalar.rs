//! Collects the value that a scan finds, in constant memory regardless of its length.
//!
//! Pure.

use aws_lc_rs::digest;

use super::KEY_BYTES_MAX;

/// The value at the path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scalar {
    /// The unescaped string, or the digits of the integer as written.
    Short(Vec<u8>),
    /// The SHA-256 of a value longer than [`KEY_BYTES_MAX`] bytes.
    Long([u8; 32]),
}

/// Collects a value's bytes, and switches to hashing them when they exceed the key size limit.
#[derive(Default)]
pub(super) struct Value {
    short: Vec<u8>,
    long: Option<digest::Context>,
}

impl Value {
    pub(super) fn push(&mut self, bytes: &[u8]) {
        if let Some(digest) = &mut self.long {
            digest.update(bytes);
        } else if self.short.len() + bytes.len() <= KEY_BYTES_MAX {
            self.short.extend_from_slice(bytes);
        } else {
            let mut digest = digest::Context::new(&digest::SHA256);
            digest.update(&self.short);
            digest.update(bytes);
            self.long = Some(digest);
        }
    }

    pub(super) fn take(&mut self) -> Scalar {
        let mut sha256 = [0u8; 32];
        match self.long.take() {
            None => Scalar::Short(std::mem::take(&mut self.short)),
            Some(digest) => {
                sha256.copy_from_slice(digest.finish().as_ref());
                Scalar::Long(sha256)
            }
        }
    }

    /// Whether the digits form a JSON integer: at least one digit and no leading zero.
    pub(super) fn is_integer(&self) -> bool {
        let digits = self.short.strip_prefix(b"-").unwrap_or(&self.short);
        !digits.is_empty() && (digits.len() == 1 || digits[0] != b'0')
    }
}
