//! Applies the egress rules and proxy settings to an outgoing request.
//!
//! The node resolves the host name and checks the addresses even when it uses a proxy, and then asks
//! the proxy for a checked address. The only exception is `egress.proxy_dns`, for names that the
//! operator listed in `egress.allow`. Runs on a shard core.

use std::cell::Cell;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;

use ankusa_net::client::Proxy;
use ankusa_net::dns::{ResolveError, Resolver};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::HeaderValue;
use smallvec::SmallVec;
use thiserror::Error;

use super::{EgressRefusal, decide, lists_address, lists_host};
use crate::areas::delivery::ProxyConfig;
use crate::{EgressConfig, SinkUrl, UrlHost};

/// The addresses of a host. The usual number needs no allocation.
pub type AddressList = SmallVec<IpAddr, 4>;

/// Why a request has no route.
#[derive(Debug, Error)]
pub enum RouteError {
    #[error("DNS lookup failed: {0}")]
    Resolve(ResolveError),
    #[error(transparent)]
    Refused(EgressRefusal),
}

/// Finds the permitted addresses of a URL and the proxy for each.
pub struct Router {
    rules: Rc<EgressConfig>,
    proxy: Option<ProxyConfig>,
    resolver: Resolver,
    /// The proxy address that last failed; the one after it is used.
    failed_proxy: Cell<Option<IpAddr>>,
}

impl Router {
    pub fn new(rules: Rc<EgressConfig>, proxy: Option<ProxyConfig>, resolver: Resolver) -> Router {
        Router {
            rules,
            proxy,
            resolver,
            failed_proxy: Cell::new(None),
        }
    }

    /// The addresses that the rules permit, in the resolver's order. If the proxy resolves the
    /// name, the result is one placeholder, for which [`Router::proxy`] always returns the proxy.
    pub async fn addresses(&self, url: &SinkUrl) -> Result<AddressList, RouteError> {
        if self.proxy_resolves(&url.host) {
            return Ok(SmallVec::from([Ipv4Addr::UNSPECIFIED.into()]));
        }
        let (mut allowed, mut refused) = (AddressList::new(), None);
        for ip in self.resolve(&url.host).await?.iter() {
            match decide(&self.rules, url.https, &url.host, *ip) {
                Ok(()) => allowed.push(ip.to_canonical()),
                Err(refusal) => refused = Some(refusal),
            }
        }
        match refused {
            Some(refusal) if allowed.is_empty() => Err(RouteError::Refused(refusal)),
            _ => Ok(allowed),
        }
    }

    /// The proxy for `host` at `ip`; `None` for a direct connection. The operator named the proxy,
    /// so the rules do not apply to its own address.
    pub async fn proxy(&self, host: &UrlHost, ip: IpAddr) -> Result<Option<Proxy>, RouteError> {
        let Some(proxy) = &self.proxy else {
            return Ok(None);
        };
        let resolves_host = self.proxy_resolves(host);
        if !resolves_host && (lists_host(&proxy.bypass, host) || lists_address(&proxy.bypass, ip)) {
            return Ok(None);
        }
        // The resolver never returns an empty list.
        let ips = self.resolve(&proxy.url.host).await?;
        let failed = ips
            .iter()
            .position(|ip| Some(*ip) == self.failed_proxy.get());
        let index = failed.map_or(0, |failed| (failed + 1) % ips.len());
        let authorization = proxy.credentials.as_ref().and_then(|credentials| {
            let value = format!("Basic {}", STANDARD.encode(credentials.expose()));
            let mut value = HeaderValue::try_from(value).ok()?;
            value.set_sensitive(true);
            Some(value)
        });
        let address = SocketAddr::new(ips[index], proxy.url.port);
        Ok(Some(Proxy {
            address,
            authorization,
            resolves_host,
        }))
    }

    /// Records a failed connection, so that the next request uses another address of the proxy.
    pub fn proxy_failed(&self, proxy: &Proxy) {
        self.failed_proxy.set(Some(proxy.address.ip()));
    }

    fn proxy_resolves(&self, host: &UrlHost) -> bool {
        self.proxy.as_ref().is_some_and(|proxy| {
            proxy.resolves_allowed_names
                && lists_host(&self.rules.allow, host)
                && !lists_host(&proxy.bypass, host)
        })
    }

    async fn resolve(&self, host: &UrlHost) -> Result<AddressList, RouteError> {
        match host {
            UrlHost::Ip(ip) => Ok(SmallVec::from([*ip])),
            UrlHost::Name(name) => {
                let resolved = self.resolver.resolve(name).await;
                resolved
                    .map(|ips| ips[..].into())
                    .map_err(RouteError::Resolve)
            }
        }
    }
}
