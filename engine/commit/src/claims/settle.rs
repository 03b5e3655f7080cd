//! What becomes of a hook's claim when its commit ends. Runs on the shard's core.

use ankusa_wal::planted;

use super::{Attached, CarriedClaim, Claim, ClaimStore};
use crate::dual::settle_carried;
use crate::group::{LogHalf, StoredState};

/// A granted claim whose hook is being committed.
pub struct Committing<'a> {
    /// The store that has granted the claim.
    pub claims: &'a dyn ClaimStore,
    /// The shard's interface to the intake log, in `dual` mode.
    pub log: Option<&'a dyn LogHalf>,
    /// The claim.
    pub claim: Claim,
    /// How long retries are duplicates, once the claim is promoted.
    pub ttl_s: u32,
}

impl Committing<'_> {
    /// Promotes the claim, frees it, or attaches it to its carried record. After [`StoredState::Undone`] it stays held,
    /// and [`Item::cut`](crate::group::Item::cut) must free it.
    #[inline]
    pub fn settle(self, stored: StoredState, now_s: u32) {
        let Committing {
            claims,
            log,
            claim,
            ttl_s,
        } = self;
        let expiry_s = now_s.saturating_add(ttl_s);
        match stored {
            StoredState::Complete => claims.promote(claim, expiry_s, now_s),
            StoredState::Nothing => claims.release(claim),
            StoredState::Undone => {}
            StoredState::Carried {
                local,
                log: is_logged,
            } => {
                let held = CarriedClaim { claim, expiry_s };
                let attached =
                    log.map(|log| settle_carried(log, claim.id, held, local || is_logged));
                if planted!(ReleaseOnHalfFailure) {
                    claims.release(claim);
                } else if attached == Some(Attached::Completed) {
                    claims.promote(claim, expiry_s, now_s);
                }
            }
        }
    }
}
