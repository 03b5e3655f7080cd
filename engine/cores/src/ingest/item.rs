//! A verified request during its commit, and the selection of its headers that is stored.
//!
//! The request's task and the shard's committer share one [`IngestItem`]. The committer encodes the hook from it, and
//! *settles* it with a *verdict*, the result of the commit, which wakes the request's task.
//!
//! A *claim* reserves the hook's dedupe key during the commit. Once the hook is queued, the item keeps or frees that
//! key according to the verdict, even if the client has disconnected. In `dual` mode, a hook is *carried* if one of its
//! two copies has failed and the node keeps trying to make it. Runs on the request's core.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use ankusa_commit::claims::{Claim, ClaimStore, Committing, KeyHash};
use ankusa_commit::group::{Item, LogHalf, OutageShare, StoredState, Verdict};
use ankusa_net::server::{Head, Request};
use ankusa_routing::Skipped;
use ankusa_routing::dedupe::DedupeKey;
use ankusa_syntax::{CREDENTIAL, DECISION_MARK, EVENT_SINKS, TEST_MARK, same_name};
use ankusa_wal::format::filter_mark::FilterMark;
use ankusa_wal::format::mismatch;
use ankusa_wal::hook::{Headers, HookDraft, HookExtra, Verification};
use ankusa_wal::{HookId, Host, Seq, SinkNo, planted};
use smallvec::SmallVec;

use super::element::Element;
use super::headers::{HopByHop, is_kept};
use super::sources::Source;
use super::tags::Tags;
use super::urls::UrlCheck;

/// An upper bound on the fixed part of a record, which excludes the head, the body and the names.
const RECORD_FIXED_BYTES: usize = 256;

/// A hook's dedupe key and its time to live.
pub(crate) struct Dedupe {
    /// The key.
    pub key: DedupeKey,
    /// The keyed hash of the key.
    pub hash: KeyHash,
    /// The time to live in seconds.
    pub ttl_s: u32,
    pub(super) url: UrlCheck,
}

/// A hook between its claim and its response.
pub(crate) struct IngestItem {
    /// The hook's id.
    pub id: HookId,
    pub(super) request: Request,
    pub(super) received_at_ms: u64,
    pub(super) source: Rc<Source>,
    pub(super) skipped: Skipped,
    pub(super) kept: HeaderSet,
    pub(super) tags: Option<Box<Tags>>,
    pub(super) dedupe: Option<Dedupe>,
    pub(super) verification: Verification,
    pub(super) is_kept_in_outage: bool,
    /// Whether the hook is being released from quarantine.
    pub(super) is_from_quarantine: bool,
    pub(super) claim: Option<Claim>,
    pub(super) claims: Rc<dyn ClaimStore>,
    /// The part of the shard's commit that publishes to the intake log. Set only in `dual` mode.
    pub(super) log: Option<Rc<dyn LogHalf>>,
    pub(super) host: Rc<dyn Host>,
    /// When the hook became durable on this node.
    pub(super) durable_us: Cell<Option<u64>>,
    pub(super) verdict: Cell<Option<Verdict>>,
    /// When the verdict was set.
    pub(super) decided_us: Cell<u64>,
    /// The hook's number within its shard. Set together with the verdict of a committed hook.
    pub(super) seq: Cell<Seq>,
    /// Whether the hook is carried, and the intake log has it. Set together with the verdict.
    pub(super) is_carried_in_log: Cell<bool>,
    pub(super) waker: RefCell<Option<Waker>>,
}

impl IngestItem {
    /// Waits for the verdict that determines the response.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect: the commit continues and settles the claim.
    pub(crate) async fn verdict(&self) -> Verdict {
        poll_fn(|cx| match self.verdict.get() {
            Some(verdict) => Poll::Ready(verdict),
            None => {
                let mut waker = self.waker.borrow_mut();
                if !waker.as_ref().is_some_and(|w| w.will_wake(cx.waker())) {
                    *waker = Some(cx.waker().clone());
                }
                Poll::Pending
            }
        })
        .await
    }

    pub(super) fn deciding_sink(&self) -> Option<&str> {
        self.tags.as_ref().filter(|tags| tags.is_decision)?;
        Some(&self.source.reply_rule_for(self.skipped)?.sink_name)
    }

    pub(super) fn is_mismatch(&self) -> bool {
        self.tags
            .as_ref()
            .is_some_and(|tags| tags.mismatch_of.is_some())
    }

    pub(super) fn filter_mark(&self) -> Option<FilterMark> {
        self.tags.as_ref()?.filter_mark
    }

    fn now_s(&self) -> u32 {
        (self.host.steady_ms() / 1000) as u32
    }

    fn respond(&self, verdict: Verdict) {
        if self.verdict.get().is_none() {
            self.verdict.set(Some(verdict));
            // Without an intake log, a durable hook gets its verdict in the same step.
            let known_us = self.durable_us.get().filter(|_| self.log.is_none());
            self.decided_us
                .set(known_us.unwrap_or_else(|| self.host.mono_us()));
            if let (Some(test), Verdict::Committed) = (&self.source.test, verdict) {
                test.first_id.get_or_init(|| self.id);
            }
            if let Some(waker) = self.waker.borrow_mut().take() {
                waker.wake();
            }
        }
    }
}

/// Some headers of a request, as one bit for each.
#[derive(Clone, Copy)]
pub(super) struct HeaderSet([u64; ankusa_net::server::head::HEADERS_MAX / 64]);

impl HeaderSet {
    /// The headers to store. Excludes the header that carries the source's secret. Also excludes the headers that
    /// `Connection` lists, which could not be identified later because `Connection` is not stored.
    pub(super) fn kept(request: &Request, source: &Source) -> HeaderSet {
        let (head, mut set) = (request.head(), HeaderSet(Default::default()));
        let (credential, hop_by_hop) = (
            source.verifier.credential_header(),
            HopByHop::of(head.headers()),
        );
        for (at, (name, _)) in head.headers().enumerate() {
            let is_dropped = credential.is_some_and(|other| same_name(name, other.as_bytes()))
                || hop_by_hop.names(name);
            set.0[at / 64] |= u64::from(is_kept(name) && !is_dropped) << (at % 64);
        }
        set
    }
}

/// The headers to store.
pub(super) struct Kept<'a> {
    head: Head<'a>,
    set: HeaderSet,
    source: &'a Source,
    tags: Option<&'a Tags>,
    deciding_sink: Option<&'a str>,
}

impl<'a> Kept<'a> {
    pub(super) fn of(request: &'a Request, source: &'a Source) -> Kept<'a> {
        Kept::new(request, source, HeaderSet::kept(request, source))
    }

    /// Like `of`, for a caller that already has `set`, the result of [`HeaderSet::kept`].
    pub(super) fn new(request: &'a Request, source: &'a Source, set: HeaderSet) -> Kept<'a> {
        Kept {
            head: request.head(),
            set,
            source,
            tags: None,
            deciding_sink: None,
        }
    }

    /// Adds the headers that the node derives from `tags`: those of one part of a split request, and the *marks*,
    /// which record that a hook is special, such as a decision or a mismatch.
    pub(super) fn with(self, tags: Option<&'a Tags>) -> Kept<'a> {
        Kept { tags, ..self }
    }
}

impl Headers for Kept<'_> {
    fn visit(&self, each: &mut dyn FnMut(&[u8], &[u8])) {
        if let Some(tags) = self.tags {
            // Each of these two marks must be the first header. A *decision* is a request whose provider waits for
            // the consumer's answer. A *mismatch* has the dedupe key of another hook, but another body or URL. A
            // decision has no dedupe key, so no hook has both marks.
            if let Some(name) = self.deciding_sink {
                each(DECISION_MARK, name.as_bytes());
            } else if let Some(original) = tags.mismatch_of
                && !planted!(MismatchIsDelivered)
            {
                let mut text = [0; 36];
                original.write_text(&mut text);
                each(mismatch::MARK, &text);
            }
            if let Some(mark) = tags.filter_mark {
                each(mark.name(), FilterMark::VALUE);
            }
            if !tags.event_sinks.is_empty() {
                each(EVENT_SINKS, tags.event_sinks.as_bytes());
            }
        }
        for (at, (name, value)) in self.head.headers().enumerate() {
            if self.set.0[at / 64] >> (at % 64) & 1 == 1 {
                each(name, value);
            } else if self.source.stores_credential(name) {
                each(CREDENTIAL, &[name, b":", value].concat());
            }
        }
        if self.source.test.is_some() {
            each(TEST_MARK, b"true");
        }
        if let Some(element) = self.tags.and_then(|tags| tags.element.as_ref()) {
            element.visit(each);
        }
    }
}

impl Item for IngestItem {
    fn draft(&self, f: &mut dyn FnMut(&HookDraft<'_>)) {
        let head = self.request.head();
        let headers = Kept {
            head,
            set: self.kept,
            source: &self.source,
            tags: self.tags.as_deref(),
            deciding_sink: self.deciding_sink(),
        };
        let kept: SmallVec<SinkNo, 64>;
        let sinks = if self.skipped.is_empty() {
            &self.source.sinks[..]
        } else {
            kept = self.skipped.keep(&self.source.sinks).copied().collect();
            &kept[..]
        };
        f(&HookDraft {
            id: self.id,
            received_at_ms: self.received_at_ms,
            tenant: &self.source.tenant,
            source: &self.source.name,
            method: head.method(),
            target: &self.source.endpoint.stored_target(head.target()),
            headers: &headers,
            content_type: head.header("content-type").unwrap_or_default(),
            body: &self.request.body,
            dedupe_key: self.dedupe.as_ref().map(|d| d.key.as_bytes()),
            dedupe_ttl_s: self.dedupe.as_ref().map_or(0, |d| d.ttl_s),
            verification: self.verification,
            client: self.request.peer,
            extra: HookExtra {
                sinks,
                dedupe_hash: self.dedupe.as_ref().map(|d| d.hash.0),
                archive: self.source.archive,
                log: self.log.is_some() && self.wants_log(),
            },
        });
    }

    fn record_bytes(&self) -> usize {
        // IMPORTANT: this must be an upper bound, or the hook may not fit the WAL write that was sized for it. A header
        // has at least three bytes of overhead in the request, and eight in the record, so `per_header` adds the
        // difference.
        let head = self.request.head_bytes().len();
        let headers = self.request.head().headers().count();
        let element = self.tags.as_ref().and_then(|tags| tags.element.as_ref());
        let per_header = match self.source.stores_credentials {
            true => 6 + CREDENTIAL.len(),
            false => 5,
        };
        RECORD_FIXED_BYTES
            + head
            + per_header * headers
            + self
                .source
                .test
                .as_ref()
                .map_or(0, |_| 12 + TEST_MARK.len())
            + self
                .deciding_sink()
                .map_or(0, |name| 8 + DECISION_MARK.len() + name.len())
            + (self.tags.as_ref()).map_or(0, |tags| 8 + EVENT_SINKS.len() + tags.event_sinks.len())
            + usize::from(self.is_mismatch()) * (8 + mismatch::MARK.len() + 36)
            + (self.filter_mark()).map_or(0, |mark| 8 + mark.name().len() + FilterMark::VALUE.len())
            + element.map_or(0, Element::record_bytes)
            + self.request.body.len()
            + self.source.tenant.len()
            + self.source.name.len()
            + 2 * self.source.sinks.len()
            + self.dedupe.as_ref().map_or(0, |d| d.key.as_bytes().len())
    }

    fn wants_log(&self) -> bool {
        // A hook that every sink skips is published to the intake log too, because its archive entry and dedupe key
        // must survive the loss of the host.
        self.source.archive || !self.source.sinks.is_empty()
    }

    fn outage_share(&self) -> Option<OutageShare> {
        let is_retried = self.source.endpoint.config.keeps_only_keyed;
        self.is_kept_in_outage.then_some(match is_retried {
            true => OutageShare::Eighth,
            false => OutageShare::Half,
        })
    }

    fn is_background(&self) -> bool {
        self.is_from_quarantine
    }

    fn prefetch(&self) {
        if let Some(claim) = &self.claim {
            self.claims.prefetch(claim.key);
        }
    }

    fn durable(&self) {
        self.durable_us.set(Some(self.host.mono_us()));
    }

    fn settle(&self, seq: Seq, verdict: Verdict, stored: StoredState) {
        self.seq.set(seq);
        self.is_carried_in_log
            .set(matches!(stored, StoredState::Carried { log: true, .. }));
        if let Some(claim) = self.claim {
            let now_s = self.now_s();
            let committing = Committing {
                claims: &*self.claims,
                log: self.log.as_deref(),
                claim,
                ttl_s: self.dedupe.as_ref().map_or(0, |dedupe| dedupe.ttl_s),
            };
            committing.settle(stored, now_s);
            if stored == StoredState::Complete
                && let Some(bare) = self.tags.as_ref().and_then(|tags| tags.bare_key.as_ref())
            {
                bare.keep(seq, now_s);
            }
        }
        self.respond(verdict);
    }

    fn cut(&self) {
        if let Some(claim) = self.claim {
            self.claims.release(claim);
        }
    }

    fn abandon(&self, verdict: Verdict) {
        self.respond(verdict);
    }
}
