//! The claim of a carried record, which is kept and settled together with the record.

use crate::dedupe::claims::Claim;

/// A claim that a carried record keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CarriedClaim {
    /// The claim.
    pub claim: Claim,
    /// When the key expires once it is promoted, in Unix seconds.
    pub expiry_s: u32,
}

/// The result of attaching a claim to a carried record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attached {
    /// The claim is kept, renewed and settled with its record.
    Held,
    /// The record is already complete, so the caller must promote the claim now.
    Completed,
}
