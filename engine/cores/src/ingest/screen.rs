//! Verifies a request to a source and answers handshakes, before anything is stored.
//!
//! A *handshake* is a request with which a provider validates the endpoint. It is never stored. The result is a
//! [`Screening`], which has already applied the source's `on_verify_failure`, and which the caller carries out.
//!
//! Runs on a shard core, in the request's task.

use std::rc::Rc;

use ankusa_config::{OnVerifyFailure, VerifyConfig};
use ankusa_net::server::{Head, Request, Response};
use ankusa_routing::yield_if_due;
use ankusa_runtime::hasher::Hasher;
use ankusa_syntax::{Lookup, document};
use ankusa_wal::Host;
use ankusa_wal::hook::Verification;

use super::fields::Fields;
use super::sources::Source;
use super::verify::{Reason, Verified, custom, is_ssl_check, slack_challenge};
use super::{answers, handshake};

/// Bodies up to this size are verified without yielding.
const SHORT_BODY_BYTES: usize = 64 * 1024;

/// The memory of a parsed JSON value or form field, without its text.
const VALUE_BYTES: usize = 192;

/// What to do with a request.
pub enum Screening {
    /// Store it as a hook.
    Store {
        /// Whether the request was verified, or its source has no verification. It is stored with the hook.
        verification: Verification,
        /// The position of the secret that has verified it. `None` if the source has no verification.
        secret_index: Option<usize>,
    },
    /// Verification failed; store it as a hook anyway, with a flag that says so.
    Flag(Reason),
    /// Verification failed; keep it in quarantine.
    Quarantine(Reason),
    /// Verification failed; respond with 401.
    Reject(Reason),
    /// It is not a hook; send this response.
    Respond(Box<Response>),
    /// The node could not reach the provider, for example to download its keys. Respond with 503 so that the
    /// provider retries.
    Unavailable,
    /// The source is *closed*, because its verification settings would let anyone pass. Respond with 503 so that
    /// the provider retries.
    Closed,
}

/// Why a request was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    Invalid(Reason),
    /// The node could not reach the provider, for example to download its keys, so the incoming request may be
    /// valid.
    Unavailable,
}

impl From<Reason> for Rejection {
    fn from(reason: Reason) -> Rejection {
        Rejection::Invalid(reason)
    }
}

impl Source {
    /// Verifies a request that was received at `now_s`, or answers it if it is a handshake. Long
    /// work yields to `host`, if there is one. A client outside `allow_from` gets [`Reason::NoMatch`].
    pub async fn screen(
        &self,
        request: &Request,
        now_s: u64,
        host: Option<&dyn Host>,
    ) -> Screening {
        self.screen_with(request, now_s, host, None).await
    }

    /// Like `screen`. If `hasher` is set, it hashes the body together with those of other requests, which is faster.
    pub(super) async fn screen_with(
        &self,
        request: &Request,
        now_s: u64,
        host: Option<&dyn Host>,
        hasher: Option<&Rc<Hasher>>,
    ) -> Screening {
        let endpoint = &self.endpoint;
        if !endpoint.allows(request.peer.ip()) {
            return match self.is_hook(request) {
                true => self.on_failure(Reason::NoMatch),
                false => Screening::Reject(Reason::NoMatch),
            };
        }
        if self.is_closed() {
            // A closed source treats each hook as having failed verification. If it flags or quarantines such
            // hooks, it stores these too, because its provider may never retry.
            return match self.on_failure(Reason::BadSecret) {
                Screening::Reject(_) => Screening::Closed,
                kept if self.is_hook(request) => kept,
                _ => Screening::Closed,
            };
        }
        if matches!(endpoint.config.verify, VerifyConfig::Custom(_))
            || !endpoint.config.handshakes.is_empty()
        {
            // Boxed, so that its state does not enlarge the future of every other request.
            return Box::pin(self.screen_fields(request, now_s, host, hasher)).await;
        }
        let result = self.verify_headers(request, now_s, host, hasher).await;
        self.conclude(request, result.map_err(Rejection::Invalid))
    }

    fn is_closed(&self) -> bool {
        self.endpoint.config.closed.is_some()
    }

    /// Whether the request has a hook's method, and is not a handshake.
    fn is_hook(&self, request: &Request) -> bool {
        let fields = Fields::new(request);
        self.endpoint.accepts(fields.head.method())
            && handshake::find(&self.endpoint.config.handshakes, &fields).is_none()
    }

    /// Returns the reason for a 401 if the *head*, the request line and the headers, already shows that
    /// verification will fail, so that a large body need not be read. A request with a small body is not checked
    /// here. Reading that body costs less than checking the head twice, and keeps the connection usable.
    pub(super) fn rejects_head(&self, head: &Head<'_>, host: &dyn Host) -> Option<Reason> {
        let is_large_hook = match head.content_length() {
            Some(bytes) => bytes > SHORT_BODY_BYTES as u64,
            None => self.endpoint.config.handshakes.is_empty() && !self.answers_challenge,
        };
        if !is_large_hook || !matches!(self.on_verify_failure, OnVerifyFailure::Reject) {
            return None;
        }
        if !self.endpoint.allows(head.peer().ip()) {
            return Some(Reason::NoMatch);
        }
        if self.is_closed() || matches!(self.endpoint.config.verify, VerifyConfig::Custom(_)) {
            return None;
        }
        let headers = |name: &str| Lookup::of(name, head.headers());
        let failure = self.verifier.begin(headers, host.wall_ms() / 1000).err();
        // A timestamp in the future can have become valid by the time the body has arrived.
        failure.filter(|reason| *reason != Reason::TimestampInFuture)
    }

    /// Estimates the memory that [`Source::screen`] can keep for `body` while it waits. Parsed JSON is much larger
    /// than its text. Returns 0 if nothing parses the body; a `parsed_bytes_max` of `u64::MAX` means that the
    /// verifier does not.
    pub(super) fn verification_bytes(&self, body: &[u8]) -> u64 {
        let may_be_handshake =
            !self.endpoint.config.handshakes.is_empty() && body.len() <= handshake::BODY_BYTES_MAX;
        if self.endpoint.parsed_bytes_max == u64::MAX && !may_be_handshake {
            return 0;
        }
        let separators = memchr::memchr2_iter(b',', b'&', body);
        let containers = memchr::memchr2_iter(b'[', b'{', body);
        let values = separators
            .chain(containers)
            .take(document::VALUES_MAX)
            .count();
        (values * VALUE_BYTES + 2 * body.len()) as u64
    }

    async fn screen_fields(
        &self,
        request: &Request,
        now_s: u64,
        host: Option<&dyn Host>,
        hasher: Option<&Rc<Hasher>>,
    ) -> Screening {
        let (endpoint, fields) = (&self.endpoint, Fields::new(request));
        let verification = async {
            match &endpoint.config.verify {
                VerifyConfig::Custom(config) => {
                    custom::verify(config, endpoint, &fields, now_s, host, hasher).await
                }
                _ => Ok(self.verify_headers(request, now_s, host, hasher).await?),
            }
        };
        let Some(handshake) = handshake::find(&endpoint.config.handshakes, &fields) else {
            return match fields.head.method() {
                method if endpoint.accepts(method) => {
                    match self.conclude(request, verification.await) {
                        // A body with too many values gets 413. No change of the configuration would make it pass,
                        // so it is not quarantined.
                        Screening::Reject(Reason::MalformedSignature)
                        | Screening::Quarantine(Reason::MalformedSignature)
                            if fields.has_too_many_values() =>
                        {
                            Screening::Respond(Box::new(answers::too_many_values()))
                        }
                        screening => screening,
                    }
                }
                _ => Screening::Respond(Box::new(answers::invalid_handshake())),
            };
        };
        let response = async {
            let secret = match handshake.verified {
                true => endpoint
                    .config
                    .verify
                    .secrets()
                    .get(verification.await?.secret_index),
                false => None,
            };
            handshake::respond(handshake, endpoint, &fields, secret).await
        };
        match response.await {
            Ok(response) => {
                let (tenant, source) = (self.tenant.escape_ascii(), self.name.escape_ascii());
                let status = response.status();
                ankusa_limits::log_limited!(info, super::refusals::LOG_INTERVAL, %tenant, %source, status, "answered a handshake");
                Screening::Respond(Box::new(response))
            }
            // A handshake that fails verification is rejected even under `accept_flag`, because it is not a hook.
            Err(Rejection::Invalid(reason)) => Screening::Reject(reason),
            Err(Rejection::Unavailable) => Screening::Unavailable,
        }
    }

    /// Applies `on_verify_failure`, and answers the endpoint checks of `verify.type: slack`.
    fn conclude(&self, request: &Request, result: Result<Verified, Rejection>) -> Screening {
        if self.answers_challenge && is_ssl_check(&request.body) {
            return Screening::Respond(Box::new(answers::challenge(Vec::new())));
        }
        match result {
            Ok(verified) if !verified.signed => Screening::Store {
                verification: Verification::None,
                secret_index: None,
            },
            Ok(verified) => match self
                .answers_challenge
                .then(|| slack_challenge(&request.body))
            {
                Some(Some(text)) => Screening::Respond(Box::new(answers::challenge(text))),
                _ => Screening::Store {
                    verification: Verification::Verified,
                    secret_index: Some(verified.secret_index),
                },
            },
            Err(Rejection::Invalid(reason)) => self.on_failure(reason),
            Err(Rejection::Unavailable) => Screening::Unavailable,
        }
    }

    fn on_failure(&self, reason: Reason) -> Screening {
        match self.on_verify_failure {
            OnVerifyFailure::AcceptFlag => Screening::Flag(reason),
            OnVerifyFailure::Quarantine => Screening::Quarantine(reason),
            OnVerifyFailure::Reject => Screening::Reject(reason),
        }
    }

    /// Runs the verifier that reads only headers and the raw body.
    async fn verify_headers(
        &self,
        request: &Request,
        now_s: u64,
        host: Option<&dyn Host>,
        hasher: Option<&Rc<Hasher>>,
    ) -> Result<Verified, Reason> {
        let head = request.head();
        let headers = |name: &str| Lookup::of(name, head.headers());
        if let Some(check) = self.verifier.begin_short(headers, &request.body, now_s)? {
            return check.finish_with(hasher).await;
        }
        let mut check = self.verifier.begin(headers, now_s)?;
        if request.body.len() <= SHORT_BODY_BYTES.min(check.chunk_bytes()) {
            check.update(&request.body);
        } else if !check.is_decided() {
            for chunk in request.body.chunks(check.chunk_bytes()) {
                check.update(chunk);
                if let Some(host) = host {
                    yield_if_due(host).await;
                }
            }
        }
        while check.step() {
            if let Some(host) = host {
                yield_if_due(host).await;
            }
        }
        check.finish()
    }
}
