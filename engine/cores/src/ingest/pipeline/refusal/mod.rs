//! Describes each refused request as a [`Refusal`], and decides its response and its labels. [`record`] then writes the
//! metrics, counts and logs. Every refusal passes through here, so that those records agree.
//!
//! A request's *head* is its request line and its headers.
//!
//! A refusal's `Origin` says what is known about the sender. `Verified` has passed verification. `Marked` has not, but
//! has something that the source expects in a hook, such as a signature or the dedupe key. `Stray` has nothing of that,
//! and is probably not from the provider.
//!
//! Runs on the core that received the request. [`startup`] handles the requests that arrive before any core serves.

pub(super) mod challenge;
mod record;
pub(super) mod startup;

use std::net::IpAddr;
use std::rc::Rc;

use ankusa_net::server::{Head, HeadLimit, Refusal as HttpError, Response};
use ankusa_runtime::gaps::Cause;
use ankusa_runtime::metrics::{IngestOutcome as Outcome, SourceRefusal};

use super::counts::Sender;
use crate::ingest::answers;
use crate::ingest::limits::Limited;
use crate::ingest::marks::{Origin, is_signed};
use crate::ingest::sources::Source;
use crate::ingest::verify::Reason;

/// Why a request to a source is refused.
pub(super) enum Kind {
    WrongMethod,
    /// The announced body exceeds `limit`.
    TooLarge {
        limit: u64,
    },
    /// The body has too many values to be parsed for its verification.
    TooManyValues,
    /// The client's IP address has exceeded its rate limit.
    AddressLimit(Limited),
    Unverified(Reason),
    /// The verification needed a request to the provider, for example for its keys, and that has failed.
    ProviderUnavailable,
    /// The source is *closed*, because its verification settings would let anyone pass.
    Closed,
    /// Nodes have delivered this event too often, as its header `x-ankusa-hops` shows.
    DeliveryLoop,
    /// The commit, the quarantine or a tenant's limit has refused the request.
    NotStored {
        outcome: Outcome,
        response: Box<Response>,
        /// `on_intake_down: keep` has stored its hooks nevertheless.
        was_kept: bool,
    },
    /// The HTTP server cannot read the request. This variant only records the refusal for the source, and its response
    /// is not sent. If the server responds, it asks for the response separately, as an `Unrouted` refusal.
    Unreadable(HttpError),
}

/// Why a request is refused without a source.
#[derive(Clone, Copy)]
pub(super) enum Unrouted {
    NotFound,
    UnknownSource,
    /// The path may belong to a managed source that the node has not loaded yet. The request does not get 404, because
    /// many providers would not retry after that.
    UnreadSource,
    WrongMethod {
        allow: &'static str,
    },
    HeadTooLarge(HeadLimit),
    Http(HttpError),
}

/// A refused request to a source.
pub(super) struct Refusal<'a> {
    pub(super) kind: Kind,
    pub(super) source: &'a Rc<Source>,
    pub(super) origin: Origin,
    /// Set if the request was refused for its head, or failed verification.
    pub(super) head: Option<Head<'a>>,
    pub(super) client: Option<IpAddr>,
    pub(super) body_bytes: Option<u64>,
    /// Set if the request failed verification after its body was read.
    pub(super) body: Option<&'a [u8]>,
    /// The time since the body was received.
    pub(super) micros: u64,
}

/// How the records name a refusal.
struct Labels {
    /// The reason that the history shows.
    reason: &'static str,
    metric: Metric,
    /// The counter in `ankusa status`, which also selects the problem that it shows. If this is `None`, neither
    /// `status` nor `ankusa report` counts the request.
    counted_as: Option<SourceRefusal>,
    /// The cause of the *gap* that the refusal can add to the report. A gap is a period in which an event may have
    /// been missed.
    gap: Cause,
}

enum Metric {
    /// `ankusa_ingest_requests_total`.
    Requests(Outcome),
    /// `ankusa_ingest_refused_total`.
    Refused,
    None,
}

const NOT_ALLOWED: &str = "method_not_allowed";
const TOO_LARGE: &str = "payload_too_large";

impl<'a> Refusal<'a> {
    /// A request that is refused before its body is read.
    pub(super) fn at_head(kind: Kind, source: &'a Rc<Source>, head: &Head<'a>) -> Refusal<'a> {
        Refusal {
            kind,
            source,
            origin: source.origin_of_head(head),
            head: Some(*head),
            client: Some(head.peer().ip()),
            body_bytes: head.content_length(),
            body: None,
            micros: 0,
        }
    }

    #[rustfmt::skip]
    fn labels(&self) -> Labels {
        use ankusa_runtime::metrics::SourceRefusal as As;

        use Metric::{Refused, Requests};
        let of_stored = match self.origin {
            Origin::Verified => Cause::Refused,
            Origin::Marked | Origin::Stray => Cause::Verification,
        };
        let (reason, metric, counted_as, gap) = match self.kind {
            Kind::WrongMethod => (NOT_ALLOWED, Refused, None, Cause::InvalidRequest),
            Kind::TooLarge { .. } | Kind::TooManyValues => (TOO_LARGE, Refused, Some(As::PayloadTooLarge), Cause::TooLarge),
            Kind::Unreadable(HttpError::BodyTooLarge { .. }) => (TOO_LARGE, Metric::None, Some(As::PayloadTooLarge), Cause::TooLarge),
            Kind::Unreadable(error) => (Unrouted::Http(error).reason(), Metric::None, None, Cause::InvalidRequest),
            Kind::AddressLimit(_) => ("rate_limited", Requests(Outcome::RateLimited), Some(As::RateLimited), Cause::RateLimited),
            Kind::ProviderUnavailable => ("provider_unavailable", Metric::None, Some(As::ProviderUnavailable), Cause::ProviderKey),
            Kind::Closed => ("source_closed", Metric::None, Some(As::Unavailable), Cause::Verification),
            Kind::DeliveryLoop => ("delivery_loop", Requests(Outcome::Rejected), Some(As::DeliveryLoop), Cause::Refused),
            Kind::Unverified(reason) => {
                let reason = self.client.map_or(reason.as_str(), |client| failure_label(self.source, client, reason));
                (reason, Requests(Outcome::Rejected), As::from_word(reason), Cause::Verification)
            }
            Kind::NotStored { outcome, .. } => {
                let counted_as = match outcome {
                    Outcome::RateLimited => As::RateLimited,
                    Outcome::QuarantineRateLimited | Outcome::QuarantineFull => As::QuarantineLimit,
                    _ => As::Unavailable,
                };
                (outcome.word(), Requests(outcome), Some(counted_as), of_stored)
            }
        };
        Labels { reason, metric, counted_as, gap }
    }

    /// Classifies the sender for `ankusa report`. The class considers only signatures. Unlike `origin`, it ignores
    /// whether the request has a dedupe key or an event type. Changing that would change the result of `report --check`
    /// without `--strict`.
    fn sender(&self) -> Sender {
        let lacks_signature = self.head.is_some_and(|head| !is_signed(&head));
        // A client is trusted if the source has no verification and allows its address.
        let is_trusted = self
            .head
            .is_some_and(|head| self.source.trusts(head.peer().ip()));
        match self.kind {
            Kind::ProviderUnavailable | Kind::Closed => Sender::Unchecked,
            Kind::NotStored { .. } if self.origin == Origin::Verified => Sender::Verified,
            Kind::Unverified(Reason::MissingSignature) if lacks_signature => Sender::Unsigned,
            Kind::Unverified(_) => Sender::Unverified,
            _ if is_trusted => Sender::Verified,
            _ if lacks_signature && self.source.signs_in_headers() => Sender::Unsigned,
            _ => Sender::Unverified,
        }
    }

    fn into_response(self) -> Response {
        let endpoint = &self.source.endpoint;
        match self.kind {
            Kind::WrongMethod => endpoint.with_allow(answers::wrong_method()),
            Kind::TooLarge { limit } => answers::payload_too_large(limit),
            Kind::TooManyValues => answers::too_many_values(),
            Kind::AddressLimit(limited) => answers::limited(limited),
            Kind::Unverified(_) => answers::verification_failed(
                self.labels().reason,
                self.source.verifier.scheme(),
                endpoint.has_empty_401(),
            ),
            Kind::ProviderUnavailable => answers::provider_unavailable(),
            Kind::Closed => answers::source_closed(),
            Kind::DeliveryLoop => answers::delivery_loop(),
            Kind::NotStored { response, .. } => *response,
            Kind::Unreadable(error) => answers::refusal(error),
        }
    }
}

impl Unrouted {
    /// Its label in the metrics.
    fn reason(self) -> &'static str {
        match self {
            Unrouted::NotFound => "not_found",
            Unrouted::UnknownSource | Unrouted::UnreadSource => "unknown_source",
            Unrouted::WrongMethod { .. } => NOT_ALLOWED,
            Unrouted::HeadTooLarge(_) | Unrouted::Http(HttpError::HeadTooLarge) => {
                "headers_too_large"
            }
            Unrouted::Http(HttpError::Malformed(_)) => "malformed_request",
            Unrouted::Http(HttpError::BodyTooLarge { .. }) => TOO_LARGE,
            Unrouted::Http(HttpError::Timeout) => "request_timeout",
            Unrouted::Http(HttpError::BodyCut) => "body_read_failed",
            Unrouted::Http(HttpError::Overload) => "overload",
        }
    }

    fn response(self) -> Response {
        match self {
            Unrouted::NotFound => answers::not_found(),
            Unrouted::UnknownSource => answers::unknown_source(),
            Unrouted::UnreadSource => answers::starting(),
            Unrouted::WrongMethod { allow } => answers::method_not_allowed(allow),
            Unrouted::HeadTooLarge(limit) => answers::head_too_large(limit),
            Unrouted::Http(error) => answers::refusal(error),
        }
    }
}

/// The label of a failed verification.
fn failure_label(source: &Source, client: IpAddr, reason: Reason) -> &'static str {
    match source.endpoint.allows(client) {
        true => reason.as_str(),
        false => Reason::AddressNotAllowed.as_str(),
    }
}
