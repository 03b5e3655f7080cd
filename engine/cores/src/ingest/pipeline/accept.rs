//! Deduplicates and commits one hook: a verified request, or a hook from quarantine.
//!
//! [`Ingest::prepare`] finds the dedupe key. [`Ingest::submit`] *claims* it, which reserves it during the commit,
//! and queues the hook. [`Ingest::await_commit`] waits for the result. A *batch*, a request that `split` divides
//! into *elements*, takes the same steps for many elements at a time.
//!
//! Invariant: every claim that is granted here ends exactly once. It is either *promoted*, so that later requests
//! with the key are duplicates, or freed. Until the hook is queued, this file must free the claim on each failure.
//! After that, the [`IngestItem`] is responsible for it, even if the request's task is dropped. A claim that stayed
//! pending would make every retry of the event wait and get 503.
//!
//! A hook is *carried* if one of its two copies, in the WAL and in the intake log, has failed and the node keeps
//! trying to make it. A *mismatch* is a request that has the dedupe key of another hook, but another body or URL.
//!
//! A test hook from the admin API has its own copy of the source, in which `test` is set. A tenant's *quota* limits its
//! backlog of undelivered hooks. `routing::Decision` is the result of the source's filters, and is unrelated to a
//! decision whose sender waits for the consumer's answer.
//!
//! Runs on the request's core.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use ankusa_commit::claims::{Claim, Claimed, FleetAnswer, FleetKey};
use ankusa_commit::group::Verdict;
use ankusa_config::OnFleetDown;
use ankusa_limits::budget::Lease;
use ankusa_net::server::{Request, Response};
use ankusa_routing::Decision;
use ankusa_runtime::metrics::IngestOutcome as Outcome;
use ankusa_wal::format::filter_mark::FilterMark;
use ankusa_wal::hook::Verification;
use ankusa_wal::{Disk, HookId, Seq};
use futures_util::FutureExt as _;

use super::Ingest;
use super::bare_key::IfBusy;
use super::prepare::Prepared;
use crate::ingest::answers;
use crate::ingest::element::Element;
use crate::ingest::item::{Dedupe, HeaderSet, IngestItem};
use crate::ingest::limits::Limited;
use crate::ingest::sources::Source;
use crate::ingest::tags::Tags;
use crate::ingest::urls::UrlCheck;
use crate::ingest::waits::Moments;

/// A request that is to be stored as a hook, or one element of a request that `split` has divided.
pub(in crate::ingest) struct NewHook {
    pub(in crate::ingest) request: Request,
    pub(in crate::ingest) source: Rc<Source>,
    pub(in crate::ingest) id: HookId,
    /// Whether the hook is being released from quarantine. A release can be interrupted and repeated, so such a
    /// hook, and each of its elements, must get the same ID each time.
    pub(in crate::ingest) is_from_quarantine: bool,
    pub(in crate::ingest) received_at_ms: u64,
    pub(in crate::ingest) verification: Verification,
    /// The start of the request's deadline.
    pub(in crate::ingest) started_us: u64,
    /// What only some hooks have, such as a `group_by` group, a position in a split request, or the fact that the hook
    /// is a mismatch.
    pub(in crate::ingest) tags: Option<Box<Tags>>,
    /// Set if the request is refused, but `on_intake_down: keep` has stored all of it.
    pub(in crate::ingest) was_kept: bool,
}

impl NewHook {
    /// Makes a hook of a provider's request, and moves the content out of `request`.
    #[inline]
    pub(super) fn received(
        request: &mut Request,
        source: &Rc<Source>,
        id: HookId,
        received_at_ms: u64,
        verification: Verification,
        started_us: u64,
    ) -> NewHook {
        NewHook {
            request: request.take(),
            source: Rc::clone(source),
            id,
            is_from_quarantine: false,
            received_at_ms,
            verification,
            started_us,
            tags: None,
            was_kept: false,
        }
    }

    /// Whether to store this hook while the intake log is down.
    ///
    /// The provider then gets an error. Some never retry, so `on_intake_down: keep` stores their hooks anyway. It excludes:
    ///
    /// - a hook that failed verification, because anyone could have sent it;
    /// - a test hook or one from quarantine, because the operator can repeat it;
    /// - a decision, because its sender has stopped waiting by the time it could be delivered.
    pub(super) fn is_kept_in_outage(&self) -> bool {
        self.source.endpoint.config.keeps_in_outage
            && self.verification != Verification::Flagged
            && !self.is_from_quarantine
            && self.source.test.is_none()
            && !self.is_decision()
    }

    /// Whether the hook is stored without a dedupe key. A hook that failed verification gets none, or a forged request
    /// could make the genuine one a duplicate. Nor does a decision, because its sender needs the consumer's answer
    /// again when it repeats the request.
    pub(super) fn is_keyless(&self) -> bool {
        self.verification == Verification::Flagged || self.is_decision()
    }

    /// Whether the sender acts on the consumer's answer, as for a card authorization.
    pub(super) fn is_decision(&self) -> bool {
        self.tags.as_ref().is_some_and(|tags| tags.is_decision)
    }

    /// Whether no sink wants the hook, and it is kept as a dead letter because there is no archive.
    pub(super) fn is_unwanted(&self) -> bool {
        (self.tags.as_ref()).is_some_and(|tags| tags.filter_mark == Some(FilterMark::Unwanted))
    }

    /// The names of the hook's tenant and source, and its claim on `dedupe`.
    pub(super) fn wanted_claim(&self, dedupe: &Dedupe) -> ([&[u8]; 2], Claim) {
        let claim = Claim {
            key: dedupe.hash,
            id: self.id,
        };
        ([&self.source.tenant, &self.source.name], claim)
    }

    /// After this hook's claim has failed with `why`, returns the hook that holds the key, so that the caller can check
    /// whether this one is a mismatch. If the holder is carried, it is returned only if `is_kept_in_outage` is true,
    /// because any other request is simply refused and its sender retries.
    pub(super) fn holder_to_compare(&self, why: NotStored) -> Option<HookId> {
        match why {
            NotStored::Duplicate(holder) => Some(holder),
            NotStored::Carried(holder) if self.is_kept_in_outage() => Some(holder),
            _ => None,
        }
    }

    pub(in crate::ingest) fn element(&self) -> Option<&Element> {
        self.tags.as_ref()?.element.as_ref()
    }
}

/// A hook whose commit has begun. The commit continues if this is dropped.
pub(super) struct Submitted {
    pub(super) item: Rc<IngestItem>,
    pub(super) decision: Option<Decision>,
    /// When the complete request was received.
    pub(super) started_us: u64,
    pub(super) queued_us: u64,
    /// Without a WAL, the hook counts against its tenant's quota until the request ends.
    pub(super) _reservation: Option<Lease>,
}

/// Why a request has not become a new committed hook.
#[derive(Clone, Copy)]
pub(in crate::ingest) enum NotStored {
    /// The committed hook with this ID has the same dedupe key. The request is acknowledged.
    Duplicate(HookId),
    /// The hook with this ID has the same dedupe key, but its commit is incomplete. The request gets 503.
    Carried(HookId),
    Unavailable(Outcome),
    /// The request gets 507: under `on_intake_down: keep` the node has the hook and will complete its commit.
    Kept(Outcome),
    /// No sink wants the hook, and the store has no room for another such dead letter. The request gets 503.
    Unwanted,
    Limited(Limited),
}

impl<D: Disk> Ingest<D> {
    /// Commits a hook, and returns its outcome and response. Moves the request and the tags out of `hook`.
    pub(in crate::ingest) async fn accept(
        &self,
        hook: &mut NewHook,
    ) -> (Option<Outcome>, Response) {
        let prepared = self.prepare(hook).await;
        let committed = match self.submit(hook, prepared).await {
            Ok(submitted) => self.await_commit(submitted).await,
            Err(not_stored) => Err(not_stored),
        };
        match committed {
            Ok(id) => (Some(Outcome::Committed), answers::accepted(id)),
            Err(not_stored) => self.answer(hook, not_stored),
        }
    }

    pub(super) fn answer(
        &self,
        hook: &mut NewHook,
        not_stored: NotStored,
    ) -> (Option<Outcome>, Response) {
        hook.was_kept = matches!(not_stored, NotStored::Kept(_));
        match not_stored {
            NotStored::Duplicate(original) => {
                (Some(Outcome::Duplicate), answers::duplicate(original))
            }
            NotStored::Carried(_) => self.unavailable(Outcome::IntakePending),
            NotStored::Unavailable(outcome) => self.unavailable(outcome),
            NotStored::Kept(outcome) => {
                let retry_after_s = self.limits.get().intake_retry_after_s;
                (Some(outcome), answers::kept(outcome, retry_after_s))
            }
            NotStored::Unwanted => self.unavailable(Outcome::StoreFull),
            NotStored::Limited(limited) => (Some(Outcome::RateLimited), answers::limited(limited)),
        }
    }

    /// Claims the hook's dedupe key and queues the hook for its commit. Moves the request and the tags out of `hook`.
    pub(super) async fn submit(
        &self,
        hook: &mut NewHook,
        prepared: Prepared,
    ) -> Result<Submitted, NotStored> {
        let Prepared {
            kept,
            decision,
            mut dedupe,
        } = prepared;
        let mut claim = None;
        if let Some(dedupe) = &mut dedupe {
            let mut mismatch = None;
            if let UrlCheck::BareKey(_) = dedupe.url {
                // Boxed, so that its state does not enlarge the future of every other request.
                let bare = Box::pin(self.claim_bare_key(hook, dedupe, IfBusy::Wait)).await;
                mismatch = bare.map_err(|why| self.without_claim(hook, why))?;
            }
            if mismatch.is_none() {
                match self
                    .claim(&hook.source, dedupe, hook.id, hook.started_us)
                    .await
                {
                    Ok(own) => claim = Some(own),
                    Err(why) => {
                        let holder = hook.holder_to_compare(why);
                        let found =
                            holder.and_then(|id| self.mismatch_with(hook, dedupe, id, None));
                        mismatch = Some(found.ok_or_else(|| self.without_claim(hook, why))?);
                    }
                }
            }
            if let Some(mismatch) = mismatch {
                let claimed = self.claim_as_mismatch(hook, dedupe, mismatch, decision.as_ref());
                claim = Some(Box::pin(claimed).await?);
            }
            self.remember_url(hook, dedupe);
        }
        let has_room = self.check_room_if_unwanted(hook);
        let item = self.build_item(hook, kept, decision.as_ref(), dedupe, claim);
        let queued_us = self.host.mono_us();
        // The tenant's quota is checked here, after the claim, so that a duplicate is acknowledged even at the quota.
        let queued = has_room.and_then(|()| self.enqueue(&item, hook.started_us));
        // Nothing was written, so free the key.
        if let Some(claim) = item.claim.filter(|_| queued.is_err()) {
            self.claims.release(claim);
        }
        Ok(Submitted {
            item,
            decision,
            started_us: hook.started_us,
            queued_us,
            _reservation: queued?,
        })
    }

    /// The result for a hook whose key could not be claimed.
    pub(super) fn without_claim(&self, hook: &NewHook, why: NotStored) -> NotStored {
        match why {
            NotStored::Duplicate(original) => self.duplicate(hook, original),
            // The key belongs to a carried hook, so the node has this event already.
            NotStored::Carried(_) if hook.is_kept_in_outage() => {
                NotStored::Kept(Outcome::IntakePending)
            }
            other => other,
        }
    }

    /// Moves the request into the item that this task shares with the commit. Once it is queued, the item promotes or
    /// frees the claim.
    #[inline]
    pub(super) fn build_item(
        &self,
        hook: &mut NewHook,
        kept: HeaderSet,
        decision: Option<&Decision>,
        dedupe: Option<Dedupe>,
        claim: Option<Claim>,
    ) -> Rc<IngestItem> {
        Rc::new(IngestItem {
            id: hook.id,
            kept,
            request: hook.request.take(),
            received_at_ms: hook.received_at_ms,
            source: Rc::clone(&hook.source),
            is_kept_in_outage: hook.is_kept_in_outage()
                && (dedupe.is_some() || !hook.source.endpoint.config.keeps_only_keyed),
            is_from_quarantine: hook.is_from_quarantine,
            skipped: (decision
                .filter(|_| !hook.is_unwanted())
                .map(Decision::skipped))
            .unwrap_or_default(),
            tags: hook.tags.take(),
            dedupe,
            verification: hook.verification,
            claim,
            claims: Rc::clone(&self.claims),
            log: self.commit.log().cloned(),
            host: Rc::clone(&self.host),
            durable_us: Cell::new(None),
            verdict: Cell::new(None),
            decided_us: Cell::new(0),
            seq: Cell::new(Seq(0)),
            is_carried_in_log: Cell::new(false),
            waker: RefCell::new(None),
        })
    }

    /// Waits for the commit. If it succeeds, records the hook in the metrics, the report's counts and the history.
    pub(super) async fn await_commit(&self, submitted: Submitted) -> Result<HookId, NotStored> {
        let (item, decision) = (&submitted.item, &submitted.decision);
        let verdict = item.verdict().await;
        let resumed_us = self.host.mono_us();
        // No sender waits for a hook from quarantine, and without a WAL there are no such stages.
        if !item.is_from_quarantine && self.commit.wal().is_some() {
            let moments = Moments {
                received_us: submitted.started_us,
                queued_us: submitted.queued_us,
                durable_us: item.durable_us.get(),
                decided_us: item.decided_us.get(),
                resumed_us,
            };
            self.observer.waited(moments.waits());
        }
        match verdict {
            Verdict::Committed => {
                let micros = resumed_us.saturating_sub(submitted.queued_us);
                self.observer.committed(micros);
                self.count_acknowledged(item);
                if let Some((decision, log)) =
                    decision.as_ref().zip(self.services.route_log.as_ref())
                {
                    log.committed(item, decision);
                }
                if !self.try_accepted(item, decision.as_ref().and_then(Decision::event), micros) {
                    // Boxed, so that its state does not enlarge the future of every other request.
                    Box::pin(self.accepted(item, micros)).await;
                }
                Ok(item.id)
            }
            Verdict::Overload => Err(NotStored::Unavailable(Outcome::Overload)),
            Verdict::StoreUnavailable if item.is_kept_in_outage && item.is_carried_in_log.get() => {
                Err(NotStored::Kept(Outcome::StoreUnavailable))
            }
            Verdict::StoreUnavailable => Err(NotStored::Unavailable(Outcome::StoreUnavailable)),
            Verdict::IntakeUnavailable if item.is_kept_in_outage => {
                Err(NotStored::Kept(Outcome::IntakeUnavailable))
            }
            Verdict::IntakeUnavailable => Err(NotStored::Unavailable(Outcome::IntakeUnavailable)),
        }
    }

    /// Claims a key on this node. With *fleet dedupe*, where all nodes share their keys through Redis, it then claims
    /// the key there too.
    pub(super) async fn claim(
        &self,
        source: &Source,
        dedupe: &Dedupe,
        id: HookId,
        started_us: u64,
    ) -> Result<Claim, NotStored> {
        if (self.congested)() {
            return Err(NotStored::Unavailable(Outcome::Overload));
        }
        let now_s = self.now_s();
        let wanted = Claim {
            key: dedupe.hash,
            id,
        };
        let names = [&source.tenant[..], &source.name[..]];
        let claimed = match self.claims.try_claim(names, wanted, now_s) {
            Some(claimed) => claimed,
            None => self.claims.claim(names, wanted, now_s, started_us).await,
        };
        let claim = self.granted(claimed)?;
        match self.claim_in_fleet(source, dedupe, claim) {
            Some(answer) => answer.await,
            None => Ok(claim),
        }
    }

    /// The current time in seconds, on the clock by which dedupe keys expire.
    pub(super) fn now_s(&self) -> u32 {
        (self.host.steady_ms() / 1000) as u32
    }

    #[inline]
    pub(super) fn granted(&self, claimed: Claimed) -> Result<Claim, NotStored> {
        match claimed {
            Claimed::Granted(claim) => Ok(claim),
            Claimed::Duplicate(original) => Err(NotStored::Duplicate(original)),
            Claimed::Carried(holder) => {
                self.observer.refused("pending_dedupe");
                Err(NotStored::Carried(holder))
            }
            Claimed::Pending => Err(NotStored::Unavailable(Outcome::DedupePending)),
            Claimed::Crowded | Claimed::TimedOut => Err(NotStored::Unavailable(Outcome::Overload)),
        }
    }

    /// Repeats in Redis a claim that this node has granted. Returns `None` without fleet dedupe. If the future fails or
    /// is dropped, the node's claim is freed.
    #[inline]
    pub(super) fn claim_in_fleet<'a>(
        &'a self,
        source: &'a Source,
        dedupe: &'a Dedupe,
        claim: Claim,
    ) -> Option<impl Future<Output = Result<Claim, NotStored>> + 'a> {
        let key = FleetKey {
            tenant: &source.tenant,
            source: &source.name,
            key: dedupe.key.as_bytes(),
            falls_back: source.on_fleet_down == OnFleetDown::Node,
        };
        let answer = self.claims.claim_fleet(claim, key)?;
        Some(answer.map(move |answer| match answer {
            FleetAnswer::Granted => Ok(claim),
            FleetAnswer::Duplicate(original) => Err(NotStored::Duplicate(original)),
            FleetAnswer::Pending => Err(NotStored::Unavailable(Outcome::DedupePending)),
            FleetAnswer::Unavailable => Err(NotStored::Unavailable(Outcome::DedupeUnavailable)),
        }))
    }

    /// Answers `hook` as a duplicate of `original`.
    fn duplicate(&self, hook: &NewHook, original: HookId) -> NotStored {
        let NewHook { ref source, id, .. } = *hook;
        let original = ankusa_runtime::element_id::without_alias(original);
        self.count_duplicate(source, id);
        self.revive(hook, original);
        NotStored::Duplicate(original)
    }

    /// Replays the dead letters of `original`, whose event the provider has sent again, if the source has
    /// `retry.on_duplicate`.
    pub(super) fn revive(&self, hook: &NewHook, original: HookId) {
        if hook.source.endpoint.config.retries_on_duplicate
            && let Some(retry) = &self.services.on_duplicate
        {
            retry(original);
        }
    }
}
