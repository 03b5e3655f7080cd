//! Makes the retry of a large batch a duplicate, whether the node would split that retry or store it whole.
//!
//! A *batch* is a request that `split` divides into *elements*, each of which becomes a hook. A batch that is
//! stored whole has a dedupe key with the hash of its body, the *whole key*. Its elements have other keys. The node
//! can decide differently for two copies of one request:
//!
//! 1. The node splits a batch, and responds after the sender's timeout.
//! 2. The sender repeats the batch. The first copy has used up the time or the room, so this one is stored whole.
//! 3. No hook has the whole key, so the consumer would get every event again.
//!
//! The node therefore *claims*, or reserves, the whole key while it splits a large batch. When every element is
//! committed, it *promotes* the claim, so that later copies are duplicates. It frees the key instead in two cases:
//!
//! - An element was a duplicate. A wrong `dedupe` setting may have discarded it. If the operator corrects the setting
//!   and the request is sent again, it must not count as a duplicate.
//! - The source has `retry.on_duplicate`, so a repeated request must be split again to retry the dead letters of its
//!   elements.
//!
//! The whole key of a split batch is not written to the WAL, so a restart forgets it unless it is in Redis. At worst,
//! events are then delivered twice.
//!
//! Runs on the core of the request.

use ankusa_commit::claims::FreeOnDrop;
use ankusa_wal::Disk;

use crate::ingest::pipeline::Ingest;
use crate::ingest::pipeline::accept::{NewHook, NotStored};

/// The claim on a whole key. Dropping it frees the key.
pub(super) struct WholeKey<'a> {
    claim: FreeOnDrop<'a>,
    ttl_s: u32,
}

impl WholeKey<'_> {
    /// Makes later copies of the request duplicates. Every element must be committed.
    pub(super) fn promote(self, now_s: u32) {
        let FreeOnDrop(claims, claim) = self.claim;
        claims.promote(claim, now_s.saturating_add(self.ttl_s), now_s);
        std::mem::forget(self.claim);
    }
}

impl<D: Disk> Ingest<D> {
    /// Claims the whole key, and waits while another copy of the request has it. Returns `None` if the source does not
    /// deduplicate, and for a hook from quarantine, which no sender repeats.
    pub(super) async fn claim_whole_key(
        &self,
        hook: &NewHook,
    ) -> Result<Option<WholeKey<'_>>, NotStored> {
        if hook.is_keyless() || hook.is_from_quarantine {
            return Ok(None);
        }
        let Some(dedupe) = self.dedupe_key(hook).await else {
            return Ok(None);
        };
        let claimed = self.claim(&hook.source, &dedupe, hook.id, hook.started_us);
        let claim = match claimed.await {
            Ok(claim) => claim,
            // The same body has come for another URL. It is no duplicate: its elements, or the whole request, are
            // kept as dead letters later.
            Err(why)
                if let Some(first) = hook.holder_to_compare(why)
                    && self.has_other_url(hook, &dedupe, first) =>
            {
                return Ok(None);
            }
            Err(why) => return Err(self.without_claim(hook, why)),
        };
        self.remember_url(hook, &dedupe);
        Ok(Some(WholeKey {
            claim: FreeOnDrop(&*self.claims, claim),
            ttl_s: dedupe.ttl_s,
        }))
    }
}
