//! The on-disk encoding of segment headers, group frames, records and envelopes.
//!
//! Integers are little-endian and have explicit widths. Each module documents one layout, and encodes and
//! decodes it with pure functions over slices. Decoders never panic, whatever the input. `wal/storage.md`
//! specifies the same layouts.

pub mod segment;

pub mod frame;

pub mod filter_mark;

pub mod mismatch;
pub mod no_source;
pub mod record;

pub mod row;

pub mod envelope;

pub(crate) mod bytes;

#[cfg(test)]
mod tests;

use thiserror::Error;

pub use envelope::Envelope;
pub use frame::FrameHeader;
pub use segment::SegmentHeader;

/// Version of the file headers. A newer version is refused. The record kinds that a store may
/// contain are set by [`crate::data_dir::STORE_FORMAT`].
pub const FORMAT_VERSION: u32 = 1;

/// The error that a decoder returns for invalid input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("{what}")]
pub struct FormatError {
    /// A short description of what is invalid.
    pub what: &'static str,
    /// Why the input cannot be used.
    pub kind: FormatErrorKind,
}

/// The causes of a [`FormatError`] that need different handling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormatErrorKind {
    /// The bytes are damaged, or something else.
    Invalid,
    /// A newer release has written them.
    NewerVersion,
    /// They are the header of a segment that is now in another slot.
    MovedOut,
}

pub(crate) const fn bad(what: &'static str) -> FormatError {
    FormatError {
        what,
        kind: FormatErrorKind::Invalid,
    }
}

/// `bytes` rounded up to whole blocks.
pub const fn padded(bytes: usize) -> usize {
    bytes.div_ceil(crate::disk::BLOCK_BYTES) * crate::disk::BLOCK_BYTES
}
