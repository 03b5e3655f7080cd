//! Requests to providers, for certificates, key sets, subscription confirmations and backfills. They
//! use the egress rules and proxy of deliveries, and follow no redirect.
//!
//! Runs on a shard core.

use std::cell::LazyCell;
use std::rc::Rc;

use ankusa_config::delivery::ProxyConfig;
use ankusa_config::egress::{RouteError, Router};
use ankusa_config::{Config, EgressConfig, SinkUrl, UrlHost, parse_url};
use ankusa_net::client::{
    Answer, Call, CallError, Client, ClientConfig, Destination, Route, Scheme,
};
use bytes::Bytes;

use super::Core;
use crate::ingest::{DOWNLOAD_BYTES_MAX, Fetch};

const ADDRESSES_MAX: usize = 3;
const CONNECT_TIMEOUT_MS: u64 = 3_000;
const REQUEST_TIMEOUT_MS: u64 = 8_000;
const CONNECTIONS_MAX: usize = 8;

/// Why a request to a provider has failed.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The URL cannot be parsed.
    #[error("invalid URL")]
    Url,
    /// No permitted address or proxy was found for the URL.
    #[error(transparent)]
    Route(#[from] RouteError),
    /// The connection or the HTTP exchange has failed.
    #[error(transparent)]
    Call(#[from] CallError),
    /// A download got another status than 200.
    #[error("the server responded with {0}")]
    Status(http::StatusCode),
    /// The body of a download was cut off or too large.
    #[error("the response is incomplete or larger than {DOWNLOAD_BYTES_MAX} bytes")]
    Truncated,
}

/// Sends requests under the egress rules of one configuration.
pub struct Outbound {
    /// The HTTP client. It is created on first use, because it runs a timer task that most configurations do not
    /// need.
    client: LazyCell<Client, Box<dyn FnOnce() -> Client>>,
    router: Router,
}

impl Core {
    /// Creates a client for this core that obeys `rules` and uses `proxy`. It connects only when it is used.
    pub fn outbound(&self, rules: EgressConfig, proxy: Option<ProxyConfig>) -> Outbound {
        let limits = ClientConfig {
            tls: self.outside.tls.clone(),
            connections_max: CONNECTIONS_MAX,
            ..ClientConfig::default()
        };
        Outbound {
            client: LazyCell::new(Box::new(|| Client::new(limits))),
            router: Router::new(Rc::new(rules), proxy, self.resolver.clone()),
        }
    }

    /// Returns the function with which the sources of `config` download from their providers. Pass `trusted` for URLs
    /// that the operator or a built-in preset chose. Those may resolve to a private address, as Amazon SNS does behind
    /// a VPC endpoint. Other URLs come from sources that were created through the admin API, and get the egress rules
    /// for such sources.
    pub fn provider_fetch(&self, config: &Config, trusted: bool) -> Fetch {
        let mut rules = match trusted {
            true => config.egress.clone(),
            false => config.managed_egress(),
        };
        rules.allow_private |= trusted;
        let outbound = Rc::new(self.outbound(rules, config.outbound.proxy.clone()));
        Box::new(move |url| {
            let (outbound, url) = (Rc::clone(&outbound), url.to_owned());
            Box::pin(async move { Ok(outbound.download(&url).await?) })
        })
    }
}

impl Outbound {
    async fn download(&self, url: &str) -> Result<Bytes, FetchError> {
        let url = parse_url(url).map_err(|_| FetchError::Url)?;
        // Web application firewalls refuse a request without a `User-Agent`.
        let agent = http::HeaderValue::from_static(concat!("ankusa/", env!("CARGO_PKG_VERSION")));
        match self
            .call(
                http::Method::GET,
                &url,
                [(http::header::USER_AGENT, agent)].into_iter().collect(),
                DOWNLOAD_BYTES_MAX,
            )
            .await?
        {
            answer if answer.status != 200 => Err(FetchError::Status(answer.status)),
            answer if answer.is_cut => Err(FetchError::Truncated),
            answer => Ok(answer.body),
        }
    }

    /// Sends a request without a body.
    pub async fn call(
        &self,
        method: http::Method,
        url: &SinkUrl,
        headers: http::HeaderMap,
        response_bytes_max: usize,
    ) -> Result<Answer, FetchError> {
        self.send(method, url, headers, Bytes::new(), response_bytes_max)
            .await
    }

    /// Sends a request, and returns the response whatever its status is. If an address of the host cannot be
    /// connected to, the next one is tried, up to three in total.
    pub async fn send(
        &self,
        method: http::Method,
        url: &SinkUrl,
        headers: http::HeaderMap,
        body: Bytes,
        response_bytes_max: usize,
    ) -> Result<Answer, FetchError> {
        let (client, router) = (&*self.client, &self.router);
        let call = Call {
            method,
            target: url.path_and_query.parse().map_err(|_| FetchError::Url)?,
            headers,
            body,
            connect_ms: CONNECT_TIMEOUT_MS,
            total_ms: REQUEST_TIMEOUT_MS,
            response_bytes_max,
        };
        let scheme = if url.https {
            Scheme::Https
        } else {
            Scheme::Http
        };
        let mut result = Err(CallError::HostName);
        for ip in router.addresses(url).await?.into_iter().take(ADDRESSES_MAX) {
            let host = match &url.host {
                UrlHost::Name(name) => name.clone(),
                UrlHost::Ip(_) => ip.to_string(),
            };
            let destination = Rc::new(Destination {
                scheme,
                host,
                port: url.port,
                ip,
            });
            let proxy = router.proxy(&url.host, ip).await?;
            let route = Route {
                tls: None,
                proxy: proxy.clone(),
            };
            result = client.via(route).call(&destination, call.clone()).await;
            if !matches!(
                result,
                Err(CallError::Connect(_) | CallError::ConnectTimeout(_))
            ) {
                break;
            }
            proxy.inspect(|proxy| router.proxy_failed(proxy));
        }
        Ok(result?)
    }
}
