//! Admin requests to the other nodes of a fleet, its *peers*. Runs on core 0.
//!
//! A request goes only to the URL in a signed heartbeat, and carries no token. Instead, the request and its response
//! are signed with a key that is derived from `backup.signing_key`. A request must name the receiver's process and
//! clock, so the first one to a peer is refused with 401, and is repeated with the values in that response.

mod auth;

pub use auth::{Claim, Message};

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use ankusa_config::{Config, UrlHost, parse_url};
use ankusa_cores::Core;
use ankusa_net::client::{
    Call, CallError, Client, ClientConfig, Destination, Scheme, TlsClient, TlsError,
};
use ankusa_net::types::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use ankusa_ring::lock;
use ankusa_runtime::states::PeerState;
use bytes::Bytes;
use futures_util::StreamExt;

use self::auth::{Clock, Nonces};
use super::keys::{Keys, random_id};
use super::place::Place;
use super::registry::Heartbeat;
use super::{Fleet, within};
use crate::Membership;

/// The HTTP header that carries the signature of a request between nodes, and that of its response.
pub const HEADER: &str = "x-ankusa-peer";
/// The limit on concurrent requests for one admin request.
pub const CONCURRENCY: usize = 32;
const CONNECT_MS: u64 = 2000;
const RESPONSE_BYTES_MAX: usize = 128 << 20;
/// How long a change waits until other nodes have applied it.
const SYNC_TIMEOUT: Duration = Duration::from_secs(4);
/// The request that asks whether a node still runs, before it is rescued.
const HEALTH_CHECK: Message<'static> = Message {
    method: "GET",
    target: "/health",
    body: b"",
};

/// Why the certificates in `admin.tls.ca` cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// The file cannot be read.
    #[error("{0}")]
    Read(#[from] std::io::Error),
    /// The file has no usable certificates.
    #[error("{0}")]
    Parse(#[from] TlsError),
}

/// Why a request to another node has no trusted response. In the messages, "it" is that node.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// The URL in its heartbeat cannot be parsed, or no valid request can be built for it.
    #[error("its fleet.advertise_url is not valid")]
    Url,
    /// The host in its URL has no address.
    #[error("its host name does not resolve")]
    Dns,
    /// The connection or the HTTP exchange failed.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The caller's time limit has passed.
    #[error("it did not answer in time")]
    Timeout,
    /// The response exceeds the size limit.
    #[error("its response is larger than 128 MiB")]
    TooLarge,
    /// A response with this status arrived, but without a valid signature.
    #[error(
        "the response ({0}) is not signed by it; check backup.signing_key and fleet.advertise_url"
    )]
    Unsigned(StatusCode),
    /// No request was sent, because anyone could forge a signature with this node's key.
    #[error("this node trusts no other, because its backup.signing_key is a placeholder")]
    GuessableKey,
}

/// What a node keeps between requests to and from other nodes: their clocks, and the nonces that it has seen.
pub struct Peers {
    /// The trusted certificates if `admin.tls.ca` is set.
    tls: Option<TlsClient>,
    started: Instant,
    /// The clock that each peer has last reported, and when.
    clocks: Mutex<HashMap<String, (Clock, Instant)>>,
    nonces: Mutex<Nonces>,
}

/// A node that can be asked.
#[derive(Clone, Debug)]
pub struct Peer {
    /// Its id in the registry. A request is signed for this id, so no other node accepts it.
    pub id: String,
    url: String,
    /// Whether it has stopped cleanly without hooks or other work. If it does not answer, only its history is missing.
    pub holds_nothing: bool,
}

/// The rights with which a node asks a peer.
#[derive(Clone, Copy, Debug)]
pub struct Access<'a> {
    /// Whether the request has the rights of an admin.
    pub is_admin: bool,
    /// The encoded caller on whose behalf the node asks, if there is one.
    pub principal: Option<&'a str>,
}

impl Access<'static> {
    /// The node asks for itself, and may change something.
    pub const OWN_ADMIN: Self = Access {
        is_admin: true,
        principal: None,
    };
    /// The node asks for itself, and only reads.
    pub const OWN_READER: Self = Access {
        is_admin: false,
        principal: None,
    };
}

impl Peers {
    pub(super) fn new(config: &Config, started: Instant) -> Result<Peers, TrustError> {
        let pem = config.sharing.admin_ca.as_ref().map(std::fs::read);
        let tls = pem.transpose()?.map(|pem| TlsClient::only(&pem));
        Ok(Peers {
            tls: tls.transpose()?,
            started,
            clocks: Mutex::default(),
            nonces: Mutex::default(),
        })
    }
}

/// Returns the keys that authenticate a request and its response. `None` if `backup.signing_key` is a placeholder,
/// which anyone could guess.
///
/// A health check reveals and changes nothing, so it uses even such a key. Otherwise a running node whose heartbeats
/// fail would be rescued, and its hooks delivered twice.
fn keys_for<'a>(place: &'a Place, message: Message<'_>) -> Option<&'a Keys> {
    match message == HEALTH_CHECK {
        true => Some(&place.keys),
        false => place.peer_keys.as_ref(),
    }
}

impl Fleet {
    fn clock(&self) -> Clock {
        Clock {
            process: self.process.clone(),
            ms: (self.system.now() - self.peers.started).as_millis() as u64,
        }
    }

    /// Verifies a request's header. Returns what it states, and whether the request is new and not a replayed one.
    /// `None` if the signature is invalid.
    pub fn authenticate(&self, header: &str, message: Message<'_>) -> Option<(Claim, bool)> {
        let place = self.place();
        let claim = Claim::verify(keys_for(&place, message)?, &self.id, header, message)?;
        let is_new = lock(&self.peers.nonces).admit(&claim, &self.clock());
        Some((claim, is_new))
    }

    /// A signature of the settings below `prefix`. Nodes can compare it, and it reveals no secret.
    pub fn sign_settings(&self, config: &Config, prefix: &str) -> String {
        self.place()
            .keys
            .tag(&[b"settings fingerprint", &config.fingerprint(prefix)])
    }

    /// The value of [`HEADER`] for the response to the request that carried `claim`.
    pub fn sign_response(&self, claim: &Claim, status: StatusCode, body: &[u8]) -> String {
        claim.sign_response(&self.place().keys, &self.clock(), status.as_u16(), body)
    }

    /// The other nodes that may hold hooks which no other node has.
    pub fn peers(&self) -> Vec<Peer> {
        let view = self.registry.view();
        let peers = view.iter().filter(|(id, node)| {
            **id != self.id && matches!(node.state(), PeerState::Live | PeerState::Silent)
        });
        let peer = |(id, node): (&String, &super::registry::Node)| Peer {
            id: id.clone(),
            url: (node.heartbeat.as_ref()).map_or_else(String::new, |beat| beat.url.clone()),
            holds_nothing: (node.heartbeat.as_ref()).is_some_and(Heartbeat::holds_nothing),
        };
        peers.map(peer).collect()
    }
}

impl Peer {
    /// Sends a signed request.
    pub async fn call(
        &self,
        core: &Core,
        fleet: &Fleet,
        access: Access<'_>,
        message: Message<'_>,
        timeout: Duration,
    ) -> Result<(StatusCode, Bytes), PeerError> {
        let calls = async {
            let to = self.resolve(core).await?;
            let send = || self.send(core, fleet, &to, access, message, timeout);
            match send().await? {
                // The 401 response has told this node the peer's current process and time, so a second request can
                // succeed.
                (StatusCode::UNAUTHORIZED, _) => send().await,
                response => Ok(response),
            }
        };
        (within(core.host(), timeout, calls).await).map_err(|_| PeerError::Timeout)?
    }

    async fn resolve(&self, core: &Core) -> Result<(String, Rc<Destination>), PeerError> {
        let url = parse_url(&self.url).map_err(|_| PeerError::Url)?;
        let (host, ip) = match &url.host {
            UrlHost::Ip(ip) => (ip.to_string(), *ip),
            UrlHost::Name(name) => {
                let found = core.resolver().resolve(name).await.ok();
                // Prefer an IPv4 address, because an admin port listens on IPv4 unless it is configured otherwise.
                let ip = found.and_then(|ips| ips.iter().copied().min_by_key(|ip| ip.is_ipv6()));
                (name.clone(), ip.ok_or(PeerError::Dns)?)
            }
        };
        let server_name = core.config().sharing.admin_server_name.clone();
        let destination = Destination {
            scheme: if url.https {
                Scheme::Https
            } else {
                Scheme::Http
            },
            host: server_name.unwrap_or(host),
            port: url.port,
            ip,
        };
        Ok((url.authority(), Rc::new(destination)))
    }

    async fn send(
        &self,
        core: &Core,
        fleet: &Fleet,
        (authority, destination): &(String, Rc<Destination>),
        Access {
            is_admin,
            principal,
        }: Access<'_>,
        message: Message<'_>,
        timeout: Duration,
    ) -> Result<(StatusCode, Bytes), PeerError> {
        let (place, peers) = (fleet.place(), &fleet.peers);
        let keys = keys_for(&place, message).ok_or(PeerError::GuessableKey)?;
        let known = lock(&peers.clocks).get(&self.id).cloned();
        let claim = Claim {
            is_admin,
            principal: principal.map(String::from),
            clock: known.map_or_else(Clock::default, |(clock, at)| Clock {
                ms: clock
                    .ms
                    .saturating_add((fleet.system.now() - at).as_millis() as u64),
                ..clock
            }),
            nonce: random_id() + &random_id(),
        };
        let mut headers = HeaderMap::new();
        // The connection is closed after the request, because the idle connections of many peers would use up the admin
        // port's connection limit.
        for (name, value) in [
            ("host", authority.as_str()),
            ("connection", "close"),
            ("content-type", "application/json"),
            (HEADER, &claim.sign(keys, &self.id, message)),
        ] {
            headers.insert(
                name,
                HeaderValue::from_str(value).map_err(|_| PeerError::Url)?,
            );
        }
        let mut request = Request::new(Bytes::copy_from_slice(message.body));
        *request.method_mut() = message.method.parse().map_err(|_| PeerError::Url)?;
        *request.uri_mut() = message.target.parse().map_err(|_| PeerError::Url)?;
        *request.headers_mut() = headers;
        let response = match &fleet.node.network {
            Some(network) => network.call(request).await?,
            None => {
                let tls = peers.tls.clone().or_else(|| core.default_tls().cloned());
                call(tls, destination, request, timeout).await?
            }
        };
        let (answer, body) = response.into_parts();
        let (status, header) = (answer.status, answer.headers.get(HEADER));
        let header = header
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default();
        let clock = claim.verify_response(keys, header, status.as_u16(), &body);
        let clock = clock.ok_or(PeerError::Unsigned(status))?;
        lock(&peers.clocks).insert(self.id.clone(), (clock, fleet.system.now()));
        Ok((status, body))
    }
}

async fn call(
    tls: Option<TlsClient>,
    destination: &Rc<Destination>,
    request: Request<Bytes>,
    timeout: Duration,
) -> Result<Response<Bytes>, PeerError> {
    let (head, body) = request.into_parts();
    let call = Call {
        method: head.method,
        target: head.uri,
        headers: head.headers,
        body,
        connect_ms: CONNECT_MS,
        total_ms: timeout.as_millis() as u64,
        response_bytes_max: RESPONSE_BYTES_MAX,
    };
    let client = Client::new(ClientConfig {
        tls,
        ..ClientConfig::default()
    });
    let answer = client.call(destination, call).await;
    client.close_idle();
    let answer = answer?;
    if answer.is_cut && answer.body.len() >= RESPONSE_BYTES_MAX {
        return Err(PeerError::TooLarge);
    }
    let mut response = Response::new(answer.body);
    (*response.status_mut(), *response.headers_mut()) = (answer.status, answer.headers);
    Ok(response)
}

/// Makes the peers read the settings log and the heartbeats now. Returns those that did not confirm.
pub async fn synchronize(core: &Core, membership: &Membership) -> Vec<String> {
    let Some(fleet) = membership.get() else {
        return Vec::new();
    };
    let message = Message {
        method: "POST",
        target: "/v1/fleet/sync",
        body: b"",
    };
    let calls = fleet.peers().into_iter().map(|peer| async move {
        let answer = peer
            .call(core, fleet, Access::OWN_ADMIN, message, SYNC_TIMEOUT)
            .await;
        let is_applied = answer.map_or(peer.holds_nothing, |(status, _)| status.is_success());
        (!is_applied).then_some(peer.id)
    });
    let failed: Vec<_> = futures_util::stream::iter(calls)
        .buffered(CONCURRENCY)
        .collect()
        .await;
    failed.into_iter().flatten().collect()
}

/// Whether the node `id` serves at `url`.
pub(super) async fn answers(core: &Core, membership: &Membership, id: &str, url: &str) -> bool {
    let Some(fleet) = membership.get() else {
        return false;
    };
    let (id, url) = (id.into(), url.into());
    let answer = Peer {
        id,
        url,
        holds_nothing: false,
    }
    .call(core, fleet, Access::OWN_READER, HEALTH_CHECK, SYNC_TIMEOUT)
    .await;
    answer.is_ok_and(|(status, _)| status.is_success())
}

/// The outgoing connections of a simulated node.
pub trait Network: Send + Sync {
    /// Sends a request to the admin port of another node.
    fn call(
        &self,
        request: Request<Bytes>,
    ) -> ankusa_wal::host::LocalFuture<Result<Response<Bytes>, CallError>>;
}
