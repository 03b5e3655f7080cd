//! Types for the dedupe claim of a *carried* record: a hook that lacks its copy on the disk or in the intake log, while
//! the node retries that write. The claim stays pending until then, so that no retry is acknowledged too early. The
//! hook's core keeps it together with the record.

use crate::claims::Claim;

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
    /// The record now keeps the claim, and will promote or free it.
    Held,
    /// The record is already complete, so the caller must promote the claim now.
    Completed,
}
