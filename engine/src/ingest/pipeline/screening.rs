//! Verifies a complete request, and then refuses it, quarantines it or gives it an id.

use std::net::IpAddr;
use std::rc::Rc;

use ankusa_net::internal::{set_verified, take_request};
use ankusa_net::server::{Head, Request, Response};
use ankusa_wal::Disk;
use ankusa_wal::hook::Verification;

use super::accept::NewHook;
use super::counts::Sender;
use super::reply::Answer;
use super::{Ingest, Outcome};
use crate::ingest::arrivals::Refused;
use crate::ingest::gaps::Impact;
use crate::ingest::screen::Screening;
use crate::ingest::sources::Source;
use crate::ingest::verify::{ADDRESS_NOT_ALLOWED, Reason};
use crate::ingest::{answers, fingerprint, traffic};
use crate::platform::budget::Amount;
use crate::platform::gaps::Cause;
use crate::platform::metrics::added::SourceRefusal;
use crate::syntax::hops;

/// What is known about a request, in case it is refused.
struct Known {
    sender: Sender,
    impact: Impact,
}

impl<D: Disk> Ingest<D> {
    pub(super) async fn hook(&self, request: &mut Request, source: Rc<Source>) -> Response {
        let (started_us, client) = (self.host.mono_us(), request.peer.ip());
        if let Some(throttle) = &self.services.throttle {
            throttle.admit(started_us).await;
        }
        let mut reply = None;
        let mut known = Known {
            sender: Sender::Unverified,
            impact: Impact::Gap(Cause::Refused),
        };
        let (outcome, response) = self
            .decide(
                request,
                Rc::clone(&source),
                started_us,
                &mut known,
                &mut reply,
            )
            .await;
        let Known { sender, impact } = known;
        let micros = self.host.mono_us().saturating_sub(started_us);
        if let Some(outcome) = outcome {
            self.observer.ended(source.index, outcome, micros);
            self.traffic.ended(&source, outcome, started_us);
        }
        // After the metrics, which measure the node and not the consumer.
        if let Some(pending) = reply
            && let Some(mut response) = Box::pin(pending.wait(&*self.host)).await
        {
            set_verified(&mut response, sender == Sender::Verified);
            return response;
        }
        let mut response = match outcome {
            Some(Outcome::Committed | Outcome::Duplicate) => source.endpoint.success(response),
            // A failed verification is sampled with its reason.
            None | Some(Outcome::Quarantined | Outcome::Rejected) => response,
            Some(refusal) => {
                self.sample_refusal(Refused {
                    sender,
                    ..Refused::new(Some(&source), refusal.word(), impact, Some(client))
                });
                response
            }
        };
        set_verified(&mut response, sender == Sender::Verified);
        response
    }

    /// Updates `known`, and sets `reply` if the request is stored and only a sink may answer it.
    async fn decide(
        &self,
        request: &mut Request,
        source: Rc<Source>,
        started_us: u64,
        known: &mut Known,
        reply: &mut Option<Answer>,
    ) -> (Option<Outcome>, Response) {
        let (ip, bytes) = (request.peer.ip(), request.body.len() as u64);
        if request.head().content_length().is_none()
            && let Err(limited) =
                self.check(|l| l.charge_address(&source, ip, Amount::new(0, bytes)))
        {
            known.impact = Impact::unless_stray(source.is_stray(request), Cause::RateLimited);
            return (Some(Outcome::RateLimited), answers::limited(limited));
        }
        let received_at_ms = self.host.wall_ms();
        let screening = source.screen(request, received_at_ms / 1000, Some(&*self.host));
        let verification = match screening.await {
            Screening::Store(verification) => {
                known.sender = Sender::Verified;
                self.services.gaps.verified(ip);
                verification
            }
            Screening::Flag(reason) => {
                self.report_failure(&source, ip, reason);
                known.impact = Impact::unless_stray(source.is_stray(request), Cause::Verification);
                Verification::Flagged
            }
            Screening::Quarantine(reason) => {
                let reason = self.report_failure(&source, ip, reason);
                let is_stray = source.is_stray(request);
                known.impact = Impact::unless_stray(is_stray, Cause::Verification);
                // Boxed, so that its state does not enlarge the future of every other request.
                return Box::pin(self.hold(
                    request,
                    &source,
                    received_at_ms,
                    reason,
                    is_stray,
                    reply,
                ))
                .await;
            }
            Screening::Reject(reason) => {
                let response = self.reject(
                    &source,
                    &request.head(),
                    Some(bytes),
                    reason,
                    source.is_stray(request),
                );
                return (Some(Outcome::Rejected), response);
            }
            Screening::Respond(response) => {
                if response.status() == 413 {
                    self.observer.refused("payload_too_large");
                    (self.traffic).refused(&source, SourceRefusal::PayloadTooLarge, true);
                    self.sample_refusal(Refused::new(
                        Some(&source),
                        "payload_too_large",
                        Impact::Gap(Cause::TooLarge),
                        Some(ip),
                    ));
                }
                return (None, *response);
            }
            Screening::Unavailable => {
                (self.traffic).refused(&source, SourceRefusal::ProviderUnavailable, true);
                self.sample_refusal(Refused {
                    sender: Sender::Unchecked,
                    ..Refused::new(
                        Some(&source),
                        "provider_unavailable",
                        Impact::Gap(Cause::ProviderKey),
                        Some(ip),
                    )
                });
                return (None, answers::provider_unavailable());
            }
        };
        // After the verification, so that a stranger cannot raise the problem.
        if hops::of(request.head().headers()) > hops::MAX {
            let refusal = SourceRefusal::DeliveryLoop;
            self.traffic.refused(&source, refusal, true);
            self.sample_refusal(Refused::new(
                Some(&source),
                refusal.word(),
                Impact::Gap(Cause::Refused),
                Some(ip),
            ));
            return (Some(Outcome::Rejected), answers::delivery_loop());
        }
        if let Err(refusal) = self.commit.admit() {
            let outcome = match refusal {
                ankusa_wal::Refusal::Full => Outcome::StoreFull,
                _ => Outcome::StoreUnavailable,
            };
            return self.unavailable(outcome);
        }
        if let Err(limited) = self.check(|l| l.charge(&source, ip, bytes)) {
            return (Some(Outcome::RateLimited), answers::limited(limited));
        }
        let query = source.endpoint.query_as_body(request);
        let random = self
            .random_for(&source, query.as_deref().unwrap_or(&request.body))
            .await;
        let id = self.minter.mint(received_at_ms, random);
        let mut hook = NewHook {
            request: take_request(request),
            source: Rc::clone(&source),
            id,
            is_released: false,
            received_at_ms,
            verification,
            started_us,
            tags: None,
            was_kept: false,
        };
        let answer = match source.split() {
            // Boxed, so that its state does not enlarge the future of every other request.
            Some(rule) => Box::pin(self.accept_batch(&mut hook, rule, &mut |_| true)).await,
            None if source.reply_rule().is_some() => {
                Box::pin(self.accept_for_reply(&mut hook, reply)).await
            }
            None => self.accept(&mut hook).await,
        };
        if hook.was_kept {
            known.impact = Impact::Kept;
        }
        answer
    }

    /// Counts a failed verification, and returns its 401.
    pub(super) fn reject(
        &self,
        source: &Rc<Source>,
        head: &Head<'_>,
        body_bytes: Option<u64>,
        reason: Reason,
        is_stray: bool,
    ) -> Response {
        let client = head.peer().ip();
        let reason = self.report_failure(source, client, reason);
        self.traffic.unverified(source, reason, head);
        self.sample_refusal(Refused {
            body_bytes,
            sender: Sender::unverified(traffic::is_plausible(reason, head)),
            ..Refused::new(
                Some(source),
                reason,
                Impact::unless_stray(is_stray, Cause::Verification),
                Some(client),
            )
        });
        answers::verification_failed(
            reason,
            source.verifier.scheme(),
            source.endpoint.has_empty_401(),
        )
    }

    /// Reports a failed verification to the observer, and returns its label.
    fn report_failure(&self, source: &Source, client: IpAddr, reason: Reason) -> &'static str {
        if source.endpoint.allows(client) {
            self.observer.verify_failed(source.index, reason);
            return reason.as_str();
        }
        self.observer.address_refused(source.index, client);
        ADDRESS_NOT_ALLOWED
    }

    /// Puts a request that failed verification in quarantine.
    async fn hold(
        &self,
        request: &Request,
        source: &Rc<Source>,
        received_at_ms: u64,
        reason: &'static str,
        is_stray: bool,
        reply: &mut Option<Answer>,
    ) -> (Option<Outcome>, Response) {
        let Some(quarantine) = &self.services.quarantine else {
            return self.unavailable(Outcome::StoreUnavailable);
        };
        // The source may have a dedupe key by the time the hook is released.
        let random = fingerprint::random_bits(&*self.host, &request.body).await;
        let id = self.minter.mint(received_at_ms, random);
        let stored = quarantine.store(request, source, id, received_at_ms, reason, is_stray);
        match stored.await {
            Outcome::Quarantined => {
                self.traffic.quarantined(source, reason, &request.head());
                if let Some(arrivals) = &self.services.arrivals {
                    arrivals.quarantined(id, source, &request.body, reason);
                }
                if self.is_decision(source, request).await {
                    *reply = Some(Answer::Decision(None));
                }
                (Some(Outcome::Quarantined), answers::quarantined(id, reason))
            }
            refused => self.unavailable(refused),
        }
    }

    /// Random bits for an id. If the hook may have a key, they include the body's fingerprint.
    async fn random_for(&self, source: &Source, body: &[u8]) -> u64 {
        match source.dedupe {
            Some(_) => fingerprint::random_bits(&*self.host, body).await,
            None => self.host.random(),
        }
    }
}
