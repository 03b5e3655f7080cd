//! The mark of a *mismatch*: a hook whose dedupe key belonged to another hook, with another body or URL.
//!
//! Such a hook may be a different event, a retry or a forgery, so only an operator may send it. The store therefore
//! makes its deliveries dead letters when it applies the hook's record. The mark is in the envelope, so that also
//! holds after a recovery from the intake log, and for a copy on another node.

use super::envelope::{self, Envelope};
use crate::ids::HookId;
use crate::state::RowState;

/// The name of a mismatch's first header. The value is the ID of the hook that had the key.
pub const MARK: &[u8] = b"x-ankusa-mismatch";
/// Replaces [`MARK`] in a copy that an operator has asked for.
const RELEASED: &[u8] = b"x-ankusa-released";
const _: () = assert!(MARK.len() == RELEASED.len());

/// The stored reason of a mismatch's dead letters.
pub const DEAD_REASON: u8 = 7;

/// The state in which the deliveries of a marked hook begin.
pub fn first_state(received_at_ms: u64) -> RowState {
    dead_since(received_at_ms, DEAD_REASON)
}

/// The state of a delivery that has been a dead letter since this time.
pub(crate) fn dead_since(at_ms: u64, reason: u8) -> RowState {
    RowState::dead(u32::try_from(at_ms / 1000).unwrap_or(u32::MAX), reason)
}

/// Whether an encoded envelope has the mark.
#[inline]
pub fn is_marked(bytes: &[u8]) -> bool {
    envelope::first_header_name(bytes).is_some_and(|name| bytes[name] == *MARK)
}

/// Removes the mark from an encoded envelope, if it has one, so that the hook is delivered when it is stored again.
pub fn release(bytes: &mut [u8]) {
    if let Some(name) = envelope::first_header_name(bytes)
        && bytes[name.clone()] == *MARK
    {
        bytes[name].copy_from_slice(RELEASED);
    }
}

impl Envelope<'_> {
    /// For a mismatch, the hook that had its key.
    pub fn mismatch_of(&self) -> Option<HookId> {
        let (_, id) = self.headers().next().filter(|(name, _)| *name == MARK)?;
        HookId::parse(str::from_utf8(id).ok()?)
    }

    /// Whether the hook has the mark of a mismatch.
    pub fn is_mismatch(&self) -> bool {
        self.headers().next().is_some_and(|(name, _)| name == MARK)
    }
}
