//! Fuzzes the backup manifest, which anyone with write access to the backup store can change.
//!
//! The input is the manifest after its first line. The target adds that line, which holds the signature.
//!
//! - An accepted manifest refers only to objects under its prefix, and its lengths add up.
//! - Signing and reading an accepted manifest again gives the same manifest.
//! - Changing any bit, including in the first line, makes verification fail.
//! - Memory use is proportional to the input's size, even for an unverified manifest.

use ankusa_recovery::backup::{Manifest, ManifestError, SigningKey};
use aws_lc_rs::hmac;

use crate::memory;

const KEY: &[u8] = b"a signing key of a backup";

/// Panics if `input` violates one of the module's properties.
pub fn check(input: &[u8]) {
    let key = SigningKey::new(KEY);
    let signed = signed(input);
    let room = 64 * 1024 + 64 * input.len();
    let read = memory::within(room, || Manifest::verify(&signed, &key));
    assert_ne!(
        read,
        Err(ManifestError::Signature),
        "signed by the right key"
    );
    let unverified = memory::within(room, || Manifest::unverified(&signed));
    if let Ok(manifest) = &unverified {
        let _ = (
            manifest.bytes(),
            manifest.offset(),
            manifest.parts().count(),
        );
    }

    // Flip one bit, chosen by the input's hash.
    let drawn = crc32fast::hash(input) as usize;
    let mut changed = signed.clone();
    changed[drawn / 8 % signed.len()] ^= 1 << (drawn % 8);
    let refused = Manifest::verify(&changed, &key);
    assert!(
        refused.is_err(),
        "a changed manifest was believed: {}",
        text(&changed)
    );
    assert!(Manifest::verify(&signed, &SigningKey::new(b"another")).is_err());

    if let Ok(manifest) = read {
        check_believed(&manifest);
        check_first_line(&signed, &key);
        assert_eq!(Some(&manifest), unverified.as_ref().ok());
        let again = manifest.sign(&key).expect("it was JSON before");
        assert_eq!(Manifest::verify(&again, &key), Ok(manifest));
    }
}

/// Prepends the signature line as `wal/storage.md` specifies it, without using the code under test.
fn signed(body: &[u8]) -> Vec<u8> {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, KEY), body);
    let digits: String = tag.as_ref().iter().map(|b| format!("{b:02x}")).collect();
    let mut out = format!("ankusa-backup 1 hmac-sha256 {digits}\n").into_bytes();
    out.extend_from_slice(body);
    out
}

/// Flips every bit of the first line in turn, because the signature does not cover its own line.
fn check_first_line(signed: &[u8], key: &SigningKey) {
    let bytes = signed.iter().position(|b| *b == b'\n').unwrap_or_default();
    for bit in 0..8 * bytes {
        let mut changed = signed.to_vec();
        changed[bit / 8] ^= 1 << (bit % 8);
        assert!(
            Manifest::verify(&changed, key).is_err(),
            "{}",
            text(&changed[..bytes])
        );
    }
}

fn check_believed(manifest: &Manifest) {
    assert_eq!(manifest.shards.len(), usize::from(manifest.store.shards));
    for file in manifest.shards.iter().flat_map(|shard| &shard.files) {
        assert!(
            !file.file.contains('/') && !file.file.starts_with('.'),
            "{:?}",
            file.file
        );
        let sum: u128 = file.parts.iter().map(|part| u128::from(part.bytes)).sum();
        assert_eq!(sum, u128::from(file.bytes), "lengths that do not add up");
        for part in &file.parts {
            let names: Vec<_> = part.object.split('/').collect();
            let [dir, name] = names[..] else {
                panic!("an object outside of a shard: {:?}", part.object);
            };
            assert!(dir.starts_with("shard-") && !name.is_empty() && !name.starts_with('.'));
        }
    }
}

fn text(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}
