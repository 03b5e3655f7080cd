//! The 128-bit hash under which a dedupe key is stored.
//!
//! It is SipHash-2-4 with 128-bit output over `(tenant, source, key)`. Each part is prefixed with its length,
//! so no two triples give the same input. A collision would report a new hook as a duplicate, so the hash is
//! keyed with the store's random key to keep senders from searching for one. The result is written to disk,
//! so this definition is part of the storage format.

use siphasher::sip128::SipHasher24;
use smallvec::SmallVec;

/// Bytes of the hash.
pub const DEDUPE_HASH_BYTES: usize = 16;

/// The hash of a dedupe triple under the store's `hash_key`.
pub fn dedupe_hash(
    hash_key: &[u8; 16],
    tenant: &[u8],
    source: &[u8],
    key: &[u8],
) -> [u8; DEDUPE_HASH_BYTES] {
    let mut input = SmallVec::<[u8; 512]>::new();
    for part in [tenant, source, key] {
        input.extend_from_slice(&(part.len() as u64).to_le_bytes());
        input.extend_from_slice(part);
    }
    SipHasher24::new_with_key(hash_key).hash(&input).as_bytes()
}
