//! HTTP/2, used when TLS negotiates it. hyper does the framing; the handler and limits are those of HTTP/1.1.
//!
//! Each request head is converted to the equivalent HTTP/1.1 head and goes through the same strict parser, so
//! the handler sees one kind of request. The handler runs in its own task, so a stream reset or a disconnect
//! does not cancel it. Runs on a reactor core.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use ankusa_ring::Timer;
use bytes::{Bytes, BytesMut};
use futures_lite::FutureExt;
use futures_lite::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, sink};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper::header::{EXPECT, HOST};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{http, rt};

use super::core::{Entry, Held, Phase, Signal};
use super::head::{self, BodyFraming, Doubt, Head, HeadFault, ParsedHead};
use super::request::HeadLimit;
use super::{Handler, HeadDecision, Refusal, Request, Response};
use crate::hyper_io::HyperIo;

/// Limit on concurrent requests per connection.
const STREAMS_MAX: u32 = 128;
/// Flow-control windows of one stream and of the whole connection.
const STREAM_WINDOW_BYTES: u32 = 256 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 1024 * 1024;
/// Limit on unsent response bytes per stream.
const SEND_BYTES_MAX: usize = 64 * 1024;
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
    let slot = Rc::clone(&entry.slot);
    let streams = Rc::new(Streams {
        entry,
        handler,
        peer,
        open: Cell::new(0),
        body_bytes: Cell::new(0),
        is_closing: Cell::new(false),
    });
    let service = {
        let streams = Rc::clone(&streams);
        service_fn(move |request| {
            if !streams.entry.core().keep_alive.get() {
                streams.is_closing.set(true);
            }
            let streams = Rc::clone(&streams);
            async move { Ok::<_, Infallible>(answer(streams, request).await) }
        })
    };
    let connection = http2::Builder::new(LocalExecutor)
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_header_list_size(core.limits.head_bytes_max as u32)
        .max_send_buf_size(SEND_BYTES_MAX)
        .serve_connection(HyperIo::new(&mut stream), service);
    let mut connection = Box::pin(connection);
    let mut sent_goaway = false;
    let end = poll_fn(|cx| {
        if slot.signal() == Signal::Expired {
            return Poll::Ready(None);
        }
        slot.park(cx);
        let polled = connection.as_mut().poll(cx).map(Some);
        let must_close =
            streams.is_closing.get() || slot.signal() == Signal::Close || core.is_stopping();
        if must_close && !sent_goaway && polled.is_pending() {
            sent_goaway = true;
            streams.is_closing.set(true);
            connection.as_mut().graceful_shutdown();
            if streams.open.get() == 0 {
                streams.entry.enter(Phase::Draining);
            }
            cx.waker().wake_by_ref();
        }
        polled
    })
    .await;
    drop(connection);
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
    slot.until_signal(linger).await;
}

/// State shared by the streams of a connection.
struct Streams<H> {
    entry: Entry,
    handler: Rc<H>,
    peer: SocketAddr,
    open: Cell<usize>,
    /// Body bytes received on all streams.
    body_bytes: Cell<u64>,
    /// The connection ends when its open streams have ended.
    is_closing: Cell<bool>,
}

impl<H> Streams<H> {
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
        }
        OpenStream(streams)
    }
}

impl<H> Drop for OpenStream<H> {
    fn drop(&mut self) {
        let streams = &self.0;
        streams.open.set(streams.open.get() - 1);
        if streams.open.get() == 0 {
            streams.entry.enter(if streams.is_closing.get() {
                Phase::Draining
            } else {
                Phase::Idle
            });
        }
    }
}

async fn answer<H: Handler>(
    streams: Rc<Streams<H>>,
    request: http::Request<Incoming>,
) -> http::Response<Full<Bytes>> {
    let without_body = request.method() == http::Method::HEAD;
    let _open = OpenStream::new(Rc::clone(&streams));
    let (parts, mut body) = request.into_parts();
    let outcome = exchange(&streams, &parts, &mut body).await;
    // NOTE: responding before the body has ended resets the stream, and some clients (curl 7.88) then
    // report an error in place of the status. A client that sent `Expect` waits for an early response.
    if !body.is_end_stream()
        && !parts.headers.contains_key(EXPECT)
        && !matches!(outcome, Err(Refusal::Timeout | Refusal::BodyCut))
    {
        let timeout = streams.body_timeout(streams.entry.core().limits.drain_ms);
        discard(&streams, &mut body).or(timeout).await;
    }
    let response = match outcome {
        Ok(response) => response,
        Err(refusal) => {
            streams.entry.core().count_refusal(refusal);
            streams.handler.refusal(refusal)
        }
    };
    response.into_http2(without_body)
}

async fn exchange<H: Handler>(
    streams: &Rc<Streams<H>>,
    parts: &http::request::Parts,
    body: &mut Incoming,
) -> Result<Response, Refusal> {
    let core = streams.entry.core();
    let head = head_bytes(parts).ok_or(Refusal::Malformed(Doubt::Header))?;
    let too_large = |limit| {
        core.count_refusal(Refusal::HeadTooLarge);
        Ok(streams.handler.head_too_large(limit))
    };
    if head.len() > core.limits.head_bytes_max {
        return too_large(HeadLimit::Bytes(core.limits.head_bytes_max));
    }
    let mut parsed = match head::parse(&head, core.limits.headers_max) {
        Ok(parsed) => parsed,
        Err(HeadFault::Malformed(doubt)) => return Err(Refusal::Malformed(doubt)),
        Err(HeadFault::TooLarge) => return too_large(HeadLimit::Headers(core.limits.headers_max)),
    };
    if parsed.body == BodyFraming::Length(0) && !body.is_end_stream() {
        // No length was announced, and there is a body.
        parsed.body = BodyFraming::Chunked;
    }
    let peer = core.client(&Head::new(&head, &parsed, streams.peer));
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
    let mut held = Held::new(core);
    let late = async {
        streams.body_timeout(core.limits.body_ms).await;
        Err(Refusal::Timeout)
    };
    let body = if body.is_end_stream() {
        Bytes::new()
    } else {
        collect(streams, body, &parsed, bytes_max, &mut held)
            .or(late)
            .await
            .inspect_err(|refusal| {
                if let Refusal::BodyTooLarge { limit } = refusal {
                    streams.handler.body_too_large(&admitted, *limit);
                }
            })?
    };
    let request = Request {
        head,
        parsed,
        body,
        peer,
    };
    handle(streams, request, admitted, held)
        .await
        .ok_or(Refusal::Overload)
}

/// Runs the handler in its own task, which continues if the caller is dropped.
async fn handle<H: Handler>(
    streams: &Rc<Streams<H>>,
    request: Request,
    admitted: H::Admitted,
    held: Held,
) -> Option<Response> {
    let streams = Rc::clone(streams);
    // Boxed, because each future around it would otherwise hold copies of its state.
    let task = Box::pin(async move {
        let gauges = Arc::clone(&streams.entry.core().gauges);
        gauges.requests.add(1);
        gauges.requests_inflight.add(1);
        let response = streams.handler.handle(request, admitted).await;
        gauges.requests_inflight.sub(1);
        drop(held);
        response
    });
    ankusa_ring::run_detached(task).await
}

async fn collect<H>(
    streams: &Streams<H>,
    body: &mut Incoming,
    parsed: &ParsedHead,
    bytes_max: u64,
    held: &mut Held,
) -> Result<Bytes, Refusal> {
    let too_large = Refusal::BodyTooLarge { limit: bytes_max };
    if let BodyFraming::Length(length) = parsed.body
        && length > bytes_max
    {
        return Err(too_large);
    }
    let mut whole = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.map_err(|_| Refusal::BodyCut)?.into_data() else {
            continue;
        };
        if (whole.len() + data.len()) as u64 > bytes_max {
            return Err(too_large);
        }
        if !held.add(data.len() as u64) {
            return Err(Refusal::Overload);
        }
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
    // IMPORTANT: hyper reports RST_STREAM(NO_ERROR) as a normal end. Only END_STREAM completes a body.
    if !body.is_end_stream() {
        return Err(Refusal::BodyCut);
    }
    Ok(whole.freeze())
}

/// Reads and drops the rest of a refused body, up to `drain_bytes_max`.
async fn discard<H>(streams: &Streams<H>, body: &mut Incoming) {
    let mut left = streams.entry.core().limits.drain_bytes_max;
    while left > 0
        && let Some(Ok(frame)) = body.frame().await
    {
        let len = frame.data_ref().map_or(0, |data| data.len() as u64);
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
    Some(Bytes::from(head))
}

/// Starts hyper's tasks on the current core.
#[derive(Clone, Copy)]
struct LocalExecutor;

impl<F: Future<Output = ()> + 'static> rt::Executor<F> for LocalExecutor {
    fn execute(&self, task: F) {
        ankusa_ring::spawn(task);
    }
}

#[cfg(test)]
mod tests;
