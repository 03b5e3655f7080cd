//! The interface between the server and its user: the [`Handler`] trait, the request that it receives, and the reasons for
//! which the server refuses a request by itself.
//!
//! A request's *head* is its request line and its headers.
//!
//! The handler sees the head first and decides whether the body is read, so a refused request takes no memory for its body.
//! All calls run on the connection's core.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;

use super::head::{self, Head, MalformedPart, ParsedHead};
use super::{ConnectFailure, Response};

/// A complete request. On HTTP/1.1, the head and the body are slices of the buffer that received them, unless the body
/// is chunked. An HTTP/2 head is rebuilt in the form of HTTP/1.1.
pub struct Request {
    pub(crate) head: Bytes,
    pub(crate) parsed: ParsedHead,
    /// The body, exactly as sent (chunks joined).
    pub body: Bytes,
    /// The client: the other end of the connection, or the address that a trusted proxy stated with the PROXY protocol or
    /// in a header such as `X-Forwarded-For`.
    pub peer: SocketAddr,
}

impl Request {
    /// Builds a request from a head (including the empty line) and a body, to call a handler without a
    /// connection. Returns `None` if the head is invalid.
    pub fn of(head: Bytes, body: Bytes, peer: SocketAddr) -> Option<Request> {
        let parsed = head::parse(&head, head::HEADERS_MAX).ok()?;
        Some(Request {
            head,
            parsed,
            body,
            peer,
        })
    }

    /// Method, target and headers.
    pub fn head(&self) -> Head<'_> {
        Head::new(&self.head, &self.parsed, self.peer)
    }

    /// The raw bytes of the head. [`Bytes::slice_ref`] keeps a part without copying, but any such slice keeps
    /// its whole buffer allocated. That is a shared receive buffer of 64 KiB, or the request's own, which can be larger.
    pub fn head_bytes(&self) -> &Bytes {
        &self.head
    }

    /// A request with this head and peer, and another body.
    pub fn with_body(&self, body: Bytes) -> Request {
        Request {
            head: self.head.clone(),
            parsed: self.parsed.clone(),
            body,
            peer: self.peer,
        }
    }

    /// Moves a request out of a borrow, after which the original must not be read. Every `async fn` that takes
    /// a request by value holds two copies of it, in memory that has usually left the CPU cache.
    #[inline]
    pub fn take(&mut self) -> Request {
        Request {
            head: std::mem::take(&mut self.head),
            parsed: self.parsed.take(),
            body: std::mem::take(&mut self.body),
            peer: self.peer,
        }
    }
}

/// The handler's decision after it has seen a request's head.
#[expect(
    clippy::large_enum_variant,
    reason = "made and taken apart at once; a box would be an allocation"
)]
pub enum HeadDecision<A> {
    /// Read the body, then call [`Handler::handle`].
    Body {
        /// Size limit of the body. A larger body is refused with [`Refusal::BodyTooLarge`].
        bytes_max: u64,
        /// State that is passed to [`Handler::handle`] together with the body.
        admitted: A,
    },
    /// Send this response without reading the body.
    Refuse(Response),
}

/// Why the server itself refuses a request. The handler builds the response. Only an HTTP/1.1 connection closes after a
/// refusal; on HTTP/2, it ends the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// 400: the syntax or framing is invalid or ambiguous. The connection closes.
    Malformed(MalformedPart),
    /// 431: the head has too many lines or bytes. The connection closes.
    HeadTooLarge,
    /// 413: the body is over this limit. The connection closes.
    BodyTooLarge {
        /// The limit in bytes.
        limit: u64,
    },
    /// 408: the head or body timed out. The connection closes.
    Timeout,
    /// 400: the client closed its side before the body was complete. It probably does not read the response.
    BodyCut,
    /// 503: the request was dropped at a limit on memory or connections. The connection closes.
    Overload,
}

/// The limit that the head of a request exceeds, with its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeadLimit {
    /// The size of the request line and the headers.
    Bytes(usize),
    /// The number of headers.
    Headers(usize),
}

/// Why a request or a *handshake* ended before the handler could verify it. A handshake is the PROXY protocol header or
/// the TLS handshake that precedes a connection's first request. The server *drops* a request or connection, by
/// refusing or closing it, to make room for others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unserved {
    /// It was dropped at the limit on connections.
    ConnectionLimit,
    /// It was dropped at the limit on the memory of connections, handshakes, streams and heads.
    ConnectionMemory,
    /// It was dropped at the limit on the memory of bodies.
    BodyMemory,
    /// The client did not begin the TLS handshake or the PROXY protocol header in time, like a port scanner.
    HandshakeTimeout,
    /// A handshake timed out after the client had begun it, or a connection timed out while the server had paused
    /// reading from it.
    HandshakeExpired,
    /// The client offered no TLS version, cipher suite, signature scheme or protocol that the server has.
    TlsIncompatible,
    /// The client sent an alert, usually because it does not trust the certificate.
    TlsAlert,
    /// The client sent invalid TLS data, such as plain HTTP.
    TlsInvalid,
    /// A trusted proxy sent no valid PROXY protocol header.
    ProxyHeader,
}

/// The service behind a server. Shared by all connections of a core.
#[expect(
    async_fn_in_trait,
    reason = "single-threaded: the future needs no Send bound"
)]
pub trait Handler: 'static {
    /// State passed from [`Handler::on_head`] to [`Handler::handle`], or `()`.
    type Admitted;

    /// Inspects a request before its body is read. Must be fast, because it runs between two reads.
    fn on_head(&self, head: &Head<'_>) -> HeadDecision<Self::Admitted>;

    /// Handles a complete request. It runs to completion even if the client disconnects, and must enforce its
    /// own timeout. An HTTP/1.1 connection is not read while it runs.
    async fn handle(&self, request: Request, admitted: Self::Admitted) -> Response;

    /// Called before [`Handler::refusal`] when the body of an admitted request exceeds `limit`.
    fn body_too_large(&self, _admitted: &Self::Admitted, _limit: u64) {}

    /// The answer to [`Refusal::HeadTooLarge`], given the limit that applied.
    fn head_too_large(&self, _limit: HeadLimit) -> Response {
        self.refusal(Refusal::HeadTooLarge)
    }

    /// The memory that the verification of `body` can allocate. It counts toward the limit on the memory of
    /// connections, and not toward that of bodies.
    fn verification_bytes(&self, _admitted: &Self::Admitted, _body: &[u8]) -> u64 {
        0
    }

    /// Counts a request or handshake that was not served. A client is verified if one of its requests has recently
    /// passed verification.
    fn unserved(&self, _cause: Unserved, _client: IpAddr, _is_client_verified: bool) {}

    /// Reports a connection that ended before its first request, because the client and the port do not match.
    fn connect_failed(&self, _failure: ConnectFailure, _client: IpAddr) {}

    /// Whether the service expects requests for this path. Scanners ask for others.
    fn expects_path(&self, _path: &[u8]) -> bool {
        false
    }

    /// Reports a request that was invalid, was incomplete or had too large a head. `head` is what could be read of it,
    /// without any validation.
    fn unreadable(&self, _head: &Head<'_>, _refusal: Refusal) {}

    /// The answer to a request that the server itself refuses.
    fn refusal(&self, refusal: Refusal) -> Response;
}
