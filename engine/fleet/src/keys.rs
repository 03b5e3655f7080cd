//! Signs and encrypts the fleet's objects and messages with keys derived from `backup.signing_key`.
//!
//! An object is the line `ankusa-fleet 1 <key id> <HMAC-SHA256>`, followed by JSON. The signature
//! covers the object's name and the JSON, so an object is not valid under another name. No I/O.

use ankusa_runtime::random;
use aws_lc_rs::{aead, constant_time, hmac};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::Serialize;
use serde::de::DeserializeOwned;

const FIRST_WORD: &str = "ankusa-fleet";
const FORMAT: &str = "1";

/// Why an object cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    #[error("it is signed with a key that is not in this node's backup.signing_key")]
    UnknownKey,
    #[error("its signature does not match, so it was modified or copied from another name")]
    Signature,
    #[error("it needs a newer release")]
    Newer,
    #[error("it is damaged")]
    Malformed,
}

struct Key {
    id: String,
    signing: hmac::Key,
    encryption: [u8; 32],
}

/// The first key signs and encrypts. All keys verify and decrypt.
pub(crate) struct Keys(Vec<Key>);

impl Key {
    fn derive(secret: &[u8]) -> Key {
        let root = hmac::Key::new(hmac::HMAC_SHA256, secret);
        // The root key also signs backup manifests. A manifest starts with `{` and these messages do not, so the
        // signature of a manifest can never reveal a derived key.
        let derive =
            |purpose: &str| hmac::sign(&root, format!("ankusa-fleet {purpose}").as_bytes());
        let mut encryption = [0; 32];
        encryption.copy_from_slice(derive("encryption").as_ref());
        Key {
            id: hex::encode(&derive("id").as_ref()[..4]),
            signing: hmac::Key::new(hmac::HMAC_SHA256, derive("signing").as_ref()),
            encryption,
        }
    }

    fn tag(&self, parts: &[&[u8]]) -> String {
        let mut context = hmac::Context::with_key(&self.signing);
        for part in parts {
            context.update(&(part.len() as u64).to_le_bytes());
            context.update(part);
        }
        hex::encode(context.sign())
    }

    fn cipher(&self) -> aead::LessSafeKey {
        match aead::UnboundKey::new(&aead::AES_256_GCM, &self.encryption) {
            Ok(key) => aead::LessSafeKey::new(key),
            Err(_) => unreachable!("the key has the length that AES-256 requires"),
        }
    }
}

impl Keys {
    /// Returns `None` if there is no secret.
    pub(crate) fn derive<'a>(secrets: impl Iterator<Item = &'a [u8]>) -> Option<Keys> {
        let keys: Vec<Key> = secrets.map(Key::derive).collect();
        (!keys.is_empty()).then_some(Keys(keys))
    }

    /// The id of the key that signs.
    pub(super) fn id(&self) -> &str {
        &self.0[0].id
    }

    /// Whether there are several keys, as during a key rotation.
    pub(super) fn has_several(&self) -> bool {
        self.0.len() > 1
    }

    pub(super) fn has(&self, id: &str) -> bool {
        self.0.iter().any(|key| key.id == id)
    }

    /// The signature of a message, as 64 hexadecimal digits. Its first part must name its purpose.
    pub(super) fn tag(&self, parts: &[&[u8]]) -> String {
        self.0[0].tag(parts)
    }

    /// Whether `tag` is the start of a signature of the message, and has `digits` digits.
    pub(super) fn verifies(&self, parts: &[&[u8]], tag: &str, digits: usize) -> bool {
        self.0.iter().any(|key| {
            let own = key.tag(parts);
            constant_time::verify_slices_are_equal(&own.as_bytes()[..digits], tag.as_bytes())
                .is_ok()
        })
    }

    pub(super) fn sign(&self, name: &str, body: &impl Serialize) -> Vec<u8> {
        let json = serde_json::to_vec(body).unwrap_or_default();
        let tag = self.tag(&[b"object", name.as_bytes(), &json]);
        let mut bytes = format!("{FIRST_WORD} {FORMAT} {} {tag}\n", self.id()).into_bytes();
        bytes.extend(json);
        bytes
    }

    pub(super) fn open<T: DeserializeOwned>(&self, name: &str, bytes: &[u8]) -> Result<T, Invalid> {
        let (id, tag, json) = split(bytes)?;
        if !self.has(id) {
            return Err(Invalid::UnknownKey);
        }
        if !self.verifies(&[b"object", name.as_bytes(), json], tag, 64) {
            return Err(Invalid::Signature);
        }
        // The signature is valid, so JSON that does not parse comes from a newer release.
        serde_json::from_slice(json).map_err(|_| Invalid::Newer)
    }

    /// Encrypts a value with AES-256-GCM, for a member of a signed object.
    pub(super) fn encrypt(&self, value: &impl Serialize) -> String {
        let mut nonce = [0; aead::NONCE_LEN];
        random::fill(&mut nonce);
        let mut bytes = serde_json::to_vec(value).unwrap_or_default();
        let unique = aead::Nonce::assume_unique_for_key(nonce);
        let sealed =
            self.0[0]
                .cipher()
                .seal_in_place_append_tag(unique, aead::Aad::empty(), &mut bytes);
        assert!(sealed.is_ok(), "the value is below the size limit of GCM");
        bytes.extend(nonce);
        BASE64_STANDARD.encode(bytes)
    }

    pub(super) fn decrypt<T: DeserializeOwned>(&self, text: &str) -> Result<T, Invalid> {
        let bytes = BASE64_STANDARD
            .decode(text)
            .map_err(|_| Invalid::Malformed)?;
        let (sealed, nonce) = bytes.split_last_chunk().ok_or(Invalid::Malformed)?;
        for key in &self.0 {
            let (nonce, mut buffer) = (aead::Nonce::assume_unique_for_key(*nonce), sealed.to_vec());
            if let Ok(json) = key
                .cipher()
                .open_in_place(nonce, aead::Aad::empty(), &mut buffer)
            {
                return serde_json::from_slice(json).map_err(|_| Invalid::Newer);
            }
        }
        Err(Invalid::UnknownKey)
    }
}

/// The id of the key that signed an object.
pub(super) fn signer(bytes: &[u8]) -> Option<&str> {
    split(bytes).ok().map(|(id, ..)| id)
}

/// The key id, the signature and the JSON of an object.
fn split(bytes: &[u8]) -> Result<(&str, &str, &[u8]), Invalid> {
    let end = bytes.iter().take(256).position(|byte| *byte == b'\n');
    let end = end.ok_or(Invalid::Malformed)?;
    let line = str::from_utf8(&bytes[..end]).map_err(|_| Invalid::Malformed)?;
    match line.split(' ').collect::<Vec<_>>()[..] {
        [FIRST_WORD, FORMAT, id, tag] => Ok((id, tag, &bytes[end + 1..])),
        [FIRST_WORD, format, ..] if format.parse::<u32>().is_ok_and(|n| n > 1) => {
            Err(Invalid::Newer)
        }
        _ => Err(Invalid::Malformed),
    }
}

/// A random identifier of 16 hexadecimal digits.
pub(super) fn random_id() -> String {
    let mut bytes = [0; 8];
    random::fill(&mut bytes);
    hex::encode(bytes)
}

#[cfg(test)]
pub(super) fn for_test(secrets: &[&str]) -> Keys {
    Keys(secrets.iter().map(|s| Key::derive(s.as_bytes())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_changed_byte_another_name_or_another_key_is_refused() {
        let (old, both, new) = (for_test(&["a"]), for_test(&["b", "a"]), for_test(&["b"]));
        let bytes = old.sign("one", &7);
        assert_eq!(both.open("one", &bytes), Ok(7));
        assert_eq!(new.open::<u8>("one", &bytes), Err(Invalid::UnknownKey));
        assert_eq!(old.open::<u8>("two", &bytes), Err(Invalid::Signature));
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(old.open::<u8>("one", &changed).is_err(), "{at}");
        }
        let secret = old.encrypt(&"whsec");
        assert_eq!(both.decrypt(&secret), Ok("whsec".to_owned()));
        assert_eq!(new.decrypt::<String>(&secret), Err(Invalid::UnknownKey));
    }
}
