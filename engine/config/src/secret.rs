//! A type for secrets: passwords, signing keys and tokens.
//!
//! It wipes its bytes when dropped, and both `Debug` and `Display` print [`REDACTED`]. The bytes are
//! available only through [`Secret::expose`] and `expose_str`, so a search finds every use. The text of the
//! configuration file itself is freed without being wiped.

use std::fmt;

use zeroize::Zeroizing;

/// What is printed in place of a hidden value.
pub const REDACTED: &str = "[REDACTED]";

/// Bytes that print as [`REDACTED`] and are wiped on drop.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Zeroizing<Vec<u8>>);

impl Secret {
    /// Takes ownership of the bytes.
    pub fn new(bytes: Vec<u8>) -> Secret {
        Secret(Zeroizing::new(bytes))
    }

    /// The secret bytes, for signing, verification or authentication.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }

    /// The secret as a string, or an empty string if it is not UTF-8.
    pub fn expose_str(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or_default()
    }

    /// The number of bytes.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no bytes at all.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Secret {
        Secret::new(text.as_bytes().to_vec())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REDACTED)
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REDACTED)
    }
}
