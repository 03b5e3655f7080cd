//! Sends one borrowed request and reads its response, in the caller's task.
//!
//! On a pooled connection it allocates nothing itself. The request
//! is encoded into a buffer that the core's connections share, and a small one takes one write. The
//! response is read into another shared buffer and parsed there. Both hold data only within one poll.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures_lite::FutureExt;
use futures_lite::io::{AsyncRead, AsyncWrite};

use super::deadlines::Deadline;
use super::error::CallError;
use super::pool::{Client, Destination, Socket};
use super::request::Request;
use super::response::{Response, ResponseReader};
use super::route::Route;
use super::stream::Stream;

/// glommio's sockets have no vectored write, so without a ring a body up to this size is copied behind its head.
const JOINED_BYTES_MAX: usize = 32 * 1024;
/// Size limit of one read.
const READ_BYTES: usize = 16 * 1024;
/// How long to wait for the response body after the head. After that, closing the connection is cheaper than
/// waiting to reuse it.
const REST_MS: u64 = 1_000;
/// After an early 2xx, how long the server may stop reading before the rest of the request is dropped.
const STALL_MS: u64 = 5_000;

thread_local! {
    static OUTPUT: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    static INPUT: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// Sends `request` to `destination` by `route`, and reads the response into `response`. Once the
/// response head has arrived, the result is `Ok`, even if the body is then interrupted.
///
/// A server may respond before it has read the request. After a 2xx the rest is still sent, because
/// the server may yet read it. If the timeout expires while the server is reading, the call fails.
///
/// If a reused connection turns out to be closed before any response byte arrives, the request is sent
/// once more on a new connection. The server may then receive it twice.
///
/// # Cancel safety
/// Dropping the future closes the connection. The server may have processed the request.
pub async fn send(
    client: &Client,
    destination: &Rc<Destination>,
    route: &Route,
    request: &Request<'_>,
    response: &mut Response,
) -> Result<(), CallError> {
    let until = Instant::now() + Duration::from_millis(request.total_ms);
    let mut deadline = Deadline::new(&client.inner.deadlines);
    let mut idle = client.take_idle(destination, route);
    loop {
        let is_reused = idle.is_some();
        let mut socket = match idle.take() {
            Some(socket) => socket,
            // Boxed: the TLS handshake would make the future of every call several kilobytes larger.
            None => Box::pin(connect(client, destination, route, request, until)).await?,
        };
        let mut exchange = Exchange {
            request,
            output: Output::Unsent,
            reader: ResponseReader::new(response, request.response_bytes_max),
            error: None,
            until,
            grace: None,
        };
        poll_fn(|cx| exchange.poll(&mut socket, &mut deadline, cx)).await;
        let Exchange { reader, error, .. } = exchange;
        match error {
            None if reader.is_reusable() && matches!(exchange.output, Output::Sent) => {
                client.give_back(socket);
                return Ok(());
            }
            None => {
                socket.stream.close_now();
                return Ok(());
            }
            Some(CallError::Broken(_) | CallError::Closed) if is_reused && !reader.has_input() => {
                let resent = &client.gauges().resent;
                resent.set(resent.get() + 1);
            }
            Some(error) => return Err(classify(error)),
        }
    }
}

/// Opens a connection and closes it without a request. The caller applies the timeout.
pub async fn try_connect(
    client: &Client,
    destination: &Rc<Destination>,
    route: &Route,
) -> Result<(), CallError> {
    client.open(destination, route).await?.stream.close_now();
    Ok(())
}

async fn connect(
    client: &Client,
    destination: &Rc<Destination>,
    route: &Route,
    request: &Request<'_>,
    until: Instant,
) -> Result<Box<Socket>, CallError> {
    let connect_until = Instant::now() + Duration::from_millis(request.connect_ms);
    // With equal timeouts, report that nothing was sent.
    let (at, error) = match connect_until > until && request.connect_ms != request.total_ms {
        true => (until, CallError::Timeout(request.total_ms)),
        false => (connect_until, CallError::ConnectTimeout(request.connect_ms)),
    };
    let late = async {
        let mut deadline = Deadline::new(&client.inner.deadlines);
        poll_fn(|cx| deadline.poll(at.min(until), cx)).await;
        Err(error)
    };
    client.open(destination, route).or(late).await.map(Box::new)
}

/// In TLS 1.3 a server rejects a client certificate after the client's handshake has completed, so
/// the alert arrives as an error of the first request.
fn classify(error: CallError) -> CallError {
    match error {
        CallError::Broken(io) if io.get_ref().is_some_and(|e| e.is::<rustls::Error>()) => {
            CallError::Tls(io)
        }
        other => other,
    }
}

/// The progress of writing a request.
enum Output {
    Unsent,
    /// `written` counts from the start of `first`, which is followed by the body from `body_from`.
    Partial {
        first: Vec<u8>,
        body_from: usize,
        written: usize,
    },
    Sent,
    /// The response is still read, because it may explain the failure.
    Failed,
}

/// One request on one connection.
struct Exchange<'a> {
    request: &'a Request<'a>,
    output: Output,
    reader: ResponseReader<'a>,
    /// Why there is no response. Set when the exchange ends.
    error: Option<CallError>,
    until: Instant,
    /// The shorter deadline that applies once the response head has arrived.
    grace: Option<Instant>,
}

impl Exchange<'_> {
    fn poll(
        &mut self,
        socket: &mut Socket,
        deadline: &mut Deadline<'_>,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        let is_writing = match self.poll_write(socket, cx) {
            Poll::Pending => true,
            Poll::Ready(Ok(())) => false,
            Poll::Ready(Err(_)) => {
                self.output = Output::Failed;
                false
            }
        };
        let read = self.poll_read(&mut socket.stream, cx);
        let status = self.reader.status();
        let must_write = is_writing && matches!(status, Some(200..300));
        if let Poll::Ready(result) = read
            && !must_write
        {
            self.error = result.err();
            return Poll::Ready(());
        }
        if status.is_some() && self.grace.is_none() {
            let grace_ms = match must_write {
                true => STALL_MS.min(self.request.total_ms / 2),
                false => REST_MS.max(self.reader.body_wait_ms()),
            };
            self.grace = Some(Instant::now() + Duration::from_millis(grace_ms));
        }
        let at = self.grace.map_or(self.until, |grace| grace.min(self.until));
        ready!(deadline.poll(at, cx));
        if status.is_none() || (must_write && at == self.until) {
            self.error = Some(CallError::Timeout(self.request.total_ms));
        }
        Poll::Ready(())
    }

    fn poll_write(&mut self, socket: &mut Socket, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let (mut stream, body) = (Pin::new(&mut socket.stream), self.request.body);
        if matches!(self.output, Output::Sent)
            && !matches!(stream.as_mut().poll_flush(cx), Poll::Ready(Ok(())))
        {
            // The request was only queued, and the socket has not taken all of it.
            self.output = Output::Partial {
                first: Vec::new(),
                body_from: body.len(),
                written: 0,
            };
        }
        if matches!(self.output, Output::Unsent) {
            let mut body_from =
                if body.len() <= JOINED_BYTES_MAX && ankusa_ring::Ring::current().is_none() {
                    body.len()
                } else {
                    0
                };
            let first = OUTPUT.with_borrow_mut(|out| {
                out.clear();
                self.request.write_head(socket.host.as_ref(), out);
                out.extend_from_slice(&body[..body_from]);
                let parts = [IoSlice::new(out), IoSlice::new(&body[body_from..])];
                match stream.as_mut().poll_write_vectored(cx, &parts) {
                    Poll::Ready(written) => written.map(|n| {
                        body_from += n.saturating_sub(out.len());
                        out[n.min(out.len())..].to_vec()
                    }),
                    Poll::Pending => Ok(out.clone()),
                }
            })?;
            self.output = Output::Partial {
                first,
                body_from,
                written: 0,
            };
        }
        let Output::Partial {
            first,
            body_from,
            written,
        } = &mut self.output
        else {
            return Poll::Ready(Ok(()));
        };
        loop {
            let rest = match written.checked_sub(first.len()) {
                None => &first[*written..],
                Some(of_body) => &body[*body_from + of_body..],
            };
            if rest.is_empty() {
                break;
            }
            match ready!(stream.as_mut().poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                n => *written += n,
            }
            self.grace = None;
            if *written < first.len() + body.len() - *body_from && ankusa_ring::must_yield() {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
        ready!(stream.poll_flush(cx))?;
        (self.output, self.grace) = (Output::Sent, None);
        Poll::Ready(Ok(()))
    }

    /// Ready when no more input is wanted. Fails if there is no response.
    fn poll_read(
        &mut self,
        stream: &mut Stream,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), CallError>> {
        INPUT.with_borrow_mut(|input| {
            while !self.reader.is_done() {
                let error = match ready!(Pin::new(&mut *stream).poll_read(cx, input)) {
                    Ok(0) => CallError::Closed,
                    Ok(n) => {
                        self.reader.feed(&input[..n])?;
                        continue;
                    }
                    Err(error) => CallError::Broken(error),
                };
                self.reader.close(matches!(error, CallError::Closed));
                if self.reader.status().is_none() {
                    return Poll::Ready(Err(error));
                }
            }
            Poll::Ready(Ok(()))
        })
    }
}
