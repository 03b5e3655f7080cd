//! Marks the envelope of a hook that a replay stores again.
//!
//! Such a copy claims no dedupe key, so the mark is a reserved value of its unused time to live. Unlike a new
//! flag, every release can read it.

use crate::Envelope;

const TTL_OFFSET: usize = 4;
const MARK: u32 = u32::MAX;

/// Marks an encoded envelope, which must then be stored without a dedupe hash.
pub fn mark_replayed(envelope: &mut [u8]) {
    envelope[TTL_OFFSET..][..4].copy_from_slice(&MARK.to_le_bytes());
}

/// Whether a replay has stored this copy. Releases before 0.6.0 wrote no mark.
pub fn is_replayed(envelope: &Envelope<'_>) -> bool {
    envelope.dedupe_ttl_s == MARK
}
