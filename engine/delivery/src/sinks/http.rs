//! One HTTP delivery attempt: resolve the name, check the addresses, connect, send, classify the response.
//!
//! Every attempt resolves the name (the resolver has a short cache) and applies the egress rules to the
//! result. Only a permitted address is used, even when a pooled connection is reused. Redirects are not
//! followed.
//!
//! The sink's timeout applies to one request. The caller limits the whole attempt, including name resolution
//! and fallback addresses; the dispatcher does so with one deadline sweep for all attempts.
//!
//! Runs on a shard core, in the delivery's task.

mod probe;

use std::cell::RefCell;
use std::net::IpAddr;
use std::rc::Rc;

use ankusa_config::delivery::{ExchangeRules, ProxyConfig, SuccessRule};
use ankusa_config::egress::{RouteError, Router};
use ankusa_config::sink_types::ApiRequest;
use ankusa_config::{HttpSinkConfig, SinkMethod, SinkUrl, UrlHost};
use ankusa_net::client::{
    CallError, Destination, Headers, Request, RequestLine, Response, Route, Scheme, send,
};
use ankusa_syntax::target;
use hyper::header::HeaderValue;
use hyper::{Method, Uri};

use super::addresses::Addresses;
use super::answer::judge_with;
use super::forward::ForwardRule;
use super::request::{AGENT, OwnHeaders, RequestHead};
use super::shaping::Additions;
use super::stamp::{Digests, Signer};
use super::{Delivery, SinkContext, SinkError};
use crate::dispatch::{AttemptCause, AttemptOutcome, Report};
use crate::sinks::auth::sigv4::Signed;

/// How soon a delivery that found no free connection is tried again.
const BUSY_AGAIN_MS: u64 = 1_000;
/// The limit on a response of a token endpoint or a cloud service.
pub(super) const API_RESPONSE_BYTES_MAX: u64 = 64 * 1024;

/// Why an attempt got no response.
#[derive(Debug, thiserror::Error)]
pub(super) enum AttemptError {
    #[error(transparent)]
    Route(#[from] RouteError),
    #[error(transparent)]
    Send(#[from] CallError),
    #[error("the method or the URL of the request is invalid or too long")]
    Line,
}

/// An HTTP endpoint.
pub struct HttpSink {
    url: SinkUrl,
    method: Method,
    line: RequestLine,
    /// The `Host` in `headers`.
    host: Option<HeaderValue>,
    own: OwnHeaders,
    signer: Signer,
    forward: ForwardRule,
    timeout_ms: u64,
    response_bytes_max: usize,
    context: SinkContext,
    options: ExchangeRules,
    router: Router,
    addresses: Addresses,
    /// The route of connections without a proxy.
    direct: Route,
    destination: RefCell<Option<Rc<Destination>>>,
}

impl HttpSink {
    /// Creates a sink from its validated configuration.
    pub fn new(
        config: &HttpSinkConfig,
        forward: ForwardRule,
        context: &SinkContext,
    ) -> Result<HttpSink, SinkError> {
        let target: Uri = config
            .url
            .path_and_query
            .parse()
            .map_err(|_| SinkError::Target)?;
        let method = match config.method {
            SinkMethod::Post => Method::POST,
            SinkMethod::Put => Method::PUT,
            SinkMethod::Patch => Method::PATCH,
        };
        let host = config
            .host_header()
            .map(HeaderValue::from_str)
            .transpose()
            .map_err(|_| SinkError::Header)?;
        Ok(HttpSink {
            url: config.url.clone(),
            line: RequestLine::new(&method, &target).with_host(host.clone()),
            host,
            method,
            own: OwnHeaders::new(&config.other_headers()).ok_or(SinkError::Header)?,
            signer: Signer::new(&config.secrets),
            forward,
            timeout_ms: config.timeout_ms,
            response_bytes_max: usize::try_from(config.max_response_bytes).unwrap_or(usize::MAX),
            context: context.clone(),
            options: ExchangeRules::default(),
            router: router(context, None),
            addresses: Addresses::default(),
            direct: Route::default(),
            destination: RefCell::new(None),
        })
    }

    /// An endpoint for POST requests whose content is not a hook.
    pub(super) fn for_api(
        url: &SinkUrl,
        timeout_ms: u64,
        context: &SinkContext,
    ) -> Result<HttpSink, SinkError> {
        let settings = HttpSinkConfig {
            url: url.clone(),
            method: SinkMethod::Post,
            timeout_ms,
            headers: Vec::new(),
            secrets: Vec::new(),
            allow_unsigned: true,
            max_response_bytes: API_RESPONSE_BYTES_MAX,
        };
        HttpSink::new(&settings, ForwardRule::all(), context)
    }

    pub(super) fn with_method(self, method: Method) -> Result<HttpSink, SinkError> {
        let target = self
            .url
            .path_and_query
            .parse()
            .map_err(|_| SinkError::Target)?;
        Ok(HttpSink {
            line: self.line_for(&method, &target),
            method,
            ..self
        })
    }

    fn line_for(&self, method: &Method, target: &Uri) -> RequestLine {
        RequestLine::new(method, target).with_host(self.host.clone())
    }

    /// Applies the sink's TLS and status settings and the egress proxy.
    pub(super) fn configure(&mut self, options: ExchangeRules, proxy: Option<ProxyConfig>) {
        self.direct.tls = options.tls.as_ref().map(|tls| tls.client.clone());
        self.options = options;
        self.router = router(&self.context, proxy);
    }

    /// As [`HttpSink::deliver`], and puts the response or the error text in `report`.
    pub(super) async fn attempt(
        &self,
        delivery: &Delivery<'_>,
        added: Additions<'_>,
        report: &mut Report,
    ) -> AttemptOutcome {
        let response = &mut report.response;
        match self.send(delivery, added, response).await {
            Ok(()) => {
                let retry_after = response.retry_after.as_deref();
                let now_ms = retry_after.map_or(0, |_| self.context.host.wall_ms());
                let mut outcome =
                    judge_with(&self.options.statuses, response.status, retry_after, now_ms);
                if let AttemptOutcome::Retry {
                    retry_after_ms: Some(ms),
                    ..
                } = &mut outcome
                {
                    *ms = (*ms).min(self.options.retry_after_ms_max.unwrap_or(u64::MAX));
                }
                match &self.options.success {
                    // Boxed, so that its state does not enlarge the future of every other attempt.
                    Some(rule) if rule.applies_to(response.status) => {
                        Box::pin(self.apply(rule, outcome, report)).await
                    }
                    _ => outcome,
                }
            }
            Err(error) => self.failed(&error, report),
        }
    }

    /// Reports an attempt that got no response.
    pub(super) fn failed(&self, error: &AttemptError, report: &mut Report) -> AttemptOutcome {
        report.response.status = 0;
        report.error = Some(format!("{}: {error}", self.url.origin()));
        outcome_of(error)
    }

    /// Replaces the `outcome` of the status by that of `success_when`. In doubt, the hook is not delivered.
    async fn apply(
        &self,
        rule: &SuccessRule,
        outcome: AttemptOutcome,
        report: &mut Report,
    ) -> AttemptOutcome {
        let Response {
            status,
            body,
            is_cut,
            ..
        } = &report.response;
        let pause = || ankusa_routing::yield_if_due(&*self.context.host);
        let response = (*status, &body[..], *is_cut);
        let why = match ankusa_routing::is_success(rule, response, &*self.context.host, pause).await
        {
            Ok(true) => return AttemptOutcome::Delivered,
            _ if outcome != AttemptOutcome::Delivered => return outcome,
            Ok(false) => "is false".into(),
            Err(error) => format!("has no result: {error}"),
        };
        report.error = Some(format!("status {status}, but success_when {why}"));
        AttemptOutcome::retry(AttemptCause::SuccessWhen)
    }

    /// Signs and sends the hook.
    async fn send(
        &self,
        delivery: &Delivery<'_>,
        added: Additions<'_>,
        response: &mut Response,
    ) -> Result<(), AttemptError> {
        let (host, body) = (&*self.context.host, delivery.hook.body);
        let mut id = [0; 36];
        delivery.hook.id.write_text(&mut id);
        let timestamp_s = host.wall_ms() / 1000;
        let digests = Digests::of(host, &self.signer, &id, timestamp_s, body, &added).await;
        if let Some(endpoints) = self.context.registry.endpoints.get() {
            let unaided = Additions::default();
            let alone = Digests::of(host, &self.signer, &id, timestamp_s, body, &unaided);
            assert_eq!(digests, alone.await, "a consumer would reject the hook");
            let sent = endpoints.post(&self.url.path_and_query, &delivery.hook, self.timeout_ms);
            *response = sent.await?;
            return Ok(());
        }
        let head = RequestHead {
            delivery,
            added,
            forward: &self.forward,
            own: &self.own,
            id: &id,
            sha256: &digests.sha256,
            signature: &digests.signature,
            timestamp_s,
        };
        let headers = |out: &mut Headers<'_>| {
            head.write(out);
            self.sign_for_aws(added, &[], &digests.sha256, out);
        };
        let line = match added.request {
            Some(own)
                if own.method == self.method && self.target(added) == self.url.path_and_query =>
            {
                None
            }
            Some(own) => match (
                own.method.parse::<Method>(),
                self.target(added).parse::<Uri>(),
            ) {
                (Ok(method), Ok(target)) => Some(self.line_for(&method, &target)),
                _ => return Err(AttemptError::Line),
            },
            None => None,
        };
        self.exchange(line.as_ref(), &headers, body, response).await
    }

    /// The path and query of an attempt.
    fn target(&self, added: Additions<'_>) -> String {
        let base = &self.url.path_and_query;
        added.request.map_or_else(
            || base.clone(),
            |own| target::join(base, &own.path, &own.query),
        )
    }

    /// Sends a request to a cloud service, with the credentials in `added`.
    pub(super) async fn call(
        &self,
        request: &ApiRequest,
        added: Additions<'_>,
        response: &mut Response,
    ) -> Result<(), AttemptError> {
        let signed_body = added.aws.map_or(&[][..], |_| &request.body);
        // The known SHA-256 is that of the hook.
        let unaided = Additions::default();
        let digests = Digests::of(
            &*self.context.host,
            &self.signer,
            b"",
            0,
            signed_body,
            &unaided,
        )
        .await;
        let headers = |out: &mut Headers<'_>| {
            for (name, value) in request.headers.iter().chain(&[("user-agent", AGENT)]) {
                out.add(name, value.as_bytes());
            }
            if let Some(authorization) = added.authorization {
                out.add("authorization", authorization);
            }
            self.sign_for_aws(added, &request.headers, &digests.sha256, out);
        };
        self.exchange(None, &headers, &request.body, response).await
    }

    fn sign_for_aws(
        &self,
        added: Additions<'_>,
        headers: &[(&str, &str)],
        body_sha256: &[u8],
        out: &mut Headers<'_>,
    ) {
        let Some(signer) = added.aws else { return };
        let host = self.host.as_ref().and_then(|host| host.to_str().ok());
        let host = host.map_or_else(|| self.url.authority(), String::from);
        let request = Signed {
            method: added.request.map_or(self.method.as_str(), |own| own.method),
            path_and_query: &self.target(added),
            headers: headers
                .iter()
                .copied()
                .chain(self.own.for_aws())
                .chain([("host", &*host)])
                .collect(),
            body_sha256,
        };
        for (name, value) in signer.sign(request, self.context.host.wall_ms()) {
            out.add(name, value.as_bytes());
        }
    }

    /// Sends a request to the first permitted address that accepts a connection. `line` replaces the configured one.
    pub(super) async fn exchange(
        &self,
        line: Option<&RequestLine>,
        headers: &dyn Fn(&mut Headers<'_>),
        body: &[u8],
        response: &mut Response,
    ) -> Result<(), AttemptError> {
        let allowed = self.router.addresses(&self.url).await?;
        let dial = self.addresses.dial(&allowed, self.timeout_ms);
        let mut last = CallError::Connect(std::io::ErrorKind::AddrNotAvailable.into());
        for (n, (ip, connect_ms)) in dial.each().enumerate() {
            let proxied = self
                .router
                .proxy(&self.url.host, ip)
                .await?
                .map(|proxy| Route {
                    tls: self.direct.tls.clone(),
                    proxy: Some(proxy),
                });
            let request = Request {
                line: line.unwrap_or(&self.line),
                headers,
                body,
                connect_ms,
                total_ms: self.timeout_ms,
                response_bytes_max: self.response_bytes_max,
            };
            let (client, route) = (
                &self.context.client,
                proxied.as_ref().unwrap_or(&self.direct),
            );
            last = match send(client, &self.destination(ip), route, &request, response).await {
                Ok(()) => return Ok(()),
                Err(error) => error,
            };
            match last {
                // A local limit says nothing about the address.
                CallError::TooManyConnections => break,
                // Nothing was sent, so trying the next address cannot deliver the hook twice.
                CallError::Connect(_) | CallError::ConnectTimeout(_) => {
                    self.addresses.not_connected(&dial, n);
                }
                _ => {
                    self.addresses.failed();
                    break;
                }
            }
            if let Some(proxy) = &route.proxy {
                self.router.proxy_failed(proxy);
            }
        }
        Err(last.into())
    }

    /// Returns the destination for `ip`. The most recent one is cached.
    fn destination(&self, ip: IpAddr) -> Rc<Destination> {
        let mut last = self.destination.borrow_mut();
        if let Some(last) = last.as_ref().filter(|last| last.ip == ip) {
            return Rc::clone(last);
        }
        let destination = Rc::new(Destination {
            scheme: if self.url.https {
                Scheme::Https
            } else {
                Scheme::Http
            },
            host: match &self.url.host {
                UrlHost::Name(name) => name.clone(),
                UrlHost::Ip(ip) => ip.to_string(),
            },
            port: self.url.port,
            ip,
        });
        *last = Some(Rc::clone(&destination));
        destination
    }
}

fn router(context: &SinkContext, proxy: Option<ProxyConfig>) -> Router {
    Router::new(Rc::clone(&context.egress), proxy, context.resolver.clone())
}

fn outcome_of(error: &AttemptError) -> AttemptOutcome {
    let error = match error {
        AttemptError::Route(RouteError::Resolve(..)) => {
            return AttemptOutcome::retry(AttemptCause::Resolve);
        }
        // Retried, because the rules or the DNS record may be corrected.
        AttemptError::Route(RouteError::Refused(_)) => {
            return AttemptOutcome::retry(AttemptCause::Egress);
        }
        AttemptError::Send(error) => error,
        AttemptError::Line => {
            return AttemptOutcome::Permanent {
                cause: AttemptCause::Transform,
            };
        }
    };
    AttemptOutcome::retry(match error {
        CallError::ConnectTimeout(_) => return AttemptOutcome::ConnectTimeout,
        CallError::Connect(_) => AttemptCause::Connect,
        CallError::Tls(_) | CallError::NoTls => AttemptCause::Tls,
        CallError::HostName => AttemptCause::Unsendable,
        CallError::Timeout(_) => AttemptCause::Timeout,
        CallError::Broken(_) | CallError::Closed | CallError::Response(_) => AttemptCause::Protocol,
        CallError::TooManyConnections => {
            return AttemptOutcome::NotMade {
                cause: AttemptCause::Busy,
                again_ms: BUSY_AGAIN_MS,
            };
        }
    })
}
