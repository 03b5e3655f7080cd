//! Delays the report of a request that lacks Basic credentials, because its client may repeat it with
//! them.
//!
//! A refusal normally counts towards the warnings of `status`, and adds a *gap*, a period in which an
//! event may have been missed. But some clients send their credentials only after a 401, and then
//! nothing is missed. Such a 401 is a *challenge*:
//!
//! 1. Core 1 refuses a request without credentials. It responds and logs as usual, but delays the count
//!    for `status` and the gap.
//! 2. The client repeats the request with credentials, perhaps to core 2. That core marks the challenge
//!    as answered, in a table that all cores share.
//! 3. After `WAIT_US`, core 1 removes the challenge. It adds the count and the gap only if the
//!    challenge was not answered.
//!
//! Invariant: a verified request answers at most one challenge. Each core owns the queue of its own
//! challenges, and only that core uses it.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use ankusa_config::VerifyConfig;
use ankusa_net::server::Request;
use ankusa_runtime::gaps::{Cause, Gap, RequestKey};
use ankusa_runtime::metrics::SourceRefusal;
use ankusa_runtime::names::SourceId;
use ankusa_wal::Disk;

use super::{Kind, Refusal};
use crate::ingest::Ingest;
use crate::ingest::marks::Origin;
use crate::ingest::sources::Source;
use crate::ingest::verify::Reason;

/// How long a client has to repeat its request.
const WAIT_US: u64 = 5_000_000;
/// The limit on the waiting challenges of one core. Further refusals are recorded at once.
const WAITING_MAX: usize = 16_384;

struct Challenge {
    key: RequestKey,
    source: Rc<Source>,
    is_stray: bool,
    at_ms: u64,
    due_us: u64,
}

/// The refusals of one core that are not recorded yet, oldest first.
#[derive(Default)]
pub(in crate::ingest::pipeline) struct Waiting(RefCell<VecDeque<Challenge>>);

fn is_basic(source: &Source) -> bool {
    matches!(source.endpoint.config.verify, VerifyConfig::Basic { .. })
}

impl<D: Disk> Ingest<D> {
    /// If the refusal is a challenge, queues it and returns true. The caller must then leave its gap and its count
    /// for `status` to `end_challenges`.
    pub(super) fn defer_challenge(&self, refusal: &Refusal<'_>) -> bool {
        // Without the body, nothing would tell the repeated request from another event.
        let (Kind::Unverified(Reason::MissingSignature), Some(head), Some(body)) =
            (&refusal.kind, &refusal.head, refusal.body)
        else {
            return false;
        };
        let source = refusal.source;
        let client = head.peer().ip();
        let mut waiting = self.challenges.0.borrow_mut();
        let is_challenge =
            is_basic(source) && source.endpoint.allows(client) && source.test.is_none();
        if !is_challenge || waiting.len() >= WAITING_MAX {
            return false;
        }
        let key = RequestKey::new(client, head.target(), &source.event_headers(head), body);
        self.services
            .gaps
            .node
            .change_challenges(|all| all.add(key));
        waiting.push_back(Challenge {
            key,
            source: Rc::clone(source),
            is_stray: refusal.origin == Origin::Stray,
            at_ms: self.host.wall_ms(),
            due_us: self.host.mono_us() + WAIT_US,
        });
        true
    }

    /// Marks a challenge as answered, if this verified request repeats the refused one.
    #[inline]
    pub(in crate::ingest::pipeline) fn answer_challenge(&self, source: &Source, request: &Request) {
        let node = &self.services.gaps.node;
        if is_basic(source) && node.has_challenges.load(Ordering::Acquire) {
            let head = request.head();
            let key = RequestKey::new(
                request.peer.ip(),
                head.target(),
                &source.event_headers(&head),
                &request.body,
            );
            node.change_challenges(|all| all.answer(key));
        }
    }

    /// Ends the challenges whose time is up, and records those that were not answered. With `is_final`,
    /// which is set when the core stops, it ends all of them.
    ///
    /// A *stray* request has nothing that the source expects in a hook, such as a credential or a
    /// dedupe key. It is probably not from the provider, so it is counted but adds no gap.
    pub fn end_challenges(&self, is_final: bool) {
        let now_us = self.host.mono_us();
        let gaps = &self.services.gaps;
        let mut waiting = self.challenges.0.borrow_mut();
        let due = waiting.partition_point(|own| is_final || own.due_us <= now_us);
        for own in waiting.drain(..due) {
            if gaps.node.change_challenges(|all| all.end(own.key)) {
                continue;
            }
            self.traffic
                .refused(&own.source, SourceRefusal::MissingSignature, !own.is_stray);
            if !own.is_stray {
                let names = SourceId::lossy(&own.source.tenant, &own.source.name);
                gaps.add(&names, Gap::of_request(Cause::Verification, own.at_ms));
            }
        }
    }
}
