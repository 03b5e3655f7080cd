//! The 128-bit hash under which a dedupe key is stored.
//!
//! It is SipHash-2-4 with 128-bit output over `(tenant, source, key)`. Each part is prefixed with its length,
//! so no two triples give the same input. A collision would report a new hook as a duplicate, so the hash is
//! keyed with the store's random key to keep senders from searching for one. The result is written to disk,
//! so this definition is part of the storage format.

use siphasher::sip128::SipHasher24;
use smallvec::SmallVec;

/// Bytes of the hash.
pub(crate) const DEDUPE_HASH_BYTES: usize = 16;

/// The hash of a dedupe triple under the store's `hash_key`.
pub fn dedupe_hash(
    hash_key: &[u8; 16],
    tenant: &[u8],
    source: &[u8],
    key: &[u8],
) -> [u8; DEDUPE_HASH_BYTES] {
    let mut input = SmallVec::<u8, 512>::new();
    for part in [tenant, source, key] {
        input.extend_from_slice_copy(&(part.len() as u64).to_le_bytes());
        input.extend_from_slice_copy(part);
    }
    SipHasher24::new_with_key(hash_key).hash(&input).as_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_is_siphash_and_never_changes() {
        // Reference vector of SipHash-2-4-128: key 00..0f, input 00..0e.
        use siphasher::sip128::{Hasher128 as _, SipHasher24};
        use std::hash::Hasher as _;
        let key: [u8; 16] = std::array::from_fn(|i| i as u8);
        let mut hasher = SipHasher24::new_with_key(&key);
        hasher.write(&key[..15]);
        assert_eq!(
            hex::encode(hasher.finish128().as_bytes()),
            "5493e99933b0a8117e08ec0f97cfc3d9"
        );
        // Pins the length prefixes around the hashed parts.
        assert_eq!(
            hex::encode(dedupe_hash(&key, b"default", b"pay", b"evt_1")),
            "a461ec63bb7392548eb021d48b708613"
        );
    }

    #[test]
    fn hash_tells_the_parts_apart() {
        let key = [9u8; 16];
        let base = dedupe_hash(&key, b"ab", b"c", b"d");
        assert_ne!(base, dedupe_hash(&key, b"a", b"bc", b"d"));
        assert_ne!(base, dedupe_hash(&key, b"ab", b"cd", b""));
        assert_ne!(base, dedupe_hash(&[8u8; 16], b"ab", b"c", b"d"));
        // The same key at another source or tenant is a different event.
        assert_ne!(base, dedupe_hash(&key, b"ab", b"x", b"d"));
        assert_ne!(base, dedupe_hash(&key, b"x", b"c", b"d"));
        assert_eq!(base, dedupe_hash(&key, b"ab", b"c", b"d"));
    }
}
