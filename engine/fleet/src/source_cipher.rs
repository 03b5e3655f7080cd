//! Encrypts the rows of managed sources with `secrets.kek`, or else with the signing key of the backups. No I/O.
//!
//! An encrypted row is `ankusa-encrypted 1 <key id> <base64>`. Its plain text includes the row's key, so
//! it is not valid for another source. Any other row is plain JSON.

use std::borrow::Cow;

use ankusa_config::{Config, Secret};
use serde_json::Value;

use super::keys::Keys;

const PREFIX: &str = "ankusa-encrypted 1 ";

/// Ends the key ID of a row that is encrypted with `backup.signing_key`.
const OF_SIGNING_KEY: &str = "-backup";

/// The stored row of a managed source cannot be decrypted with any configured key.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error(
    "cannot decrypt the managed source {name}; add its key to secrets.kek. If the key is lost, set \
     secrets.skip_unreadable (see docs/guides/tenants.md#a-lost-key)"
)]
pub struct Unreadable {
    name: String,
    /// The missing key is one of `backup.signing_key`, and not of `secrets.kek`.
    pub(super) needs_signing_key: bool,
}

pub(super) struct SourceCipher {
    /// The first key encrypts.
    keys: Option<Keys>,
    /// The key ID of new rows. `None` if they are not encrypted.
    writing_id: Option<String>,
}

impl SourceCipher {
    pub(super) fn of(config: &Config) -> SourceCipher {
        let secrets = &config.secrets;
        let all = secrets.keys.iter().chain(config.backup_signing_keys());
        let keys = Keys::derive(all.map(Secret::expose));
        // Without `secrets.kek` and without backups, the rows are not encrypted. They then stay in the data directory,
        // which only the node's user can read.
        let suffix = match secrets.keys.is_empty() {
            true => config.backup.enabled.then_some(OF_SIGNING_KEY),
            false => Some(""),
        };
        let writing = keys.as_ref().zip(suffix).filter(|_| secrets.encrypts);
        SourceCipher {
            writing_id: writing.map(|(keys, suffix)| format!("{}{suffix}", keys.id())),
            keys,
        }
    }

    /// The row to store for the JSON of the source `key`.
    pub(super) fn encode(&self, key: &[u8], json: &[u8]) -> Vec<u8> {
        let (Some(keys), Some(id)) = (&self.keys, &self.writing_id) else {
            return json.into();
        };
        let source: Value = serde_json::from_slice(json).unwrap_or_default();
        let text = keys.encrypt(&(String::from_utf8_lossy(key), source));
        format!("{PREFIX}{id} {text}").into_bytes()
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
        decrypt().ok_or_else(|| Unreadable {
            name: String::from_utf8_lossy(key).into(),
            needs_signing_key: key_id(row)
                .is_some_and(|id| id.ends_with(OF_SIGNING_KEY.as_bytes())),
        })
    }

    /// Whether a row has the form and the key that [`SourceCipher::encode`] would use.
    pub(super) fn is_current(&self, row: &[u8]) -> bool {
        key_id(row) == self.writing_id.as_deref().map(str::as_bytes)
    }
}

/// The key ID of a stored row. `None` if the row is not encrypted.
fn key_id(row: &[u8]) -> Option<&[u8]> {
    row.strip_prefix(PREFIX.as_bytes())?
        .split(|byte| *byte == b' ')
        .next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_readable_only_with_its_key_and_under_its_name() {
        let cipher = |secrets: &[&str]| {
            let keys = crate::keys::for_test(secrets);
            SourceCipher {
                writing_id: Some(keys.id().into()),
                keys: Some(keys),
            }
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
