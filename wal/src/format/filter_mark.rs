//! The mark of a hook that was queued for a sink although the sink's filter has not matched it.
//!
//! Such a hook may be another customer's, so a sink with a filter gets it only if that filter matches at the time of the
//! attempt. The mark is a header in the envelope, so it also reaches the intake log and a copy on another node. It is the
//! first header, or the second after the mark of a decision or a mismatch.

use super::envelope::{self, Envelope};

/// The stored reason of a dead letter that a filter has held back.
pub const DEAD_REASON: u8 = 8;

/// Why the hook was queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FilterMark {
    /// The filter of at least one sink could not be evaluated.
    Undecided,
    /// No sink wants the hook, and skipping it would lose it. It is queued for all sinks.
    Unwanted,
}

impl FilterMark {
    /// The value of the header.
    pub const VALUE: &[u8] = b"true";

    /// The name of the header.
    pub fn name(self) -> &'static [u8] {
        match self {
            FilterMark::Undecided => b"x-ankusa-undecided",
            FilterMark::Unwanted => b"x-ankusa-unwanted",
        }
    }

    /// The mark that a header of this name is.
    pub fn named(name: &[u8]) -> Option<FilterMark> {
        [FilterMark::Undecided, FilterMark::Unwanted]
            .into_iter()
            .find(|mark| mark.name() == name)
    }
}

/// Whether an encoded envelope begins with [`FilterMark::Unwanted`]. The store then makes its deliveries dead letters
/// when it applies the hook's record, so that they use none of a sink's rate or attempts.
#[inline]
pub fn is_unwanted(bytes: &[u8]) -> bool {
    envelope::first_header_name(bytes)
        .is_some_and(|name| bytes[name] == *FilterMark::Unwanted.name())
}

impl Envelope<'_> {
    /// The hook's mark, if it has one.
    pub fn filter_mark(&self) -> Option<FilterMark> {
        (self.headers().take(2)).find_map(|(name, _)| FilterMark::named(name))
    }
}
