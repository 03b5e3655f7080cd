//! The value of a quarantined request's record in the intake log.
//!
//! Such a request is stored with its credentials, so the value is encrypted with a key that is derived from
//! `backup.signing_key`. It starts with `MARK`, followed by the AES-256-GCM-SIV ciphertext of the length of the index
//! entry (4), the entry and the envelope. The nonce is the end of the hook ID.
//!
//! A reader that cannot open the value takes the mark for the version of a newer envelope. It then delivers nothing, and
//! keeps its offset below the record. No I/O.

use std::fmt;

use ankusa_intake::Replayed;
use ankusa_wal::HookId;
use ankusa_wal::format::envelope::{self, ENVELOPE_VERSION};
use aws_lc_rs::{aead, hmac};

/// The first two bytes of the value, where an envelope has its version.
const MARK: [u8; 2] = 0x8001_u16.to_le_bytes();
const _: () = assert!(u16::from_le_bytes(MARK) > ENVELOPE_VERSION);

/// The first key encrypts, and all decrypt.
#[derive(Clone, Default)]
pub struct QuarantineKeys(Vec<hmac::Tag>);

impl fmt::Debug for QuarantineKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "QuarantineKeys({} keys)", self.0.len())
    }
}

/// Whether a record's value is a quarantined request that is still encrypted.
pub(crate) fn is_sealed(value: &[u8]) -> bool {
    value.starts_with(&MARK)
}

fn cipher(key: &hmac::Tag) -> aead::LessSafeKey {
    let key = aead::UnboundKey::new(&aead::AES_256_GCM_SIV, key.as_ref());
    aead::LessSafeKey::new(key.expect("a SHA-256 tag has the length of an AES-256 key"))
}

fn nonce(HookId([_, _, _, _, end @ ..]): HookId) -> aead::Nonce {
    aead::Nonce::assume_unique_for_key(end)
}

impl QuarantineKeys {
    /// Derives the keys from the entries of `backup.signing_key`.
    pub fn derive<'a>(secrets: impl Iterator<Item = &'a [u8]>) -> QuarantineKeys {
        let roots = secrets.map(|secret| hmac::Key::new(hmac::HMAC_SHA256, secret));
        let keys = roots.map(|root| hmac::sign(&root, b"ankusa quarantine"));
        QuarantineKeys(keys.collect())
    }

    /// The value for a stored envelope and its entry in the index, or `None` if there is no key.
    pub fn seal(&self, envelope: &[u8], entry: &[u8]) -> Option<Vec<u8>> {
        let (id, ..) = envelope::peek(envelope);
        let entry_bytes = u32::try_from(entry.len()).ok()?.to_le_bytes();
        let mut value = [&MARK[..], &entry_bytes, entry, envelope].concat();
        let (aad, text) = (aead::Aad::from(id.0), &mut value[MARK.len()..]);
        let tag = cipher(self.0.first()?).seal_in_place_separate_tag(nonce(id), aad, text);
        value.extend(tag.ok()?.as_ref());
        Some(value)
    }

    /// Decrypts a record of a quarantined request. Any other record, and one that no key opens, stays as it is.
    pub fn open(&self, record: &mut Replayed) {
        let Some(sealed) = record.value.strip_prefix(&MARK) else {
            return;
        };
        let opened = self.0.iter().find_map(|key| {
            let (mut text, aad) = (sealed.to_vec(), aead::Aad::from(record.id));
            let text = cipher(key).open_in_place(nonce(HookId(record.id)), aad, &mut text);
            let (entry_bytes, rest) = text.ok()?.split_first_chunk()?;
            let (entry, envelope) =
                rest.split_at_checked(u32::from_le_bytes(*entry_bytes) as usize)?;
            Some((entry.into(), envelope.to_vec()))
        });
        if let Some((entry, envelope)) = opened {
            (record.quarantine, record.value) = (Some(entry), envelope.into());
        }
    }
}
