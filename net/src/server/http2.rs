//! HTTP/2, used when TLS negotiates it. The h2 crate does the framing; the handler and limits are those of HTTP/1.1.
//!
//! A request's *head* is its request line and its headers.
//!
//! Each request head is converted to the equivalent HTTP/1.1 head and goes through the same strict parser, so
//! the handler sees one kind of request. The handler runs in its own task, so a stream reset or a disconnect
//! does not cancel it.
//!
//! The connection and the tasks of all its streams run on one core. To make room at a limit on memory or connections,
//! the server can *drop* a stream, which is then refused, or the whole connection.
//!
//! The connection's `Entry` is its place in the server's table, and its `Phase` selects the timeout. A `ResourceGuard`,
//! named `held`, counts the memory of the connection or of one stream against the limits of the port. Its `Activity`
//! tells the server what to drop first: idle connections, and last those whose request is in the handler.

use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use ankusa_ring::Timer;
use bytes::{Bytes, BytesMut};
use futures_lite::FutureExt;
use futures_lite::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, sink};
use h2::RecvStream;
use h2::server::SendResponse;
use hyper::header::{EXPECT, HOST};
use hyper::http;

use super::account::{Activity, Layer, Resource, ResourceGuard};
use super::head::{self, BodyFraming, Head, HeadFault, MalformedPart, ParsedHead};
use super::request::HeadLimit;
use super::state::{Entry, Phase, Signal};
use super::{Handler, HeadDecision, Refusal, Request, Response};
use crate::hyper_io::HyperIo;

/// Limit on concurrent requests per connection.
const STREAMS_MAX: u32 = 128;
/// Flow-control windows of one stream and of the whole connection.
const STREAM_WINDOW_BYTES: u32 = 256 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 1024 * 1024;
/// Limit on unsent response bytes per stream.
const SEND_BYTES_MAX: usize = 64 * 1024;
/// The memory that is counted for a stream, in addition to its head and body.
const STREAM_BYTES: u64 = 6 * 1024;
/// The memory that a stream keeps until the client has read its response. It is counted for the connection.
const RESPONSE_BYTES: u64 = 1536;
/// How much the connection reads before it lets the tasks of its streams run. A body is counted against the memory
/// limit only when its stream takes the data, so this limits the uncounted bytes.
const READ_BYTES_MAX: u64 = 128 * 1024;
/// How often an incomplete body is checked against its timeout and minimum rate.
const BODY_CHECK: Duration = Duration::from_millis(500);

/// Serves a connection until its client ends it, it is idle too long, or the server stops.
pub(super) async fn run<H: Handler, S: AsyncRead + AsyncWrite + Unpin>(
    entry: Entry,
    handler: Rc<H>,
    mut stream: S,
    peer: SocketAddr,
) {
    let core = Rc::clone(entry.core());
    entry.held.add_layer(&Layer::HTTP2);
    let streams = Rc::new(Streams {
        entry,
        handler,
        peer,
        open: Cell::new(0),
        handling: Cell::new(0),
        body_bytes: Cell::new(0),
        is_closing: Cell::new(false),
        needs_goaway: Cell::new(false),
    });
    let end = streams.drive(Box::pin(accept(&streams, &mut stream))).await;
    streams.entry.held.set_read_budget(None);
    let Some(end) = end else { return };
    if let Err(error) = end {
        tracing::debug!(%error, "HTTP/2 connection failed");
        core.gauges.connections_broken.add(1);
    }
    // Closing with unread data resets the connection, and the client could miss the last frames.
    streams.is_closing.set(true);
    streams.entry.enter(Phase::Draining);
    let linger = async {
        stream.close().await?;
        copy(stream.take(core.limits.drain_bytes_max), sink()).await
    };
    streams.entry.slot.until_signal(linger).await;
}

/// Runs the protocol, and starts a task for each stream.
async fn accept<H: Handler, S: AsyncRead + AsyncWrite + Unpin>(
    streams: &Rc<Streams<H>>,
    socket: S,
) -> Result<(), h2::Error> {
    let core = streams.entry.core();
    let mut connection = h2::server::Builder::new()
        .max_concurrent_streams(STREAMS_MAX)
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_header_list_size(core.limits.head_bytes_max as u32)
        .max_send_buffer_size(SEND_BYTES_MAX)
        .handshake(HyperIo::new(socket))
        .await?;
    poll_fn(|cx| {
        if streams.needs_goaway.take() {
            connection.graceful_shutdown();
        }
        while let Some(accepted) = ready!(connection.poll_accept(cx)) {
            let (request, sender) = accepted?;
            streams.entry.slot.has_request.set(true);
            if !core.keep_alive.get() {
                streams.is_closing.set(true);
            }
            let responder = Responder::new(&request, sender);
            match NewStream::admit(streams, request) {
                Some(stream) => ankusa_ring::spawn(serve_stream(stream, responder)),
                None => responder.send(streams, refuse(streams, Refusal::Overload)),
            }
        }
        Poll::Ready(Ok(()))
    })
    .await
}

/// State shared by the streams of a connection.
struct Streams<H> {
    entry: Entry,
    handler: Rc<H>,
    peer: SocketAddr,
    open: Cell<usize>,
    /// The open streams whose request has reached the handler.
    handling: Cell<usize>,
    /// Body bytes received on all streams.
    body_bytes: Cell<u64>,
    /// The connection ends when its open streams have ended.
    is_closing: Cell<bool>,
    /// Makes [`accept`] send GOAWAY, which tells the client to start no further stream, and lets the open ones finish.
    needs_goaway: Cell<bool>,
}

impl<H> Streams<H> {
    /// Polls `connection` until it ends. Returns `None` if it has timed out or was dropped at a limit.
    async fn drive<C: Future>(&self, mut connection: Pin<Box<C>>) -> Option<C::Output> {
        let slot = &self.entry.slot;
        let mut has_sent_goaway = false;
        poll_fn(|cx| {
            if slot.signal() == Signal::Expired {
                return Poll::Ready(None);
            }
            slot.park(cx);
            self.entry.held.set_read_budget(Some(READ_BYTES_MAX));
            let polled = connection.as_mut().poll(cx).map(Some);
            if slot.signal() == Signal::Dropped && self.handling.get() == 0 {
                return Poll::Ready(None);
            }
            let must_close = self.is_closing.get()
                || slot.signal() == Signal::Close
                || self.entry.core().is_stopping();
            if must_close && !has_sent_goaway && polled.is_pending() {
                has_sent_goaway = true;
                self.is_closing.set(true);
                self.needs_goaway.set(true);
                if self.open.get() == 0 {
                    self.enter_without_streams();
                }
                cx.waker().wake_by_ref();
            }
            polled
        })
        .await
    }

    fn enter_without_streams(&self) {
        if !self.is_closing.get() {
            return self.entry.enter(Phase::Idle);
        }
        self.entry.enter(Phase::Draining);
        // Until the client has answered the GOAWAY, a request may be in transit. The connection must therefore not
        // count as idle, because idle connections are the first to be dropped.
        self.entry.held.begin(Activity::Transfer);
    }

    /// Completes when a body that starts now has timed out. The minimum rate applies to the whole
    /// connection, because a client may send its bodies one after another.
    async fn body_timeout(&self, timeout_ms: u64) {
        let core = self.entry.core();
        let (start_ms, start_bytes) = (core.clock.now_ms(), self.body_bytes.get());
        loop {
            Timer::new(BODY_CHECK).await;
            let now_ms = core.clock.now_ms();
            let end_ms = (start_ms + timeout_ms).min(core.received_until_ms.get());
            let bytes = self.body_bytes.get() - start_bytes;
            if now_ms >= end_ms || core.limits.is_too_slow(bytes, now_ms - start_ms) {
                return;
            }
        }
    }
}

/// A stream that is being served. The connection has no timeout of its own while one exists.
struct OpenStream<H>(Rc<Streams<H>>);

impl<H> OpenStream<H> {
    fn new(streams: Rc<Streams<H>>) -> Self {
        if streams.open.replace(streams.open.get() + 1) == 0 {
            streams.entry.enter(Phase::Handling);
            streams.entry.held.begin(Activity::Transfer);
        }
        OpenStream(streams)
    }
}

impl<H> Drop for OpenStream<H> {
    fn drop(&mut self) {
        let streams = &self.0;
        streams.open.set(streams.open.get() - 1);
        if streams.open.get() == 0 {
            streams.enter_without_streams();
        }
    }
}

/// A stream that waits for its handler. While one exists, a connection that the server has dropped stays open, so that
/// the handler's response can be sent.
struct HandledStream<'a, H>(&'a Streams<H>);

impl<'a, H> HandledStream<'a, H> {
    fn new(streams: &'a Streams<H>) -> Self {
        streams.handling.update(|count| count + 1);
        streams.entry.held.begin(Activity::Handling);
        HandledStream(streams)
    }
}

impl<H> Drop for HandledStream<'_, H> {
    fn drop(&mut self) {
        self.0.handling.update(|count| count - 1);
        if self.0.handling.get() == 0 {
            self.0.entry.held.begin(Activity::Transfer);
            self.0.entry.held.wake();
        }
    }
}

/// A request whose head has arrived.
struct NewStream<H> {
    open: OpenStream<H>,
    /// Shared with the handler's task, which can outlast the stream.
    held: Rc<ResourceGuard>,
    head: Option<Bytes>,
    body: RecvStream,
}

impl<H: Handler> NewStream<H> {
    /// Counts the stream against the memory limit, or refuses it. This must happen before the stream's task runs: a few
    /// compressed bytes can expand to a full head, and every connection could do that before any such task runs.
    fn admit(streams: &Rc<Streams<H>>, request: http::Request<RecvStream>) -> Option<NewStream<H>> {
        let (parts, body) = request.into_parts();
        let head = head_bytes(&parts);
        streams.entry.held.note_buffered(RESPONSE_BYTES);
        let held = ResourceGuard::stream(&streams.entry.held);
        held.begin(Activity::Transfer);
        held.request(
            Resource::Overhead,
            STREAM_BYTES + head.as_ref().map_or(0, Bytes::len) as u64,
        );
        (!held.is_dropped()).then(|| NewStream {
            open: OpenStream::new(Rc::clone(streams)),
            held: Rc::new(held),
            head,
            body,
        })
    }
}

/// The sending half of a stream.
struct Responder {
    sender: RefCell<SendResponse<Bytes>>,
    is_head_method: bool,
    /// The client has sent `Expect`, and has not been asked for its body.
    withholds_body: Cell<bool>,
}

impl Responder {
    fn new(request: &http::Request<RecvStream>, sender: SendResponse<Bytes>) -> Responder {
        Responder {
            sender: RefCell::new(sender),
            is_head_method: request.method() == http::Method::HEAD,
            withholds_body: Cell::new(request.headers().contains_key(EXPECT)),
        }
    }

    fn send_continue(&self) -> Result<(), h2::Error> {
        self.withholds_body.set(false);
        let mut response = http::Response::new(());
        *response.status_mut() = http::StatusCode::CONTINUE;
        self.sender.borrow_mut().send_informational(response)
    }

    /// Completes when the client resets the stream, or the connection ends.
    async fn until_reset(&self) {
        let _ = poll_fn(|cx| self.sender.borrow_mut().poll_reset(cx)).await;
    }

    /// Queues the response. The connection sends it as its flow control allows.
    fn send<H>(self, streams: &Streams<H>, response: Response) {
        let date = streams.entry.core().clock.date();
        let (head, body) = response.into_http2(self.is_head_method, &date).into_parts();
        let head = http::Response::from_parts(head, ());
        let sent = self
            .sender
            .into_inner()
            .send_response(head, body.is_empty());
        let sent = sent.and_then(|mut stream| match body.is_empty() {
            true => Ok(()),
            false => stream.send_data(body, true),
        });
        if let Err(error) = sent {
            tracing::debug!(%error, "cannot send an HTTP/2 response");
        }
    }
}

fn refuse<H: Handler>(streams: &Streams<H>, refusal: Refusal) -> Response {
    streams.entry.core().count_refusal(refusal);
    streams.handler.refusal(refusal)
}

async fn serve_stream<H: Handler>(stream: NewStream<H>, responder: Responder) {
    let streams = Rc::clone(&stream.open.0);
    // Boxed, because each future around it would otherwise hold a copy of its state.
    let answered = Box::pin(answer(stream, &responder));
    let reset = async {
        responder.until_reset().await;
        None
    };
    if let Some(response) = async { Some(answered.await) }.or(reset).await {
        responder.send(&streams, response);
    }
}

async fn answer<H: Handler>(mut stream: NewStream<H>, responder: &Responder) -> Response {
    let streams = &stream.open.0;
    let (head, body) = (stream.head.take(), &mut stream.body);
    let outcome = exchange(streams, head, body, responder, &stream.held).await;
    stream.held.free_body();
    // NOTE: responding before the body has ended resets the stream, and some clients (curl 7.88) then
    // report an error in place of the status. A client that sent `Expect` waits for an early response.
    if !stream.body.is_end_stream()
        && !responder.withholds_body.get()
        && !matches!(outcome, Err(Refusal::Timeout | Refusal::BodyCut))
    {
        stream.held.begin(Activity::Idle);
        let timeout = streams.body_timeout(streams.entry.core().limits.drain_ms);
        let discarded = discard(streams, &mut stream.body).or(timeout);
        stream.held.until_dropped().or(discarded).await;
    }
    outcome.unwrap_or_else(|refusal| refuse(streams, refusal))
}

/// Serves one stream: parses its head, lets the handler admit it, receives its body, and runs the handler.
async fn exchange<H: Handler>(
    streams: &Rc<Streams<H>>,
    head: Option<Bytes>,
    body: &mut RecvStream,
    responder: &Responder,
    held: &Rc<ResourceGuard>,
) -> Result<Response, Refusal> {
    let core = streams.entry.core();
    let head = head.ok_or(Refusal::Malformed(MalformedPart::Header))?;
    let report = |refusal| core.report_unreadable(&*streams.handler, &head, streams.peer, refusal);
    let too_large = |limit| {
        report(Refusal::HeadTooLarge);
        core.count_refusal(Refusal::HeadTooLarge);
        Ok(streams.handler.head_too_large(limit))
    };
    if head.len() > core.limits.head_bytes_max {
        return too_large(HeadLimit::Bytes(core.limits.head_bytes_max));
    }
    let mut parsed = match head::parse(&head, core.limits.headers_max) {
        Ok(parsed) => parsed,
        Err(HeadFault::Malformed(part)) => {
            report(Refusal::Malformed(part));
            return Err(Refusal::Malformed(part));
        }
        Err(HeadFault::TooLarge) => return too_large(HeadLimit::Headers(core.limits.headers_max)),
    };
    if parsed.body == BodyFraming::Length(0) && !body.is_end_stream() {
        // No length was announced, and there is a body.
        parsed.body = BodyFraming::Chunked;
    }
    let peer = core.client(&Head::new(&head, &parsed, streams.peer));
    held.set_client(peer.ip());
    let (bytes_max, admitted) = match streams.handler.on_head(&Head::new(&head, &parsed, peer)) {
        HeadDecision::Body {
            bytes_max,
            admitted,
        } => (bytes_max, admitted),
        HeadDecision::Refuse(response) => {
            core.gauges.refused_at_head.add(1);
            return Ok(response);
        }
    };
    core.gauges.bytes_in.add(head.len() as u64);
    let body = receive_body(streams, body, responder, &parsed, bytes_max, held).await;
    let body = body.inspect_err(|refusal| {
        report(*refusal);
        if let Refusal::BodyTooLarge { limit } = refusal {
            streams.handler.body_too_large(&admitted, *limit);
        }
    })?;
    let bytes = streams.handler.verification_bytes(&admitted, &body);
    held.take(Resource::Overhead, bytes).await?;
    let request = Request {
        head,
        parsed,
        body,
        peer,
    };
    handle(streams, request, admitted, Rc::clone(held))
        .await
        .ok_or(Refusal::Overload)
}

/// Runs the handler in its own task, which continues if the caller is dropped.
async fn handle<H: Handler>(
    streams: &Rc<Streams<H>>,
    request: Request,
    admitted: H::Admitted,
    held: Rc<ResourceGuard>,
) -> Option<Response> {
    let _handled = HandledStream::new(streams);
    held.begin(Activity::Handling);
    let client = request.peer.ip();
    let streams = Rc::clone(streams);
    // Boxed, because each future around it would otherwise hold copies of its state.
    let task = Box::pin(async move {
        let gauges = Arc::clone(&streams.entry.core().gauges);
        gauges.requests.add(1);
        gauges.requests_inflight.add(1);
        let response = streams.handler.handle(request, admitted).await;
        gauges.requests_inflight.sub(1);
        drop(held);
        // The request has passed verification, so the server drops this client's connections last from now on.
        if response.is_verified {
            streams.entry.held.set_verified(client);
        }
        response
    });
    ankusa_ring::run_detached(task).await
}

/// Receives a whole body, unless it times out or is dropped at the limit on memory.
async fn receive_body<H>(
    streams: &Streams<H>,
    body: &mut RecvStream,
    responder: &Responder,
    parsed: &ParsedHead,
    bytes_max: u64,
    held: &ResourceGuard,
) -> Result<Bytes, Refusal> {
    if body.is_end_stream() {
        return Ok(Bytes::new());
    }
    let dropped = async {
        held.until_dropped().await;
        Err(Refusal::Overload)
    };
    let late = async {
        streams
            .body_timeout(streams.entry.core().limits.body_ms)
            .await;
        Err(Refusal::Timeout)
    };
    collect(streams, body, responder, parsed, bytes_max, held)
        .or(dropped)
        .or(late)
        .await
}

async fn collect<H>(
    streams: &Streams<H>,
    body: &mut RecvStream,
    responder: &Responder,
    parsed: &ParsedHead,
    bytes_max: u64,
    held: &ResourceGuard,
) -> Result<Bytes, Refusal> {
    let too_large = Refusal::BodyTooLarge { limit: bytes_max };
    if let BodyFraming::Length(length) = parsed.body
        && length > bytes_max
    {
        return Err(too_large);
    }
    if parsed.expects_continue {
        responder.send_continue().map_err(|_| Refusal::BodyCut)?;
    }
    let mut whole = BytesMut::new();
    while let Some(data) = next_data(body).await.map_err(|_| Refusal::BodyCut)? {
        if (whole.len() + data.len()) as u64 > bytes_max {
            return Err(too_large);
        }
        held.note_progress();
        held.take(Resource::Bodies, data.len() as u64).await?;
        streams.body_bytes.update(|n| n + data.len() as u64);
        streams.entry.core().gauges.bytes_in.add(data.len() as u64);
        let needed = whole.len() + data.len();
        if needed > whole.capacity() {
            let capacity = match parsed.body {
                BodyFraming::Length(length) => (length as usize).clamp(needed, needed * 2),
                BodyFraming::Chunked => needed.max(whole.len() * 2),
            };
            streams
                .entry
                .core()
                .buffers
                .borrow_mut()
                .grow(&mut whole, capacity);
        }
        whole.extend_from_slice(&data);
    }
    // IMPORTANT: only END_STREAM completes a body. RST_STREAM(NO_ERROR) does not.
    if !body.is_end_stream() {
        return Err(Refusal::BodyCut);
    }
    Ok(whole.freeze())
}

/// The next part of a body, or `None` at its end. Trailers are ignored.
async fn next_data(body: &mut RecvStream) -> Result<Option<Bytes>, h2::Error> {
    let Some(data) = body.data().await.transpose()? else {
        return body.trailers().await.map(|_| None);
    };
    body.flow_control().release_capacity(data.len())?;
    Ok(Some(data))
}

/// Reads and drops the rest of a refused body, up to `drain_bytes_max`.
async fn discard<H>(streams: &Streams<H>, body: &mut RecvStream) {
    let mut left = streams.entry.core().limits.drain_bytes_max;
    while left > 0
        && let Ok(Some(data)) = next_data(body).await
    {
        let len = data.len() as u64;
        streams.body_bytes.update(|n| n + len);
        left = left.saturating_sub(len);
    }
}

/// Builds the HTTP/1.1 head that is equivalent to an HTTP/2 request.
fn head_bytes(parts: &http::request::Parts) -> Option<Bytes> {
    let mut head = Vec::with_capacity(1024);
    let mut push = |pieces: &[&[u8]]| {
        pieces
            .iter()
            .for_each(|piece| head.extend_from_slice(piece))
    };
    let target = parts.uri.path_and_query()?;
    push(&[
        parts.method.as_str().as_bytes(),
        b" ",
        target.as_str().as_bytes(),
        b" HTTP/1.1\r\n",
    ]);
    let authority = parts.uri.authority().map(|a| a.as_str());
    if let Some(authority) = authority {
        push(&[b"host: ", authority.as_bytes(), b"\r\n"]);
    }
    for (name, value) in &parts.headers {
        if name != HOST || authority.is_none() {
            push(&[name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"]);
        }
    }
    push(&[b"\r\n"]);
    Some(Bytes::from(head.into_boxed_slice()))
}

#[cfg(test)]
mod tests;
