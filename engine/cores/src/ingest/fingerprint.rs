//! The fingerprint of a body: its CRC-32, stored in the last four bytes of the hook's id.
//!
//! It tells a retry from a different event with the same dedupe key. When the second request arrives, the first
//! body may be gone or on another node, but every dedupe entry holds the first hook's id. The fingerprint therefore
//! depends on nothing but the body. If two bodies have the same fingerprint, the second counts as a retry.

use ankusa_routing::yield_if_due;
use ankusa_wal::{HookId, Host};

use super::mint::is_current_format;

/// Bytes read between two chances to yield.
const SLICE_BYTES: usize = 256 * 1024;

/// Random bits for an id, with the fingerprint of `body` as their lower half.
pub(super) async fn random_bits(host: &dyn Host, body: &[u8]) -> u64 {
    let fingerprint = of(host, body).await;
    host.random() & !u64::from(u32::MAX) | u64::from(fingerprint)
}

pub(super) async fn of(host: &dyn Host, body: &[u8]) -> u32 {
    let mut crc = flate2::Crc::new();
    for (index, slice) in body.chunks(SLICE_BYTES).enumerate() {
        if index > 0 {
            yield_if_due(host).await;
        }
        crc.update(slice);
    }
    crc.sum()
}

/// Whether two ids are known to belong to different bodies. The fingerprints of releases up to
/// 0.2.0 depend on the store that made them, so they cannot be compared.
pub(super) fn differ(a: HookId, b: HookId) -> bool {
    is_current_format(a) && is_current_format(b) && a.0[12..] != b.0[12..]
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::ingest::mint::Minter;

    #[test]
    fn only_the_fingerprints_of_current_ids_are_compared() {
        let id = |core, random| Minter::new(core).mint(5, random);
        assert!(!differ(id(0, 7), id(3, u64::MAX << 32 | 7)));
        assert!(differ(id(0, 7), id(0, 8)));
        let of_release_0_2 = HookId::parse("019b5414-7a10-70ff-8c00-5d2e9a41b7c6").unwrap();
        assert!(!differ(of_release_0_2, id(0, 7)));
        assert!(!differ(id(0, 7), of_release_0_2));
    }
}
