//! The seam to whoever keeps dedupe claims: the core's [`Desk`] under `dedupe.scope: node`, a store
//! shared by the fleet otherwise.
//!
//! Runs on shard cores; only the question waits.

use std::future::Future;
use std::pin::Pin;

use ankusa_wal::HookId;

use super::{Claim, Claimed, Desk, KeyHash};

/// A question on its way.
pub type Asked<'a> = Pin<Box<dyn Future<Output = Claimed> + 'a>>;

/// Where claims are asked for and settled. Every claim that is granted is settled once: promoted,
/// released, or given up.
pub trait ClaimStore {
    /// Asks for `key` on behalf of `id`.
    ///
    /// # Cancel safety
    /// Dropping the question leaves no claim behind.
    fn claim(&self, key: KeyHash, id: HookId, now_s: u32, now_us: u64) -> Asked<'_>;

    /// The claim is still needed. Asked for every few seconds while its hook's commit is open or its
    /// record is carried, since claims of a fleet expire.
    fn renew(&self, claim: Claim);

    /// The hook left nothing behind: whoever waits may have the key.
    fn release(&self, claim: Claim);

    /// One half of the claim's hook is missing: who waits, and who comes, is told so.
    fn carry(&self, claim: Claim);

    /// Its hook is committed in every place that the mode promises: the key is answered with it until
    /// `expiry_s`. A key that another hook holds by now is left alone.
    fn promote(&self, claim: Claim, expiry_s: u32, now_s: u32);

    /// Frees the key of a hook that can never be completed, whether its claim is pending or promoted.
    /// A key that another hook holds is left alone.
    fn give_up(&self, claim: Claim, now_s: u32);

    /// Releases only the fleet-wide claim of a stuck hook, so that another node can accept a retry.
    /// This node keeps its own claim, which is later promoted or given up. Does nothing by default.
    fn release_fleet(&self, _claim: Claim) {}
}

impl ClaimStore for Desk {
    fn claim(&self, key: KeyHash, id: HookId, now_s: u32, now_us: u64) -> Asked<'_> {
        Box::pin(Desk::claim(self, key, id, now_s, now_us))
    }

    fn renew(&self, _claim: Claim) {
        // A claim of this node ends with the process.
    }

    fn release(&self, claim: Claim) {
        Desk::release(self, claim);
    }

    fn carry(&self, claim: Claim) {
        Desk::carry(self, claim);
    }

    fn promote(&self, claim: Claim, expiry_s: u32, now_s: u32) {
        Desk::promote(self, claim, expiry_s, now_s);
    }

    fn give_up(&self, claim: Claim, now_s: u32) {
        Desk::give_up(self, claim, now_s);
    }
}
