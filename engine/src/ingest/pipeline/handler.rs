//! Routes a request and checks its head, before the body is read.

use std::net::IpAddr;
use std::rc::Rc;

use ankusa_net::internal::Unserved;
use ankusa_net::server::{Handler, Head, HeadDecision, Refusal, Request, Response};
use ankusa_wal::Disk;

use super::{Admitted, Ingest, Outcome};
use crate::ingest::arrivals::Refused;
use crate::ingest::gaps::Impact;
use crate::ingest::sources::{Route, Source};
use crate::ingest::{answers, handshake, refusals, traffic};
use crate::platform::budget::Amount;
use crate::platform::gaps::Cause;
use crate::platform::metrics::added::{AddedMetric, SourceRefusal};
use crate::platform::names::SourceId;

const NOT_ALLOWED: &str = "method_not_allowed";

/// The name of a refusal in the metrics and the history.
fn reason_of(refusal: Refusal) -> &'static str {
    match refusal {
        Refusal::Malformed(_) => "malformed_request",
        Refusal::HeadTooLarge => "headers_too_large",
        Refusal::BodyTooLarge { .. } => "payload_too_large",
        Refusal::Timeout => "request_timeout",
        Refusal::BodyCut => "body_read_failed",
        Refusal::Overload => "overload",
    }
}

impl<D: Disk> Ingest<D> {
    fn refuse(&self, word: &'static str, response: Response) -> HeadDecision<Admitted> {
        self.observer.refused(word);
        HeadDecision::Refuse(response)
    }

    /// Records a request for a path that no source has.
    fn note_not_found(&self, head: &Head<'_>, route: &Route) {
        refusals::log_not_found(head);
        let sources = self.sources();
        if !self.traffic.not_found(head, route, &sources.all) {
            return;
        }
        let cause = Cause::UnknownSource;
        self.sample_refusal(Refused {
            path: head.path(),
            ..Refused::at_head(head, None, "unknown_source", cause)
        });
        if traffic::is_signed(head) || sources.all.iter().any(|own| own.has_mark_in(head)) {
            let names = sources.intended(head.path());
            self.services
                .gaps
                .refused(&names, cause, self.host.wall_ms());
        }
    }

    /// Records a gap for a request to `source` that has a wrong method or cannot be read, unless it is stray.
    fn note_invalid(&self, head: &Head<'_>, source: &Source, reason: &'static str) {
        if source.is_stray_invalid(head) {
            return;
        }
        let cause = Cause::InvalidRequest;
        self.sample_uncounted(Refused::at_head(head, Some(source), reason, cause));
        let names = SourceId::lossy(&source.tenant, &source.name);
        self.services
            .gaps
            .refused(&names, cause, self.host.wall_ms());
    }

    /// Checks the method, the announced length and the client's rate limit for a request to a source.
    fn admit(&self, head: &Head<'_>, source: Rc<Source>) -> HeadDecision<Admitted> {
        let endpoint = &source.endpoint;
        let bytes_max = match head.method() {
            method if endpoint.accepts(method) => {
                endpoint.body_bytes_max(self.limits.get().body_bytes_max)
            }
            b"HEAD" => return HeadDecision::Refuse(answers::source_exists()),
            method if endpoint.has_handshake(method) => handshake::BODY_BYTES_MAX as u64,
            _ => {
                self.note_invalid(head, &source, NOT_ALLOWED);
                return self.refuse(NOT_ALLOWED, endpoint.with_allow(answers::wrong_method()));
            }
        };
        let of_tenant = self
            .services
            .limiter
            .as_ref()
            .and_then(|l| l.body_bytes_max(&source));
        let bytes_max = bytes_max.min(of_tenant.unwrap_or(u64::MAX));
        if head.content_length().is_some_and(|bytes| bytes > bytes_max) {
            let node_limit = self.limits.get().body_bytes_max;
            refusals::log_too_large(&source, head.content_length(), bytes_max, node_limit);
            let is_plausible = (traffic::is_signed(head) || !source.signs_in_headers())
                && source.rejects_head(head, &*self.host).is_none();
            (self.traffic).refused(&source, SourceRefusal::PayloadTooLarge, is_plausible);
            self.sample_refusal(Refused::at_head(
                head,
                Some(&source),
                "payload_too_large",
                Cause::TooLarge,
            ));
            return self.refuse("payload_too_large", answers::payload_too_large(bytes_max));
        }
        let announced = Amount::new(1, head.content_length().unwrap_or(0));
        if let Err(limited) = self.check(|l| l.charge_address(&source, head.peer().ip(), announced))
        {
            self.observer.ended(source.index, Outcome::RateLimited, 0);
            (self.traffic).refused(
                &source,
                SourceRefusal::RateLimited,
                traffic::is_signed(head),
            );
            self.sample_refusal(Refused::at_head(
                head,
                Some(&source),
                "rate_limited",
                Cause::RateLimited,
            ));
            return HeadDecision::Refuse(answers::limited(limited));
        }
        if let Some(reason) = source.rejects_head(head, &*self.host) {
            self.observer.ended(source.index, Outcome::Rejected, 0);
            return HeadDecision::Refuse(self.reject(
                &source,
                head,
                head.content_length(),
                reason,
                source.is_stray_head(head),
            ));
        }
        HeadDecision::Body {
            bytes_max,
            admitted: Admitted::Hook(source),
        }
    }
}

impl<D: Disk> Handler for Ingest<D> {
    type Admitted = Admitted;

    fn on_head(&self, head: &Head<'_>) -> HeadDecision<Admitted> {
        let limit = self.limits.get().body_bytes_max;
        let route = self.sources.borrow().route(head.path());
        if matches!(route, Route::NotFound | Route::UnknownSource) {
            self.note_not_found(head, &route);
        }
        let (admitted, bytes_max) = match route {
            Route::Source(source) => return self.admit(head, source),
            Route::NotFound => return self.refuse("not_found", answers::not_found()),
            Route::Health | Route::Ready if !matches!(head.method(), b"GET" | b"HEAD") => {
                return self.refuse(NOT_ALLOWED, answers::method_not_allowed("GET, HEAD"));
            }
            Route::Health => (Admitted::Health, 0),
            Route::Ready => (Admitted::Ready, 0),
            _ if head.method() != b"POST" => {
                return self.refuse(NOT_ALLOWED, answers::method_not_allowed("POST"));
            }
            _ if head.content_length().is_some_and(|n| n > limit) => {
                return self.refuse("payload_too_large", answers::payload_too_large(limit));
            }
            Route::UnknownSource => {
                return self.refuse("unknown_source", answers::unknown_source());
            }
        };
        HeadDecision::Body {
            bytes_max,
            admitted,
        }
    }

    async fn handle(&self, mut request: Request, admitted: Admitted) -> Response {
        match admitted {
            Admitted::Hook(source) => self.hook(&mut request, source).await,
            Admitted::Health => Response::fixed(200, self.health_body),
            Admitted::Ready => {
                let readiness = (self.ready)().await;
                let ready = readiness.ready && !self.closing.get();
                let status = if ready { 200 } else { 503 };
                let response = Response::json(status, format_args!("{}", readiness.body));
                if ready {
                    response
                } else {
                    response.retry_after(1)
                }
            }
        }
    }

    fn body_too_large(&self, admitted: &Admitted, limit: u64) {
        if let Admitted::Hook(source) = admitted {
            // The head is no longer available, so assume that the provider sent the request.
            (self.traffic).refused(source, SourceRefusal::PayloadTooLarge, true);
            self.sample_refusal(Refused::new(
                Some(source),
                "payload_too_large",
                Impact::Gap(Cause::TooLarge),
                None,
            ));
            refusals::log_too_large(source, None, limit, self.limits.get().body_bytes_max);
        }
    }

    fn verification_bytes(&self, admitted: &Admitted, body: &[u8]) -> u64 {
        match admitted {
            Admitted::Hook(source) => source.verification_bytes(body),
            Admitted::Health | Admitted::Ready => 0,
        }
    }

    fn unserved(&self, cause: Unserved, client: IpAddr, is_client_verified: bool) {
        let reason = refusals::unserved(cause, client);
        self.traffic.unserved(reason);
        let is_dropped = reason.is_limit() || cause == Unserved::HandshakeExpired;
        self.count_unserved(reason, is_dropped, is_client_verified);
        if is_dropped {
            self.services
                .gaps
                .dropped(client, is_client_verified, self.host.wall_ms());
        }
        if let Some(metrics) = &self.services.metrics {
            metrics.add_at(AddedMetric::IngestUnserved, reason as usize, 1);
        }
    }

    fn head_too_large(&self, limit: ankusa_net::internal::HeadLimit) -> Response {
        self.observer.refused("headers_too_large");
        refusals::head_too_large(limit)
    }

    fn unreadable(&self, head: &Head<'_>, refusal: Refusal) {
        let route = self.sources.borrow().route(head.path());
        if let Route::Source(source) = route {
            self.note_invalid(head, &source, reason_of(refusal));
        }
    }

    fn refusal(&self, refusal: Refusal) -> Response {
        self.observer.refused(reason_of(refusal));
        match refusal {
            Refusal::Malformed(doubt) => self.observer.malformed(doubt),
            Refusal::Timeout => refusals::log_timeout(),
            _ => {}
        }
        answers::refusal(refusal)
    }
}
