//! Connects to each sink without sending it a request.

use std::collections::BTreeSet;
use std::error::Error;
use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::rc::Rc;
use std::sync::mpsc;
use std::time::Duration;

use ankusa_config::egress::Router;
use ankusa_config::{Config, SinkKind, SinkUrl, UrlHost};
use ankusa_net::client::{CallError, Client, ClientConfig, Destination, Route, Scheme, TlsClient};
use ankusa_net::dns::{Resolver, ResolverThreads};
use ankusa_runtime::executor::spawn_small;
use ankusa_runtime::names::full_name;
use futures_util::{StreamExt, stream};

use super::{About, Check};

const CONNECT_TIMEOUT_MS: u64 = 5_000;
const ADDRESSES_MAX: usize = 3;
const CONCURRENCY: usize = 16;

struct HttpTarget {
    name: String,
    url: SinkUrl,
    tls: Option<TlsClient>,
}

/// Opens a TCP connection to each broker that a sink names.
pub(super) fn brokers(config: &Config) -> Vec<Check> {
    let sinks = config.sources.iter().flat_map(|source| &source.sinks);
    let addresses: BTreeSet<&str> = sinks
        .flat_map(|sink| match &sink.kind {
            SinkKind::Broker(broker) => broker.addresses(),
            _ => Vec::new(),
        })
        .collect();
    let connect = |address: &str| {
        let mut result = Err(io::Error::from(io::ErrorKind::AddrNotAvailable));
        for to in address.to_socket_addrs()?.take(ADDRESSES_MAX) {
            result = result.or_else(|_| {
                TcpStream::connect_timeout(&to, Duration::from_millis(CONNECT_TIMEOUT_MS))
            });
        }
        result.map(|_| "accepts TCP connections")
    };
    addresses
        .into_iter()
        .map(|address| {
            Check::of(&format!("broker {address}"), connect(address)).about(About::Consumer)
        })
        .collect()
}

/// Uses the DNS lookup, egress rules, proxy and TLS settings of a delivery.
pub(super) fn http(config: &Config) -> Vec<Check> {
    let mut targets = Vec::new();
    for source in &config.catalog().in_file {
        for sink in source.sinks() {
            if let SinkKind::Http(http) = &sink.config.kind {
                let tls = sink
                    .config
                    .exchange
                    .tls
                    .as_ref()
                    .map(|tls| tls.client.clone());
                targets.push(HttpTarget {
                    name: format!(
                        "sink {}",
                        full_name(&[&source.tenant, &source.name, &sink.config.name])
                    ),
                    url: http.url.clone(),
                    tls,
                });
            }
        }
    }
    if targets.is_empty() {
        return Vec::new();
    }
    connect_all(config, targets).unwrap_or_else(|error| vec![Check::failed("HTTP sinks", error)])
}

fn connect_all(config: &Config, targets: Vec<HttpTarget>) -> Result<Vec<Check>, Box<dyn Error>> {
    let (threads, tls) = (ResolverThreads::start()?, TlsClient::load(None)?);
    let (rules, proxy) = (config.egress.clone(), config.outbound.proxy.clone());
    let (done, result) = mpsc::channel();
    let backend = config.probe_backend()?.backend();
    spawn_small(backend, "doctor", move || async move {
        let router = &Router::new(Rc::new(rules), proxy, Resolver::new(threads));
        let client = &Client::new(ClientConfig {
            tls: Some(tls),
            ..ClientConfig::default()
        });
        let checks = stream::iter(targets).map(|target| async move {
            let origin = target.url.origin();
            let connected = connect(client, router, &target).await;
            Check::of(
                &target.name,
                connected
                    .map(|()| format!("{origin} accepts connections"))
                    .map_err(|error| format!("{origin}: {error}")),
            )
            .about(About::Consumer)
        });
        let _ = done.send(checks.buffered(CONCURRENCY).collect::<Vec<_>>().await);
    })?;
    Ok(result.recv()?)
}

async fn connect(
    client: &Client,
    router: &Router,
    target: &HttpTarget,
) -> Result<(), Box<dyn Error>> {
    let (url, mut result) = (&target.url, Err(CallError::HostName));
    for ip in router.addresses(url).await?.into_iter().take(ADDRESSES_MAX) {
        let destination = Rc::new(Destination {
            scheme: if url.https {
                Scheme::Https
            } else {
                Scheme::Http
            },
            host: if let UrlHost::Name(name) = &url.host {
                name.clone()
            } else {
                ip.to_string()
            },
            port: url.port,
            ip,
        });
        let route = Route {
            tls: target.tls.clone(),
            proxy: router.proxy(&url.host, ip).await?,
        };
        result = client
            .via(route)
            .probe(&destination, CONNECT_TIMEOUT_MS)
            .await;
        if !matches!(
            result,
            Err(CallError::Connect(_) | CallError::ConnectTimeout(_))
        ) {
            break;
        }
    }
    Ok(result?)
}
