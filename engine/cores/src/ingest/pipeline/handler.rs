//! Connects the pipeline to the HTTP server: routes a request, and checks its head before the body is read.
//!
//! A request's *head* is its request line and its headers.
//!
//! A request that is refused here has taken no memory for its body. Only what the head shows is checked: the path, the
//! method, the announced length, the client's rate limit, and a credential in a header. Runs on the request's core.
//!
//! `refuse` records a refused request to a source in the metrics, the report and the log, and returns its response.
//! `refuse_unrouted` and `refuse_path` do that for a request without a source.

use std::net::IpAddr;
use std::rc::Rc;

use ankusa_limits::budget::Amount;
use ankusa_net::server::{
    ConnectFailure, Handler, Head, HeadDecision, Refusal as HttpError, Request, Response, Unserved,
};
use ankusa_wal::Disk;

use super::refusal::{Kind, Refusal, Unrouted};
use super::{Admitted, Ingest};
use crate::ingest::marks::Origin;
use crate::ingest::sources::{Route, Source};
use crate::ingest::{answers, handshake};

impl<D: Disk> Ingest<D> {
    /// Checks the method, the announced length and the client's rate limit for a request to a source.
    fn admit(&self, head: &Head<'_>, source: Rc<Source>) -> HeadDecision<Admitted> {
        let refuse =
            |kind| HeadDecision::Refuse(self.refuse(Refusal::at_head(kind, &source, head)));
        let endpoint = &source.endpoint;
        let bytes_max = match head.method() {
            method if endpoint.accepts(method) => {
                endpoint.body_bytes_max(self.limits.get().body_bytes_max)
            }
            b"HEAD" => return HeadDecision::Refuse(answers::source_exists()),
            // A *handshake* is a request with which a provider validates the endpoint. It may use another method than
            // the hooks.
            method if endpoint.has_handshake(method) => handshake::BODY_BYTES_MAX as u64,
            _ => return refuse(Kind::WrongMethod),
        };
        let of_tenant = self
            .services
            .limiter
            .as_ref()
            .and_then(|l| l.body_bytes_max(&source));
        let bytes_max = bytes_max.min(of_tenant.unwrap_or(u64::MAX));
        if head.content_length().is_some_and(|bytes| bytes > bytes_max) {
            return refuse(Kind::TooLarge { limit: bytes_max });
        }
        let announced = Amount::new(1, head.content_length().unwrap_or(0));
        if let Err(limited) = self.check(|l| l.charge_address(&source, head.peer().ip(), announced))
        {
            return refuse(Kind::AddressLimit(limited));
        }
        // If the head alone shows that verification will fail, a large body is not read.
        if let Some(reason) = source.rejects_head(head, &*self.host) {
            return refuse(Kind::Unverified(reason));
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
        let without_body = |admitted| HeadDecision::Body {
            bytes_max: 0,
            admitted,
        };
        let refusal = match route {
            Route::Source(source) => return self.admit(head, source),
            Route::Health | Route::Ready if !matches!(head.method(), b"GET" | b"HEAD") => {
                let refusal = Unrouted::WrongMethod { allow: "GET, HEAD" };
                return HeadDecision::Refuse(self.refuse_unrouted(refusal));
            }
            Route::Health => return without_body(Admitted::Health),
            Route::Ready => return without_body(Admitted::Ready),
            _ if self.sources.borrow().may_be_unread(head.path()) => Unrouted::UnreadSource,
            Route::NotFound => Unrouted::NotFound,
            _ if head.method() != b"POST" => Unrouted::WrongMethod { allow: "POST" },
            _ if head.content_length().is_some_and(|n| n > limit) => {
                Unrouted::Http(HttpError::BodyTooLarge { limit })
            }
            Route::UnknownSource => Unrouted::UnknownSource,
        };
        HeadDecision::Refuse(self.refuse_path(refusal, head, &route))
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
            self.refuse(Refusal {
                kind: Kind::Unreadable(HttpError::BodyTooLarge { limit }),
                source,
                // The head is no longer available, so assume that the provider sent the request. `Marked` means that a
                // request looks like a hook of the provider, so its refusal adds a gap to the report.
                origin: Origin::Marked,
                head: None,
                client: None,
                body_bytes: None,
                body: None,
                micros: 0,
            });
        }
    }

    /// The memory that parsing `body` for its verification can take. The server counts it against its memory limit.
    fn verification_bytes(&self, admitted: &Admitted, body: &[u8]) -> u64 {
        match admitted {
            Admitted::Hook(source) => source.verification_bytes(body),
            Admitted::Health | Admitted::Ready => 0,
        }
    }

    /// Records that the server has closed a request or connection to make room for others, or that a TLS handshake
    /// or a PROXY protocol header has failed.
    fn unserved(&self, cause: Unserved, client: IpAddr, is_client_verified: bool) {
        self.record_unserved(cause, client, is_client_verified);
    }

    fn connect_failed(&self, failure: ConnectFailure, client: IpAddr) {
        self.traffic.connect_failed(failure, client);
    }

    fn expects_path(&self, path: &[u8]) -> bool {
        matches!(self.sources().route(path), Route::Source(_))
    }

    fn head_too_large(&self, limit: ankusa_net::server::HeadLimit) -> Response {
        self.refuse_unrouted(Unrouted::HeadTooLarge(limit))
    }

    fn unreadable(&self, head: &Head<'_>, error: HttpError) {
        let route = self.sources.borrow().route(head.path());
        if let Route::Source(source) = route {
            self.refuse(Refusal::at_head(Kind::Unreadable(error), &source, head));
        }
    }

    fn refusal(&self, error: HttpError) -> Response {
        self.refuse_unrouted(Unrouted::Http(error))
    }
}
