//! The steps between a complete request and its commit: verification, the limits, and the hook's ID.
//!
//! A request ends in one of four ways: it is committed, put in quarantine, answered as a *handshake*, or refused. A
//! handshake is a request with which a provider validates the endpoint. Every refusal leaves through
//! [`super::refusal`], so that all its records agree. The rate limits of the source and its tenant are charged only
//! after the verification, so that a stranger cannot use them up. The exception is a source that accepts failed
//! requests as flagged, because those are charged too.
//!
//! A request's `Origin` says what is known about its sender. One that fails verification is *marked* if it looks like
//! a hook of the provider, for example because it has the signature header, and is otherwise *stray*.
//!
//! Runs on the request's core.

use std::rc::Rc;

use ankusa_limits::budget::Amount;
use ankusa_net::server::{Request, Response};
use ankusa_runtime::metrics::IngestOutcome as Outcome;
use ankusa_syntax::{TEST_AGENT, hops};
use ankusa_wal::hook::Verification;
use ankusa_wal::{Disk, HookId};
use bytes::Bytes;

use super::Ingest;
use super::accept::NewHook;
use super::refusal::{Kind, Refusal};
use super::reply::Answer;
use crate::ingest::limits::Limited;
use crate::ingest::marks::Origin;
use crate::ingest::quarantine::Entry;
use crate::ingest::screen::Screening;
use crate::ingest::sources::Source;
use crate::ingest::success::Received;
use crate::ingest::verify::Reason;
use crate::ingest::{answers, fingerprint};

/// The response to a stored request or a provider's handshake, or why the request is refused.
type Decided = Result<(Option<Outcome>, Response), Kind>;

/// Converts the result of a commit or of the quarantine into an error if it is a refusal. `was_kept` says that
/// `on_intake_down: keep` has stored the request although it is refused.
fn if_stored(answer: (Option<Outcome>, Response), was_kept: bool) -> Decided {
    match answer {
        (None | Some(Outcome::Committed | Outcome::Duplicate | Outcome::Quarantined), _) => {
            Ok(answer)
        }
        (Some(outcome), response) => Err(not_stored(outcome, response, was_kept)),
    }
}

fn not_stored(outcome: Outcome, response: Response, was_kept: bool) -> Kind {
    Kind::NotStored {
        outcome,
        response: Box::new(response),
        was_kept,
    }
}

impl<D: Disk> Ingest<D> {
    pub(super) async fn hook(&self, request: &mut Request, source: Rc<Source>) -> Response {
        let (started_us, client) = (self.host.mono_us(), request.peer.ip());
        // While this core's deliveries are behind, the request waits, so that the core does not accept faster than it
        // delivers.
        if let Some(throttle) = &self.services.throttle {
            throttle.admit(started_us).await;
        }
        let is_test = request.head().header("user-agent") == Some(TEST_AGENT.as_bytes());
        let (mut reply, mut filled) = (None, None);
        let mut origin = Origin::Marked;
        let decided = self
            .decide(
                request,
                Rc::clone(&source),
                started_us,
                &mut origin,
                &mut reply,
                &mut filled,
            )
            .await;
        let micros = self.host.mono_us().saturating_sub(started_us);
        let mut response = match decided {
            Ok((None, response)) => response,
            Ok((Some(Outcome::Quarantined), response)) => {
                self.observer
                    .ended(source.index, Outcome::Quarantined, micros);
                self.traffic.quarantined(&source, origin != Origin::Stray);
                response
            }
            Ok((Some(outcome), response)) => {
                self.observer.ended(source.index, outcome, micros);
                self.traffic.accepted(&source, started_us, is_test);
                source.endpoint.success(response, filled)
            }
            Err(kind) => {
                // Pass the request's content on only if it failed verification. In the other cases, the commit may
                // already have moved the content out of `request`.
                let request = matches!(kind, Kind::Unverified(_)).then_some(&*request);
                self.refuse(Refusal {
                    kind,
                    source: &source,
                    origin,
                    head: request.map(Request::head),
                    client: Some(client),
                    body_bytes: request.map(|request| request.body.len() as u64),
                    body: request.map(|request| &request.body[..]),
                    micros,
                })
            }
        };
        // Wait for the sink's reply only now, because the metrics above measure the node and not the consumer.
        if let Some(pending) = reply
            && let Some(of_sink) = Box::pin(pending.wait(&*self.host)).await
        {
            response = of_sink;
        }
        // At a limit on memory or connections, the HTTP server closes the connections of verified clients last.
        response.set_verified(origin == Origin::Verified);
        response
    }

    /// Verifies the request and stores it. Sets `origin` to what is known about the sender. Sets `reply` if the request
    /// is stored and its response depends on a sink, and `filled` to the body of a success response that has placeholders.
    async fn decide(
        &self,
        request: &mut Request,
        source: Rc<Source>,
        started_us: u64,
        origin: &mut Origin,
        reply: &mut Option<Answer>,
        filled: &mut Option<Bytes>,
    ) -> Decided {
        let ip = request.peer.ip();
        if let Err(limited) = self.charge_chunked_body(request, &source) {
            *origin = source.origin_of(request);
            return Err(Kind::AddressLimit(limited));
        }
        let received_at_ms = self.host.wall_ms();
        let hasher = self.services.hasher.as_ref();
        let screening =
            source.screen_with(request, received_at_ms / 1000, Some(&*self.host), hasher);
        let (verification, secret_index) = match screening.await {
            Screening::Store {
                verification,
                secret_index,
            } => {
                *origin = Origin::Verified;
                self.services.gaps.verified(ip);
                self.answer_challenge(&source, request);
                (verification, secret_index)
            }
            Screening::Flag(reason) => {
                self.report_failure(&source, ip, reason);
                *origin = source.origin_of(request);
                (Verification::Flagged, None)
            }
            Screening::Quarantine(reason) => {
                // Boxed, so that its state does not enlarge the future of every other request.
                let held = self.quarantine(request, &source, received_at_ms, reason, origin, reply);
                return if_stored(Box::pin(held).await, false);
            }
            Screening::Reject(reason) => {
                *origin = source.origin_of(request);
                return Err(Kind::Unverified(reason));
            }
            Screening::Respond(response) if response.status() == 413 => {
                return Err(Kind::TooManyValues);
            }
            Screening::Respond(response) => return Ok((None, *response)),
            Screening::Unavailable => return Err(Kind::ProviderUnavailable),
            Screening::Closed => return Err(Kind::Closed),
        };
        self.admit_verified(request, &source)?;
        if let Some(template) = &source.endpoint.template {
            let secrets = source.endpoint.config.verify.secrets();
            let received = Received {
                request,
                at_ms: received_at_ms,
                secret: secret_index.and_then(|index| secrets.get(index)),
            };
            // Boxed, so that its state does not enlarge the future of every other request.
            *filled =
                Some(Box::pin(template.fill(received, &self.request_turns, &*self.host)).await);
        }
        let query = source.endpoint.query_as_body(request);
        let random = self
            .random_for(&source, query.as_deref().unwrap_or(&request.body))
            .await;
        let (id, _order_token) = self.mint_id(&source, received_at_ms, random);
        let mut hook = NewHook::received(
            request,
            &source,
            id,
            received_at_ms,
            verification,
            started_us,
        );
        let answer = match source.split() {
            // Boxed, so that its state does not enlarge the future of every other request.
            Some(rule) => Box::pin(self.accept_batch(&mut hook, rule, &mut |_| true)).await,
            None if source.reply_rule().is_some() => {
                Box::pin(self.accept_for_reply(&mut hook, reply)).await
            }
            None => self.accept(&mut hook).await,
        };
        if_stored(answer, hook.was_kept)
    }

    /// Charges a body without a `Content-Length` to the rate limit of its client's address. Its size was not known
    /// before it was read.
    fn charge_chunked_body(&self, request: &Request, source: &Source) -> Result<(), Limited> {
        if request.head().content_length().is_some() {
            return Ok(());
        }
        let amount = Amount::new(0, request.body.len() as u64);
        self.check(|limiter| limiter.charge_address(source, request.peer.ip(), amount))
    }

    /// Checks for a delivery loop, in which a sink leads back to a source. Also checks for room in the store, and the
    /// rate limits of the source and its tenant. This follows the verification, so that a rejected request can neither
    /// make `status` report a loop nor use up those limits.
    #[inline]
    fn admit_verified(&self, request: &Request, source: &Source) -> Result<(), Kind> {
        if hops::of(request.head().headers()) > hops::MAX {
            return Err(Kind::DeliveryLoop);
        }
        if let Err(refusal) = self.commit.admit() {
            let outcome = match refusal {
                ankusa_wal::Refusal::Full => Outcome::StoreFull,
                _ => Outcome::StoreUnavailable,
            };
            return Err(not_stored(outcome, self.unavailable(outcome).1, false));
        }
        let bytes = request.body.len() as u64;
        self.check(|limiter| limiter.charge(source, request.peer.ip(), bytes))
            .map_err(|limited| not_stored(Outcome::RateLimited, answers::limited(limited), false))
    }

    /// The ID of a new hook. For a source with an ordered sink it comes from the node's counter, so that the IDs of all
    /// cores show the order of arrival. The caller keeps the token until the hook is committed or refused. While a
    /// token exists, the counter does not follow a clock that is set back, so no later hook gets a lower ID.
    #[inline]
    fn mint_id(
        &self,
        source: &Source,
        received_at_ms: u64,
        random: u64,
    ) -> (HookId, Option<impl Sized + use<'_, D>>) {
        match &self.services.order {
            Some(order) if source.keeps_order && !ankusa_wal::planted!(OrderByCoreIds) => {
                let (stamp, token) = order.mint(received_at_ms, (random >> 56) as u8);
                (self.minter.with_stamp(stamp, random), Some(token))
            }
            _ => (self.minter.mint(received_at_ms, random), None),
        }
    }

    /// Puts a request that failed verification in quarantine.
    async fn quarantine(
        &self,
        request: &Request,
        source: &Rc<Source>,
        received_at_ms: u64,
        reason: Reason,
        origin: &mut Origin,
        reply: &mut Option<Answer>,
    ) -> (Option<Outcome>, Response) {
        let reason = self.report_failure(source, request.peer.ip(), reason);
        *origin = source.origin_of(request);
        let is_stray = *origin == Origin::Stray;
        let Some(quarantine) = &self.services.quarantine else {
            return self.unavailable(Outcome::StoreUnavailable);
        };
        // Always put the body's checksum into the ID, because the source may have a dedupe key by the time the hook is
        // released.
        let query = source.endpoint.query_as_body(request);
        let body = query.as_deref().unwrap_or(&request.body);
        let random = fingerprint::random_bits(&*self.host, body).await;
        let id = self.minter.mint(received_at_ms, random);
        let entry = Entry {
            id,
            received_at_ms,
            size: request.body.len() as u64,
            tenant: &source.tenant,
            source: &source.name,
            reason: reason.as_bytes(),
            is_copy: false,
            is_stray,
            is_decision: self.is_decision(source, request).await,
        };
        match quarantine.store(request, source, entry).await {
            Outcome::Quarantined => {
                if let Some(arrivals) = &self.services.arrivals {
                    arrivals.quarantined(id, source, &request.body, reason);
                }
                if entry.is_decision {
                    *reply = Some(Answer::Decision(None));
                }
                (Some(Outcome::Quarantined), answers::quarantined(id, reason))
            }
            refused => self.unavailable(refused),
        }
    }

    /// Random bits for an ID. If the hook may have a dedupe key, they include a checksum of the body. A later request
    /// with that key can then be compared with this body from the ID alone.
    async fn random_for(&self, source: &Source, body: &[u8]) -> u64 {
        match source.dedupe {
            Some(_) => fingerprint::random_bits(&*self.host, body).await,
            None => self.host.random(),
        }
    }
}
