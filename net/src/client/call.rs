//! One HTTP call: takes an idle connection or opens one, sends the request and reads the response up to a
//! size limit.

use std::cell::RefCell;
use std::error::Error;
use std::future::Future;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use ankusa_ring::Timer;
use bytes::{Bytes, BytesMut};
use futures_lite::FutureExt;
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::header::{CONTENT_LENGTH, HOST, HeaderMap, HeaderValue, TRANSFER_ENCODING};
use hyper::{Method, Request, Response, StatusCode, Uri};

use super::body::Chunks;
use super::pool::{Client, Connection, Destination};

/// How long to wait for the response body after the head. After that, closing the connection is cheaper than
/// waiting to reuse it.
pub(super) const REST_MS: u64 = 1_000;

/// How long to wait for a reused connection to become ready.
const READY_MS: u64 = 50;

/// A request to be sent.
#[derive(Clone, Debug)]
pub struct Call {
    /// The method.
    pub method: Method,
    /// Path and query.
    pub target: Uri,
    /// The headers. `Host` is added if absent. `Content-Length` and `Transfer-Encoding` are ignored.
    pub headers: HeaderMap,
    /// The body.
    pub body: Chunks,
    /// Timeout for connecting, including the TLS handshake.
    pub connect_ms: u64,
    /// Timeout for the whole call.
    pub total_ms: u64,
    /// Limit on the response body. A longer body is truncated and the connection is closed.
    pub response_bytes_max: usize,
}

/// The response to a call.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The status code.
    pub status: StatusCode,
    /// The headers.
    pub headers: HeaderMap,
    /// The body, possibly truncated.
    pub body: Bytes,
    /// Whether the body is incomplete: it exceeded `response_bytes_max`, was interrupted or timed out.
    pub is_cut: bool,
}

/// Why a call got no response. Each variant states whether the server may have processed the request.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// Not sent: the connection failed.
    #[error("cannot connect: {0}")]
    Connect(io::Error),
    /// Not sent: connecting timed out.
    #[error("connecting timed out after {0} ms")]
    ConnectTimeout(u64),
    /// Not sent: the TLS handshake failed, or the certificate is not trusted.
    #[error("TLS: {0}")]
    Tls(io::Error),
    /// Not sent: the client has no TLS settings.
    #[error("TLS is not configured")]
    NoTls,
    /// Not sent: the host is neither a valid DNS name nor an IP address.
    #[error("the host is not a valid TLS server name")]
    HostName,
    /// Not sent: the connection limit is reached.
    #[error("too many connections")]
    TooManyConnections,
    /// Possibly processed: the response head did not arrive before the timeout.
    #[error("no response after {0} ms")]
    Timeout(u64),
    /// Possibly processed: the connection broke, or the response is not HTTP.
    #[error("HTTP: {}", root_cause(.0))]
    Http(hyper::Error),
}

impl Client {
    /// Opens a connection, including the proxy tunnel and TLS, and closes it without a request.
    pub async fn probe(
        &self,
        destination: &Rc<Destination>,
        timeout_ms: u64,
    ) -> Result<(), CallError> {
        let connected = within(timeout_ms, self.open(destination, &self.route)).await;
        let mut socket = connected.ok_or(CallError::ConnectTimeout(timeout_ms))??;
        socket.stream.close_now();
        Ok(())
    }

    /// Sends `call` to `destination` and reads the response. Once the response head has arrived, the call
    /// returns it, even if the body is then interrupted or the timeout expires.
    ///
    /// If a reused connection turns out to be closed before any response byte arrives, the request is sent
    /// once more on a new connection. The server may then receive it twice.
    ///
    /// # Cancel safety
    /// Dropping the future closes the connection. The server may have processed the request.
    pub async fn call(
        &self,
        destination: &Rc<Destination>,
        call: Call,
    ) -> Result<Answer, CallError> {
        let total_ms = call.total_ms;
        let answer = RefCell::new(None);
        let end = within(total_ms, pin!(self.exchange(destination, &call, &answer))).await;
        match (answer.into_inner(), end) {
            (Some(answer), _) => Ok(answer),
            (None, Some(Err(error))) => Err(error),
            (None, _) => Err(CallError::Timeout(total_ms)),
        }
    }

    async fn exchange(
        &self,
        destination: &Rc<Destination>,
        call: &Call,
        answer: &RefCell<Option<Answer>>,
    ) -> Result<(), CallError> {
        let bytes_max = call.response_bytes_max;
        while let Some(mut connection) = self.take_idle(destination) {
            // The connection may still be sending its previous request, if the server responded early and
            // stopped reading.
            let ready = within(READY_MS, connection.sender.ready()).await;
            if !matches!(ready, Some(Ok(()))) {
                continue;
            }
            let before = connection.received.get();
            match send(&mut connection, call).await {
                Ok(response) => {
                    self.receive(connection, response, bytes_max, answer).await;
                    return Ok(());
                }
                Err(_) if connection.received.get() == before => {
                    let resent = &self.gauges().resent;
                    resent.set(resent.get() + 1);
                }
                Err(error) => return Err(CallError::Http(error)),
            }
            break;
        }
        // Boxed: the TLS handshake would make the future of every call several kilobytes larger.
        let connecting = Box::pin(self.connect(destination));
        let connected = within(call.connect_ms, connecting).await;
        let mut connection =
            connected.unwrap_or(Err(CallError::ConnectTimeout(call.connect_ms)))?;
        let response = send(&mut connection, call)
            .await
            .map_err(|error| classify(connection.error.take().unwrap_or(error)))?;
        self.receive(connection, response, bytes_max, answer).await;
        Ok(())
    }

    /// Stores the response in `answer` as soon as the head arrives, then adds the body.
    async fn receive(
        &self,
        connection: Connection,
        response: Response<Incoming>,
        bytes_max: usize,
        answer: &RefCell<Option<Answer>>,
    ) {
        let (parts, mut body) = response.into_parts();
        *answer.borrow_mut() = Some(Answer {
            status: parts.status,
            headers: parts.headers,
            body: Bytes::new(),
            is_cut: true,
        });
        let mut kept = BytesMut::new();
        let rest = async {
            loop {
                let data = match body.frame().await {
                    None => break false,
                    Some(Err(_)) => break true,
                    Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
                };
                let room = bytes_max - kept.len();
                kept.extend_from_slice(&data[..data.len().min(room)]);
                if data.len() > room {
                    break true;
                }
            }
        };
        let is_cut = within(REST_MS, rest).await.unwrap_or(true);
        if !is_cut {
            self.give_back(connection);
        }
        if let Some(answer) = answer.borrow_mut().as_mut() {
            answer.body = kept.freeze();
            answer.is_cut = is_cut;
        }
    }
}

/// Classifies an error on a new connection. In TLS 1.3 a server rejects a client certificate after
/// the client's handshake has completed, so the alert arrives as an error of the first request.
fn classify(error: hyper::Error) -> CallError {
    // hyper wraps the error once more if the request was still queued.
    let io = root_cause(&error).downcast_ref::<io::Error>();
    match io.and_then(|io| io.get_ref()?.downcast_ref::<rustls::Error>()) {
        Some(tls) => CallError::Tls(io::Error::other(tls.clone())),
        None => CallError::Http(error),
    }
}

/// The innermost error: hyper's own text often says only "connection error".
fn root_cause<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    error.source().map_or(error, root_cause)
}

async fn send(
    connection: &mut Connection,
    call: &Call,
) -> Result<Response<Incoming>, hyper::Error> {
    let mut request = Request::new(call.body.clone());
    *request.method_mut() = call.method.clone();
    *request.uri_mut() = call.target.clone();
    *request.headers_mut() = call.headers.clone();
    request.headers_mut().remove(CONTENT_LENGTH);
    request.headers_mut().remove(TRANSFER_ENCODING);
    if call.body.is_end_stream() && !matches!(call.method, Method::GET | Method::HEAD) {
        // hyper omits `Content-Length` for an empty body, and some servers then respond with 411.
        let none = HeaderValue::from_static("0");
        request.headers_mut().insert(CONTENT_LENGTH, none);
    }
    if let Some(host) = &connection.host {
        request.headers_mut().entry(HOST).or_insert(host.clone());
    }
    connection.sender.ready().await?;
    connection.sender.send_request(request).await
}

/// Runs `work`. Returns `None` if it takes longer than `ms`.
async fn within<T>(ms: u64, work: impl Future<Output = T>) -> Option<T> {
    let late = async {
        Timer::new(Duration::from_millis(ms)).await;
        None
    };
    async { Some(work.await) }.or(late).await
}
