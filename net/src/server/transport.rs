//! The steps before the first request of a connection: PROXY protocol header, then TLS handshake. Both count as
//! *handshakes* here.
//!
//! A request's *head* is its request line and its headers.
//!
//! Both share the timeout of a request head. A server that uses neither never calls this code.
//! Runs on the connection's core.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;

use ankusa_ring::TcpStream;
use futures_lite::AsyncReadExt;

use super::account::{Layer, Metered};
use super::first_bytes::FirstBytes;
use super::proxy::{self, HeaderError, Parsed, TrustedProxies};
use super::request::Unserved;
use super::state::{Entry, Phase};
use super::{ConnectFailure, Handler, connection, http2};
use crate::paced::Paced;
use crate::tls::{ALPN_HTTP2, CurrentIdentity};

/// How clients reach a server. The default is plain HTTP/1.1 without proxies.
#[derive(Clone, Default)]
pub struct Transport {
    /// Requires TLS, and offers HTTP/2 through ALPN.
    pub tls: Option<CurrentIdentity>,
    /// Peers whose `X-Forwarded-For` is used as the client address.
    pub trusted_proxies: TrustedProxies,
    /// Requires a PROXY protocol header from trusted proxies. Other peers must not send one.
    pub proxy_protocol: bool,
    /// Called for each rejected connection. Clients control how often, so limit any logging.
    pub on_error: Option<fn(SocketAddr, &TransportError)>,
    /// The servers on other cores with which this one balances connections and shares memory limits. Ignored for a
    /// temporary server that accepts only until the cores take over the port.
    pub group: Option<std::sync::Arc<super::ServerGroup>>,
}

/// Why a connection was rejected before its first request.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    /// A trusted proxy sent no valid header.
    #[error(transparent)]
    ProxyHeader(#[from] HeaderError),
    /// The PROXY protocol is off, or the peer is not trusted.
    #[error("received an unexpected PROXY protocol header")]
    UnexpectedProxyHeader,
    /// The peer sent an alert or invalid TLS data. The kind is `Unsupported` if the port has no TLS.
    #[error("the TLS handshake failed: {0}")]
    Tls(io::Error),
}

impl TransportError {
    fn cause(&self) -> Unserved {
        use rustls::Error::{AlertReceived, NoApplicationProtocol, PeerIncompatible};

        let TransportError::Tls(error) = self else {
            return Unserved::ProxyHeader;
        };
        match error
            .get_ref()
            .and_then(|inner| inner.downcast_ref::<rustls::Error>())
        {
            Some(PeerIncompatible(_) | NoApplicationProtocol) => Unserved::TlsIncompatible,
            Some(AlertReceived(_)) => Unserved::TlsAlert,
            _ => Unserved::TlsInvalid,
        }
    }
}

impl Transport {
    pub(super) fn has_handshake(&self) -> bool {
        self.tls.is_some() || self.proxy_protocol
    }

    /// `first_bytes` is what the client sent in place of a TLS handshake.
    pub(super) fn report(
        &self,
        handler: &impl Handler,
        peer: SocketAddr,
        error: &TransportError,
        first_bytes: &[u8],
    ) {
        let failure = ConnectFailure::of(error, first_bytes, |path| handler.expects_path(path));
        handler.connect_failed(failure, peer.ip());
        if let Some(on_error) = self.on_error {
            on_error(peer, error);
        }
    }
}

/// Performs the configured handshakes, then serves the connection.
pub(super) async fn run<H: Handler>(
    entry: Entry,
    handler: Rc<H>,
    mut stream: Metered<TcpStream>,
    mut peer: SocketAddr,
) {
    let core = Rc::clone(entry.core());
    let transport = &core.transport;
    let reject = |peer: SocketAddr, error: Option<TransportError>, first_bytes: &[u8]| {
        core.gauges.handshakes_failed.add(1);
        // A connection that was dropped at a limit on memory or connections has already been reported.
        if !entry.held.is_dropped() {
            let cause = match &error {
                Some(error) => error.cause(),
                None if entry.held.is_silent() => Unserved::HandshakeTimeout,
                None => Unserved::HandshakeExpired,
            };
            entry.held.report(cause);
        }
        match error {
            Some(error) => transport.report(&*handler, peer, &error, first_bytes),
            None => handler.connect_failed(ConnectFailure::Other, peer.ip()),
        }
    };
    entry.enter(Phase::Head);
    if transport.proxy_protocol && transport.trusted_proxies.contains(peer.ip()) {
        match entry
            .slot
            .until_signal(read_proxy_header(&mut stream, peer))
            .await
        {
            Some(Ok(Some(client))) => {
                peer = client;
                // Count the connection for the real client. If that has many connections and no recent verified
                // request, this one must queue before it reads.
                entry.held.set_client(peer.ip());
                entry.held.queue_if_many();
            }
            Some(Ok(None)) => return,
            Some(Err(error)) => return reject(peer, Some(error.into()), b""),
            None => return reject(peer, None, b""),
        }
    }
    let Some(identity) = &transport.tls else {
        entry.enter_first();
        return connection::run(entry, handler, stream, peer).await;
    };
    // Count the memory of the TLS session against the port's limit. `Paced` makes the reads yield, so that a fast
    // client cannot keep the core in the handshake.
    entry.held.add_layer(&Layer::TLS);
    let stream = FirstBytes::new(Paced::new(stream));
    let handshake = Box::pin(identity.acceptor().accept(stream).into_fallible());
    let stream = match entry.slot.until_signal(handshake).await {
        Some(Ok(stream)) => Box::new(stream),
        Some(Err((error, stream))) if error.kind() == io::ErrorKind::InvalidData => {
            return reject(
                peer,
                Some(TransportError::Tls(error)),
                stream.other_than_tls(),
            );
        }
        // The peer closed the connection, as a TCP health check does.
        Some(Err(_)) => return,
        None => return reject(peer, None, b""),
    };
    entry.enter_first();
    let name = stream.get_ref().1.server_name().map(Box::<str>::from);
    let (slot, service) = (Rc::clone(&entry.slot), Rc::clone(&handler));
    if stream.get_ref().1.alpn_protocol() == Some(ALPN_HTTP2) {
        Box::pin(http2::run(entry, handler, stream, peer)).await;
    } else {
        connection::run(entry, handler, stream, peer).await;
    }
    if !slot.has_request.get() && name.is_some_and(|name| !identity.get().has_name(&name)) {
        service.connect_failed(ConnectFailure::WrongName, peer.ip());
    }
}

/// Reads exactly one header and returns the client address, or `None` if the connection ends first.
async fn read_proxy_header(
    stream: &mut Metered<TcpStream>,
    peer: SocketAddr,
) -> Result<Option<SocketAddr>, HeaderError> {
    let mut header = Vec::new();
    loop {
        let start = header.len();
        match proxy::parse_header(&header)? {
            Parsed::Client(client) => return Ok(Some(client.unwrap_or(peer))),
            Parsed::Needs(more) => header.resize(start + more, 0),
        }
        if stream.read_exact(&mut header[start..]).await.is_err() {
            return Ok(None);
        }
    }
}
