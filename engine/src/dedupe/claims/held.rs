//! The claim of a carried record: it is held with the record, and settled with it.

use crate::dedupe::claims::Claim;

/// A claim that a carried record keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Held {
    /// The claim.
    pub claim: Claim,
    /// Until when its key is answered once it is promoted, seconds since 1970.
    pub expiry_s: u32,
}

/// The answer to a claim handed over to be held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// It is held, renewed, and settled with its record.
    Held,
    /// The record is complete already: promote it at once.
    Completed,
}
