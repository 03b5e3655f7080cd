//! Keeps a signed request from being delivered again if someone repeats it with another query.
//!
//! The dedupe key of a request with a query includes that query, and so does the idempotency key that its consumers
//! get. Most signatures do not cover the query, so anyone who has captured the request could make it look new by
//! changing the query. A request with a query therefore also *claims*, or reserves, the *bare key*, which it would have
//! without a query. If another request has the bare key and this one's own key is free, this one is a *mismatch*, which
//! is kept as a dead letter and not delivered.
//!
//! The bare key is stored with an *alias*, a marked form of the hook's ID. The own key of a request without a query is
//! the bare key. If that request finds an alias there, it knows that the event came earlier with a query. If it finds a
//! plain ID, it is an ordinary duplicate.
//!
//! Invariant: a bare key is kept only after its hook has been committed. Otherwise the retry of a refused request would
//! be a mismatch. A crash right after the commit, or a recovery from the intake log, can therefore lose the bare key.
//!
//! Runs on the request's core.

use std::cell::Cell;
use std::rc::Rc;

use ankusa_commit::claims::{Claim, ClaimStore};
use ankusa_runtime::element_id;
use ankusa_runtime::metrics::IngestOutcome as Outcome;
use ankusa_wal::{DedupeRow, Disk, HookId, Record, Seq};

use super::Ingest;
use super::accept::{NewHook, NotStored};
use super::mismatch::{Difference, Mismatch};
use crate::ingest::item::Dedupe;
use crate::ingest::urls::UrlCheck;

/// The claim of a hook on its bare key. Dropping it frees the key, unless that was kept.
pub(in crate::ingest) struct BareClaim {
    claims: Rc<dyn ClaimStore>,
    claim: Cell<Option<Claim>>,
    ttl_s: u32,
    /// Writes the key to the WAL, given the hook's sequence number in its shard.
    store: Box<dyn Fn(Seq)>,
}

impl BareClaim {
    /// Keeps the bare key for its time to live, and writes it to the WAL. Call it when the hook has been committed.
    pub(in crate::ingest) fn keep(&self, seq: Seq, now_s: u32) {
        if let Some(claim) = self.claim.take() {
            (self.claims).promote(claim, now_s.saturating_add(self.ttl_s), now_s);
            (self.store)(seq);
        }
    }
}

impl Drop for BareClaim {
    fn drop(&mut self) {
        if let Some(claim) = self.claim.take() {
            self.claims.release(claim);
        }
    }
}

/// What to do if another request is committing the bare key.
#[derive(Clone, Copy)]
pub(super) enum IfBusy {
    Wait,
    /// Fail without waiting. A split request uses this while it holds other keys, because the other request may be
    /// waiting for one of those.
    Refuse,
}

impl<D: Disk> Ingest<D> {
    /// The bare key of a hook with the key `dedupe`, if it needs one.
    pub(super) fn bare_key(&self, hook: &NewHook, dedupe: &Dedupe) -> Option<Dedupe> {
        let UrlCheck::BareKey(key) = &dedupe.url else {
            return None;
        };
        // For a request without a body, such as a GET, the query is the event itself, so it needs no bare key.
        let has_body = hook.source.endpoint.query_as_body(&hook.request).is_none();
        has_body.then(|| self.hashed(&hook.source, (**key).clone(), dedupe.ttl_s))
    }

    /// Claims the bare key of a hook that needs one. Call it before the claim of the hook's own key, `dedupe`. Returns
    /// the mismatch if the event is known only under another query.
    pub(super) async fn claim_bare_key(
        &self,
        hook: &mut NewHook,
        dedupe: &Dedupe,
        if_busy: IfBusy,
    ) -> Result<Option<Mismatch>, NotStored> {
        let Some(bare) = self.bare_key(hook, dedupe) else {
            return Ok(None);
        };
        let claimed = self.claim_as(hook, &bare, element_id::alias(hook.id), if_busy);
        let original = match claimed.await {
            Ok(claim) => {
                let bare_key = Some(Box::new(self.hold(hook, claim, bare.ttl_s)));
                hook.tags.get_or_insert_default().bare_key = bare_key;
                return Ok(None);
            }
            Err(why) => element_id::without_alias(hook.holder_to_compare(why).ok_or(why)?),
        };
        // The bare key is taken. Find out whether the hook's own key is taken too, by claiming it and freeing it at
        // once. Claims in Redis are tracked by hook ID, so this claim needs an ID of its own.
        let lookup = self.minter.mint(self.host.wall_ms(), self.host.random());
        match self.claim_as(hook, dedupe, lookup, if_busy).await {
            Ok(unused) => self.claims.release(unused),
            // The hook's own key is taken too, so this is no new query. The caller's claim of that key finds the
            // same holder.
            Err(NotStored::Duplicate(_) | NotStored::Carried(_)) => return Ok(None),
            Err(why) => return Err(why),
        }
        // If a release from quarantine is repeated, the holder can be this very hook, which is no mismatch.
        Ok((original != hook.id).then_some(Mismatch {
            original,
            difference: Difference::Url,
        }))
    }

    async fn claim_as(
        &self,
        hook: &NewHook,
        dedupe: &Dedupe,
        id: HookId,
        if_busy: IfBusy,
    ) -> Result<Claim, NotStored> {
        if let IfBusy::Wait = if_busy {
            return self
                .claim(&hook.source, dedupe, id, self.host.mono_us())
                .await;
        }
        let (names, wanted) = hook.wanted_claim(dedupe);
        let wanted = Claim { id, ..wanted };
        let claimed = (self.claims).claim_if_free(names, wanted, self.now_s(), self.host.mono_us());
        let claimed = (claimed.await).ok_or(NotStored::Unavailable(Outcome::DedupePending))?;
        let claim = self.granted(claimed)?;
        match self.claim_in_fleet(&hook.source, dedupe, claim) {
            Some(answer) => answer.await,
            None => Ok(claim),
        }
    }

    fn hold(&self, hook: &NewHook, claim: Claim, ttl_s: u32) -> BareClaim {
        let wal = self.commit.wal().cloned();
        let expires_at_s = hook.received_at_ms / 1000 + u64::from(ttl_s);
        let store = move |seq| {
            if let Some(wal) = &wal {
                // If the queue is full, the key lasts until the node stops.
                wal.store().enqueue(Record::Dedupe(DedupeRow {
                    hash: claim.key.0,
                    id: claim.id,
                    seq,
                    expires_at_s,
                }));
                wal.nudge();
            }
        };
        BareClaim {
            claims: Rc::clone(&self.claims),
            claim: Cell::new(Some(claim)),
            ttl_s,
            store: Box::new(store),
        }
    }
}
