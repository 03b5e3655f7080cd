//! Keeps a *mismatch*: a request that has the dedupe key of another hook, but another body or URL. To *claim* a key
//! is to reserve it during the commit.
//!
//! The node cannot tell a different event from a retry with a counter, or from a forged body under a captured
//! signature. It therefore neither discards nor delivers the request. It stores the request with a special header,
//! which makes the hook a dead letter. The hook also gets a dedupe key of its own. Its retries are then duplicates, and
//! if the operator replays it, the consumer does not mistake it for the first hook.
//!
//! Runs on the request's core.

use std::time::Duration;

use ankusa_commit::claims::Claim;
use ankusa_config::dedupe_key::UrlRule;
use ankusa_routing::dedupe::{DedupeKey, KeyPlan};
use ankusa_routing::{Decision, yield_if_due};
use ankusa_runtime::element_id;
use ankusa_runtime::metrics::IngestOutcome as Outcome;
use ankusa_syntax::{Lookup, TEST_AGENT, TEST_FIELD};
use ankusa_wal::{Disk, HookId, planted};

use super::Ingest;
use super::accept::{NewHook, NotStored};
use crate::ingest::element::bodies_differ;
use crate::ingest::item::Dedupe;
use crate::ingest::urls::{Url, UrlCheck};

const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// How a request differs from the hook that has its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Difference {
    Body,
    Url,
}

#[derive(Clone, Copy)]
pub(super) struct Mismatch {
    /// The hook that has the request's first key.
    pub(super) original: HookId,
    pub(super) difference: Difference,
}

impl NewHook {
    /// Whether `ankusa send` has made up the body. Such bodies contain the current time, so a repeated test would
    /// otherwise always be a mismatch.
    fn is_generated_test(&self) -> bool {
        self.request.head().header("user-agent") == Some(TEST_AGENT.as_bytes())
            && memchr::memmem::find(&self.request.body, TEST_FIELD.as_bytes()).is_some()
    }

    /// Whether this hook becomes a mismatch if another hook has its key and a different body. Otherwise it is a
    /// duplicate.
    pub(super) fn compares_bodies(&self) -> bool {
        !self.source.endpoint.config.ignores_mismatch
            && !self.is_generated_test()
            && !planted!(MismatchIsDiscarded)
    }
}

impl<D: Disk> Ingest<D> {
    /// Notes the URL of a hook that has got its key.
    #[inline]
    pub(super) fn remember_url(&self, hook: &NewHook, dedupe: &Dedupe) {
        if let UrlCheck::Checksum(url) = dedupe.url {
            (self.services.recent_urls).insert(hook.source.name_hash, hook.id, url);
        }
    }

    /// How `hook` is known to differ from `holder`, which has the key `dedupe`. `None` if it is a duplicate. `earlier`
    /// is set if that key is already the key of a mismatch.
    pub(super) fn mismatch_with(
        &self,
        hook: &NewHook,
        dedupe: &Dedupe,
        holder: HookId,
        earlier: Option<Mismatch>,
    ) -> Option<Mismatch> {
        let difference = match earlier.map(|earlier| earlier.difference) {
            // The holder's ID is an *alias*, a marked form of the ID, if the event came earlier with a query. This
            // request has no query, so its URL differs.
            None if element_id::is_alias(holder)
                && hook.source.endpoint.config.urls != UrlRule::Merge =>
            {
                Difference::Url
            }
            None if bodies_differ(&hook.source, holder, hook.id) && hook.compares_bodies() => {
                Difference::Body
            }
            // The key is already that of a mismatch with this body, but that body can still arrive for another URL.
            None | Some(Difference::Body) if self.has_other_url(hook, dedupe, holder) => {
                Difference::Url
            }
            _ => return None,
        };
        Some(Mismatch {
            original: earlier.map_or(element_id::without_alias(holder), |earlier| {
                earlier.original
            }),
            difference,
        })
    }

    pub(super) fn has_other_url(&self, hook: &NewHook, dedupe: &Dedupe, original: HookId) -> bool {
        let first = || (self.services.recent_urls).get(hook.source.name_hash, original);
        matches!(dedupe.url, UrlCheck::Checksum(own) if first().is_some_and(|first| first != own))
            // If a request has no body, as with a GET, its query takes the place of the body. A different query is then
            // a difference of the body and not of the URL.
            && hook.source.endpoint.query_as_body(&hook.request).is_none()
            && !planted!(CopyForOtherUrlIsDiscarded)
    }

    /// Replaces `dedupe` with the mismatch's own key, claims that, and marks the hook.
    pub(super) async fn claim_as_mismatch(
        &self,
        hook: &mut NewHook,
        dedupe: &mut Dedupe,
        mut mismatch: Mismatch,
        decision: Option<&Decision>,
    ) -> Result<Claim, NotStored> {
        let claim = loop {
            self.rekey(hook, dedupe, mismatch).await;
            let claimed = self.claim(&hook.source, dedupe, hook.id, hook.started_us);
            match claimed.await {
                Ok(claim) => break claim,
                Err(why)
                    if let Some(first) = hook.holder_to_compare(why)
                        && let Some(next) =
                            self.mismatch_with(hook, dedupe, first, Some(mismatch)) =>
                {
                    mismatch = next;
                }
                Err(why) => return Err(self.without_claim(hook, why)),
            }
        };
        self.mark_mismatch(hook, dedupe, mismatch, decision)
            .inspect_err(|_| self.claims.release(claim))?;
        Ok(claim)
    }

    /// Counts a mismatch that has got its own key, and marks its hook. Fails if the node has no room for it.
    pub(super) fn mark_mismatch(
        &self,
        hook: &mut NewHook,
        dedupe: &Dedupe,
        mismatch: Mismatch,
        decision: Option<&Decision>,
    ) -> Result<(), NotStored> {
        self.observer.mismatched(hook.source.index);
        let has_room = self.has_room_for_mismatch(hook);
        log(hook, &dedupe.key, mismatch, has_room);
        let counts = &hook.source.counts.keys;
        if !has_room {
            (counts.refused_mismatches).add_example(self.host.wall_ms(), mismatch.original);
            return Err(NotStored::Unavailable(Outcome::StoreFull));
        }
        let is_skipped = |sink| decision.is_some_and(|decision| decision.skips(sink));
        if (0..hook.source.sinks.len()).all(is_skipped) && !hook.is_unwanted() {
            (counts.unwanted_mismatches).add_example(self.host.wall_ms(), hook.id);
        }
        let tags = hook.tags.get_or_insert_default();
        (tags.mismatch_of, tags.bare_key) = (Some(mismatch.original), None);
        Ok(())
    }

    /// Replaces `dedupe` with the key of a mismatch. The request may be a resend, so under `retry.on_duplicate`
    /// this also replays the dead letters of the first hook.
    pub(super) async fn rekey(&self, hook: &NewHook, dedupe: &mut Dedupe, mismatch: Mismatch) {
        self.revive(hook, mismatch.original);
        let key = self
            .key_of_mismatch(hook, &dedupe.key, mismatch.difference)
            .await;
        dedupe.hash = self.hash_of(&hook.source, &key);
        dedupe.key = key;
    }

    async fn key_of_mismatch(
        &self,
        hook: &NewHook,
        key: &DedupeKey,
        difference: Difference,
    ) -> DedupeKey {
        let (source, request, host) = (&hook.source, &hook.request, &*self.host);
        if difference == Difference::Url {
            return key.of_mismatch(Url::of(source, request.head().target()).hash().as_bytes());
        }
        if let Some((element, rule)) = hook.element().zip(source.split())
            && let Some(hash) = element.hash(rule, host).await
        {
            return key.of_mismatch(hash.as_bytes());
        }
        let query = source.endpoint.query_as_body(request);
        let body = query.as_deref().unwrap_or(&request.body);
        let plan = KeyPlan::BodySha256;
        // An empty body has no hash.
        let hash = plan
            .extract(|_| Lookup::Absent, body, || yield_if_due(host))
            .await;
        key.of_mismatch(hash.as_ref().map_or(b"empty", DedupeKey::as_bytes))
    }
}

fn log(hook: &NewHook, key: &DedupeKey, mismatch: Mismatch, is_kept: bool) {
    let (part, remedy) = match mismatch.difference {
        Difference::Body => (
            "body",
            "change the source's dedupe key, or set dedupe.on_mismatch: ignore",
        ),
        Difference::Url => ("URL", "set the source's dedupe.per_url"),
    };
    let fate = match is_kept {
        true => "is kept as a dead letter",
        false => "gets 503, because the node has no room to keep it as a dead letter",
    };
    ankusa_limits::log_limited!(
        warn,
        LOG_INTERVAL,
        tenant = %hook.source.tenant.escape_ascii(),
        source = %hook.source.name.escape_ascii(),
        key = %String::from_utf8_lossy(key.as_bytes()),
        original = %mismatch.original,
        "a request with a known dedupe key and another {part} {fate}; {remedy}"
    );
}
