//! Encrypts the rows of managed sources with `secrets.kek`. No I/O.
//!
//! An encrypted row is `ankusa-encrypted 1 <key id> <base64>`. Its plain text includes the row's key, so
//! it is not valid for another source. Any other row is plain JSON.

use std::borrow::Cow;

use serde_json::Value;

use super::keys::Keys;
use crate::config::{Config, Secret};

const PREFIX: &str = "ankusa-encrypted 1 ";

#[derive(Debug, PartialEq, thiserror::Error)]
#[error(
    "cannot decrypt the managed source {0}; add its key to secrets.kek. If the key is lost, set \
     secrets.skip_unreadable (see docs/guides/tenants.md#a-lost-key)"
)]
pub(crate) struct Unreadable(String);

pub(super) struct SourceCipher {
    keys: Option<Keys>,
    encrypts: bool,
}

impl SourceCipher {
    pub(super) fn of(config: &Config) -> SourceCipher {
        let secrets = &config.fixed().secrets;
        SourceCipher {
            keys: Keys::derive(secrets.keys.iter().map(Secret::expose)),
            encrypts: secrets.encrypts,
        }
    }

    fn writing_keys(&self) -> Option<&Keys> {
        self.keys.as_ref().filter(|_| self.encrypts)
    }

    /// The row to store for the JSON of the source `key`.
    pub(super) fn encode(&self, key: &[u8], json: &[u8]) -> Vec<u8> {
        let Some(keys) = self.writing_keys() else {
            return json.into();
        };
        let source: Value = serde_json::from_slice(json).unwrap_or_default();
        let text = keys.encrypt(&(String::from_utf8_lossy(key), source));
        format!("{PREFIX}{} {text}", keys.id()).into_bytes()
    }

    /// The JSON in a stored row.
    pub(super) fn decode<'a>(
        &self,
        key: &[u8],
        row: &'a [u8],
    ) -> Result<Cow<'a, [u8]>, Unreadable> {
        let Some(rest) = row.strip_prefix(PREFIX.as_bytes()) else {
            return Ok(row.into());
        };
        let decrypt = || {
            let (_, text) = str::from_utf8(rest).ok()?.split_once(' ')?;
            let (own, source): (String, Value) = self.keys.as_ref()?.decrypt(text).ok()?;
            (own.as_bytes() == key).then(|| source.to_string().into_bytes().into())
        };
        decrypt().ok_or_else(|| Unreadable(String::from_utf8_lossy(key).into()))
    }

    /// Whether a row has the form and the key that [`SourceCipher::encode`] would use.
    pub(super) fn is_current(&self, row: &[u8]) -> bool {
        match (row.strip_prefix(PREFIX.as_bytes()), self.writing_keys()) {
            (Some(rest), Some(keys)) => rest.starts_with(keys.id().as_bytes()),
            (rest, keys) => rest.is_none() && keys.is_none(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_readable_only_with_its_key_and_under_its_name() {
        let cipher = |secrets: &[&str]| SourceCipher {
            keys: Some(crate::fleet::keys::for_test(secrets)),
            encrypts: true,
        };
        let (old, both, json) = (
            cipher(&["a"]),
            cipher(&["b", "a"]),
            &br#"{"b":1,"a":2}"#[..],
        );
        let row = old.encode(b"acme/pay", json);
        assert_eq!(both.decode(b"acme/pay", &row), Ok(json.into()));
        assert!(old.decode(b"other/pay", &row).is_err());
        assert!(cipher(&["b"]).decode(b"acme/pay", &row).is_err());
        assert!(old.is_current(&row) && !both.is_current(&row) && !old.is_current(json));
    }
}
