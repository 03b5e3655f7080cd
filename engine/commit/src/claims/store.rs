//! The interface through which a request claims a dedupe key, and its commit *settles* the claim by promoting or
//! freeing it. A node implements it with the core's [`ClaimRouter`]. With fleet dedupe, each claim is also made in
//! Redis, which is the *fleet claim*.
//!
//! Each core uses only its own instance. Claiming may wait; settling never does. The names of the tenant and the
//! source let a full table evict the keys of its largest source first.

use std::future::Future;
use std::pin::Pin;

use super::{Claim, ClaimRouter, Claimed, FleetAsked, KeyHash, Queueing, SourceTag};
use crate::claims::{FleetAnswer, FleetKey};

/// A claim request in progress.
pub type Asked<'a> = Pin<Box<dyn Future<Output = Claimed> + 'a>>;

/// A claim request in progress that does not wait for another request.
pub(crate) type AskedIfFree<'a> = Pin<Box<dyn Future<Output = Option<Claimed>> + 'a>>;

/// Grants and settles claims. Every granted claim is settled once: promoted, freed or given up.
pub trait ClaimStore {
    /// Claims a key for a hook. `names` are those of its tenant and its source.
    ///
    /// # Cancel safety
    /// Dropping the future leaves no claim behind.
    fn claim(&self, names: [&[u8]; 2], claim: Claim, now_s: u32, now_us: u64) -> Asked<'_>;

    /// Like [`ClaimStore::claim`] if the answer is known at once, without the allocation of a future. Otherwise returns
    /// `None` and changes nothing.
    fn try_claim(&self, _names: [&[u8]; 2], _claim: Claim, _now_s: u32) -> Option<Claimed> {
        None
    }

    /// Loads the index entries of `key` into the CPU cache.
    fn prefetch(&self, _key: KeyHash) {}

    /// Makes the fleet claim for a claim that this node has granted. Returns `None` without fleet dedupe.
    ///
    /// # Cancel safety
    /// The claim is freed unless the future completes with `Granted`.
    fn claim_fleet<'a>(&'a self, _claim: Claim, _key: FleetKey<'a>) -> Option<FleetAsked<'a>> {
        None
    }

    /// Like `claim`, but gives `None` instead of waiting while another request is committing the key.
    fn claim_if_free(
        &self,
        _names: [&[u8]; 2],
        _claim: Claim,
        _now_s: u32,
        _now_us: u64,
    ) -> AskedIfFree<'_> {
        Box::pin(std::future::ready(None))
    }

    /// Frees a claim for which no fleet claim was made. The hook may then claim a key again.
    fn release_on_node(&self, claim: Claim) {
        self.release(claim);
    }

    /// Frees the claim of a hook that was stored nowhere. A waiting request may then get the key.
    fn release(&self, claim: Claim);

    /// Marks the claim as carried, because its hook lacks the copy on the disk or in the intake log. Waiting and later
    /// requests get `Claimed::Carried`.
    fn carry(&self, claim: Claim);

    /// Promotes the claim of a hook that is durable everywhere that the mode requires: retries are its
    /// duplicates until `expiry_s`. Does nothing if another hook now holds the key.
    fn promote(&self, claim: Claim, expiry_s: u32, now_s: u32);

    /// Frees the key of a hook that can never be completed, whether its claim is pending or promoted.
    /// A key that another hook holds is left alone.
    fn give_up(&self, claim: Claim, now_s: u32);

    /// Frees only the fleet-wide claim of a stuck hook, so that another node can accept a retry.
    /// This node keeps its own claim, which is later promoted or given up. Does nothing by default.
    fn release_fleet(&self, _claim: Claim) {}
}

impl ClaimStore for ClaimRouter {
    fn claim(&self, names: [&[u8]; 2], claim: Claim, now_s: u32, now_us: u64) -> Asked<'_> {
        Box::pin(self.claim_as(
            SourceTag::of(names),
            claim,
            Queueing::Allowed,
            now_s,
            now_us,
        ))
    }

    fn try_claim(&self, names: [&[u8]; 2], claim: Claim, now_s: u32) -> Option<Claimed> {
        self.claim_own(SourceTag::of(names), claim.key, claim.id, now_s)
    }

    fn prefetch(&self, key: KeyHash) {
        self.prefetch_own(key);
    }

    fn claim_fleet<'a>(&'a self, claim: Claim, key: FleetKey<'a>) -> Option<FleetAsked<'a>> {
        let fleet = self.fleet.get()?;
        let release = FreeOnDrop(self, claim);
        Some(Box::pin(async move {
            let answer = fleet.claim(claim.id, key).await;
            match answer {
                FleetAnswer::Granted => std::mem::forget(release),
                // Redis has no claim to free. A release could arrive after the hook has claimed another key, as a
                // mismatch does, and would free that one.
                FleetAnswer::Duplicate(_) | FleetAnswer::Pending => {
                    std::mem::forget(release);
                    ClaimRouter::release(self, claim);
                }
                FleetAnswer::Unavailable => drop(release),
            }
            answer
        }))
    }

    fn claim_if_free(
        &self,
        names: [&[u8]; 2],
        claim: Claim,
        now_s: u32,
        now_us: u64,
    ) -> AskedIfFree<'_> {
        let source = SourceTag::of(names);
        Box::pin(async move {
            let claimed = self.claim_as(source, claim, Queueing::Never, now_s, now_us);
            Some(claimed.await).filter(|claimed| *claimed != Claimed::Crowded)
        })
    }

    fn release_on_node(&self, claim: Claim) {
        ClaimRouter::release(self, claim);
    }

    fn release_fleet(&self, claim: Claim) {
        if let Some(fleet) = self.fleet.get() {
            fleet.suspend(claim.id);
        }
    }

    fn release(&self, claim: Claim) {
        if let Some(fleet) = self.fleet.get() {
            fleet.release(claim.id);
        }
        ClaimRouter::release(self, claim);
    }

    fn carry(&self, claim: Claim) {
        ClaimRouter::carry(self, claim);
    }

    fn promote(&self, claim: Claim, expiry_s: u32, now_s: u32) {
        if let Some(fleet) = self.fleet.get() {
            fleet.promote(claim.id, expiry_s.saturating_sub(now_s));
        }
        ClaimRouter::promote(self, claim, expiry_s, now_s);
    }

    fn give_up(&self, claim: Claim, now_s: u32) {
        if let Some(fleet) = self.fleet.get() {
            fleet.release(claim.id);
        }
        ClaimRouter::give_up(self, claim, now_s);
    }
}

/// Frees a claim unless it is forgotten with `mem::forget`, so that a cancelled request leaves no claim behind.
pub struct FreeOnDrop<'a>(pub &'a dyn ClaimStore, pub Claim);

impl Drop for FreeOnDrop<'_> {
    fn drop(&mut self) {
        self.0.release(self.1);
    }
}
