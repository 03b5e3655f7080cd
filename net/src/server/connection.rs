//! The loop of one HTTP/1.1 connection: read a request, call the handler, write the response.
//!
//! A request's *head* is its request line and its headers.
//!
//! Invariants: responses are sent in request order, and a request is parsed only after the previous response. Nothing
//! is parsed after a refusal that leaves the framing ambiguous, because the rest of a body could be taken for a
//! request. An idle connection holds no receive buffer, so that it takes little memory. Nothing is read while the
//! handler runs. The stream is generic, so it can be TLS.
//!
//! A connection's `Entry` is its place in the server's table. Its phase selects the timeout that applies, and its
//! `held` counts the memory that the connection uses against the limits of the port.
//!
//! Runs on the core that serves the connection.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

use bytes::BytesMut;
use futures_lite::io::{AsyncRead, AsyncWrite};

use super::account::{Activity, Resource, ResourceGuard};
use super::head::{Head, HeadFault, ParsedHead, Version};
use super::request::{HeadLimit, Unserved};
use super::response::ConnectionHeader;
use super::state::{Entry, Phase, ServerState};
use super::{Handler, HeadDecision, Refusal, Request, Response, TransportError, proxy};

mod receive;
mod send;

/// The first bytes of a TLS handshake: the record type and the major version.
const TLS_HANDSHAKE: &[u8] = b"\x16\x03";

/// Why reading or writing ended.
enum End {
    /// The client closed its side.
    Eof,
    /// The timeout of the current step, such as reading the head or waiting for the next request, has passed.
    Expired,
    /// Nothing to read, and the server wants the connection closed.
    Closed,
    /// The server has dropped the connection or its request to make room at a limit on memory or connections.
    Dropped,
    /// The connection broke.
    Broken,
}

/// Why a request does not reach the handler.
enum Stop {
    /// Close the connection without a response.
    Quiet(End),
    /// Send an error response, then close the connection.
    Refuse(Refusal),
    /// Refuse with 431, then end the connection.
    HeadTooLarge(HeadLimit),
}

impl Stop {
    /// The refusal that describes it, even if no response is sent.
    fn refusal(&self) -> Refusal {
        match self {
            Stop::Refuse(refusal) => *refusal,
            Stop::HeadTooLarge(_) => Refusal::HeadTooLarge,
            Stop::Quiet(End::Eof | End::Broken | End::Closed) => Refusal::BodyCut,
            Stop::Quiet(End::Expired) => Refusal::Timeout,
            Stop::Quiet(End::Dropped) => Refusal::Overload,
        }
    }

    /// `limit` is the limit that the failed step enforces.
    fn of_head(fault: HeadFault, limit: HeadLimit) -> Stop {
        match fault {
            HeadFault::Malformed(part) => Stop::Refuse(Refusal::Malformed(part)),
            HeadFault::TooLarge => Stop::HeadTooLarge(limit),
        }
    }
}

pub(super) async fn run<H: Handler, S: AsyncRead + AsyncWrite + Unpin>(
    entry: Entry,
    handler: Rc<H>,
    stream: S,
    peer: SocketAddr,
) {
    let mut connection = Connection {
        entry,
        handler,
        stream,
        peer,
        buffer: BytesMut::new(),
    };
    loop {
        let outcome = match connection.read_head().await {
            // Boxed, so that an idle connection does not hold the state of a request, above all the handler's
            // future. Requests that follow each other closely share the allocation.
            Ok(first) => {
                connection.entry.slot.has_request.set(true);
                Box::pin(connection.exchange_while_busy(first)).await
            }
            Err(stop) => Err(stop),
        };
        if let Err(stop) = &outcome {
            connection.report_unreadable(stop);
        }
        match outcome {
            Ok(true) => ankusa_ring::yield_if_needed().await,
            Ok(false) => break connection.linger().await,
            Err(Stop::Refuse(refusal)) => {
                connection.count_refusal(refusal);
                let response = connection.handler.refusal(refusal);
                break connection.refuse(&response).await;
            }
            Err(Stop::HeadTooLarge(limit)) => {
                connection.count_refusal(Refusal::HeadTooLarge);
                let response = connection.handler.head_too_large(limit);
                break connection.refuse(&response).await;
            }
            Err(Stop::Quiet(End::Broken)) => {
                break connection.core().gauges.connections_broken.add(1);
            }
            // The end of the last response may still wait for room in the socket.
            Err(Stop::Quiet(End::Eof)) => {
                connection.entry.enter(Phase::Writing);
                break drop(poll_fn(|cx| connection.poll_end(cx)).await);
            }
            // Send the TLS `close_notify` if that is possible without waiting.
            Err(Stop::Quiet(End::Expired | End::Closed | End::Dropped)) => {
                break poll_fn(|cx| {
                    let _ = Pin::new(&mut connection.stream).poll_close(cx);
                    Poll::Ready(())
                })
                .await;
            }
        }
    }
}

struct Connection<H, S> {
    entry: Entry,
    handler: Rc<H>,
    stream: S,
    peer: SocketAddr,
    /// Bytes received but not yet consumed.
    buffer: BytesMut,
}

impl<H: Handler, S: AsyncRead + AsyncWrite + Unpin> Connection<H, S> {
    /// Sends a refusal as the last response.
    async fn refuse(&mut self, response: &Response) {
        let sent = self.answer(response, ConnectionHeader::Close, false).await;
        if sent.is_ok() {
            self.linger().await;
        }
    }

    /// Serves the request whose head is `next`, and further ones until the connection has been idle for a
    /// while. Returns what [`Connection::exchange`] returned for the last.
    async fn exchange_while_busy(&mut self, mut next: (usize, ParsedHead)) -> Result<bool, Stop> {
        while self.exchange(next.0, next.1).await? {
            ankusa_ring::yield_if_needed().await;
            if self.buffer.is_empty() {
                self.entry.set_expecting(true);
                let read = poll_fn(|cx| match self.poll_read(cx, 0) {
                    Poll::Pending if !self.entry.is_expecting() => Poll::Ready(Ok(0)),
                    polled => polled,
                });
                let read = read.await;
                self.entry.set_expecting(false);
                if read.map_err(Stop::Quiet)? == 0 {
                    return Ok(true);
                }
            }
            next = self.read_head().await?;
        }
        Ok(false)
    }

    /// Serves one request and sends its response. Returns `Ok(false)` if the connection must end after that response.
    async fn exchange(&mut self, head_len: usize, parsed: ParsedHead) -> Result<bool, Stop> {
        let bytes = &self.buffer[..head_len];
        let peer = self.core().client(&Head::new(bytes, &parsed, self.peer));
        let head = Head::new(bytes, &parsed, peer);
        let without_body = head.method() == b"HEAD";
        let (bytes_max, admitted) = match self.handler.on_head(&head) {
            HeadDecision::Body {
                bytes_max,
                admitted,
            } => (bytes_max, admitted),
            HeadDecision::Refuse(response) => {
                self.core().gauges.refused_at_head.add(1);
                let keeps = self.skip_received(head_len, &parsed);
                return self.reply(&response, &parsed, keeps, without_body).await;
            }
        };
        let (head, body) = self
            .read_body(head_len, &parsed, bytes_max, peer.ip())
            .await
            .inspect_err(|stop| {
                if let Stop::Refuse(Refusal::BodyTooLarge { limit }) = stop {
                    self.handler.body_too_large(&admitted, *limit);
                }
            })?;
        if self.buffer.is_empty() {
            // An empty slice would keep the core's shared receive buffer allocated.
            self.buffer = BytesMut::new();
        }
        let (version, keeps) = (parsed.version, parsed.keep_alive);
        let request = Request {
            head,
            parsed,
            body,
            peer,
        };

        self.entry.enter(Phase::Handling);
        let verification = match self.handler.verification_bytes(&admitted, &request.body) {
            0 => None,
            bytes => Some(self.hold_for_verification(peer, bytes).await?),
        };
        let gauges = &self.core().gauges;
        gauges.requests.add(1);
        gauges.requests_inflight.add(1);
        let response = self.handler.handle(request, admitted).await;
        self.core().gauges.requests_inflight.sub(1);
        drop(verification);
        self.entry.held.free_body();
        // The body was counted for the client that a trusted proxy has stated. The connection itself counts for its
        // peer. If the request has passed verification, its client's connections are dropped last from now on.
        self.entry.held.set_client(self.peer.ip());
        if response.is_verified {
            self.entry.held.set_verified(peer.ip());
        }
        self.reply_as(&response, version, keeps, without_body).await
    }

    /// Waits until `bytes`, which the handler may allocate to verify the request, fit within the port's memory limit.
    async fn hold_for_verification(
        &self,
        client: SocketAddr,
        bytes: u64,
    ) -> Result<ResourceGuard, Stop> {
        let held = ResourceGuard::stream(&self.entry.held);
        held.set_client(client.ip());
        held.take(Resource::Overhead, bytes)
            .await
            .map_err(Stop::Refuse)?;
        held.begin(Activity::Handling);
        Ok(held)
    }

    async fn reply(
        &mut self,
        response: &Response,
        parsed: &ParsedHead,
        keeps: bool,
        without_body: bool,
    ) -> Result<bool, Stop> {
        self.reply_as(
            response,
            parsed.version,
            keeps && parsed.keep_alive,
            without_body,
        )
        .await
    }

    async fn reply_as(
        &mut self,
        response: &Response,
        version: Version,
        keeps: bool,
        without_body: bool,
    ) -> Result<bool, Stop> {
        let keeps = keeps
            && !response.closes()
            && self.core().keep_alive.get()
            && !self.entry.held.is_dropped();
        let connection = match (keeps, version) {
            (false, _) => ConnectionHeader::Close,
            (true, Version::Http10) => ConnectionHeader::KeepAlive,
            (true, Version::Http11) => ConnectionHeader::None,
        };
        self.answer(response, connection, without_body)
            .await
            .map_err(Stop::Quiet)?;
        if keeps {
            self.entry.enter(if self.buffer.is_empty() {
                Phase::Idle
            } else {
                Phase::Head
            });
        }
        Ok(keeps)
    }

    fn core(&self) -> &Rc<ServerState> {
        self.entry.core()
    }

    fn report_unreadable(&self, stop: &Stop) {
        let core = self.core();
        core.report_unreadable(&*self.handler, &self.buffer, self.peer, stop.refusal());
        if matches!(stop, Stop::Quiet(End::Expired)) && self.entry.held.is_paused() {
            self.entry.held.report(Unserved::HandshakeExpired);
        }
    }

    fn count_refusal(&self, refusal: Refusal) {
        self.core().count_refusal(refusal);
        let transport = &self.core().transport;
        let error = if proxy::is_header(&self.buffer) {
            TransportError::UnexpectedProxyHeader
        } else if self.buffer.starts_with(TLS_HANDSHAKE) && transport.tls.is_none() {
            TransportError::Tls(io::Error::new(
                io::ErrorKind::Unsupported,
                "this port serves plain HTTP",
            ))
        } else {
            return;
        };
        transport.report(&*self.handler, self.peer, &error, b"");
    }
}

#[cfg(test)]
mod tests;
