//! Sends a request that owns its parts, and returns the response with all its headers.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::FutureExt;
use hyper::header::{CONTENT_LENGTH, HOST, HeaderMap, HeaderName, HeaderValue, TRANSFER_ENCODING};
use hyper::{Method, StatusCode, Uri};

use super::error::CallError;
use super::pool::{Client, Destination};
use super::request::{Headers, Request, RequestLine};
use super::response::Response;
use super::send::{send, try_connect};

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
    pub body: Bytes,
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

impl Client {
    /// Opens a connection, including the proxy tunnel and TLS, and closes it without a request.
    pub async fn probe(
        &self,
        destination: &Rc<Destination>,
        timeout_ms: u64,
    ) -> Result<(), CallError> {
        let timeout = async {
            ankusa_ring::sleep(Duration::from_millis(timeout_ms)).await;
            Err(CallError::ConnectTimeout(timeout_ms))
        };
        try_connect(self, destination, &self.route)
            .or(timeout)
            .await
    }

    /// Like [`send`], by this client's route.
    pub async fn call(
        &self,
        destination: &Rc<Destination>,
        call: Call,
    ) -> Result<Answer, CallError> {
        let mut line =
            RequestLine::new(&call.method, &call.target).with_host(call.headers.get(HOST).cloned());
        if call.method == Method::GET && call.body.is_empty() {
            line = line.without_length();
        }
        let write_headers = |headers: &mut Headers<'_>| {
            for (name, value) in &call.headers {
                if ![HOST, CONTENT_LENGTH, TRANSFER_ENCODING].contains(name) {
                    headers.forward(name.as_ref(), value.as_bytes());
                }
            }
        };
        let request = Request {
            line: &line,
            headers: &write_headers,
            body: &call.body,
            connect_ms: call.connect_ms,
            total_ms: call.total_ms,
            response_bytes_max: call.response_bytes_max,
        };
        let mut response = Response {
            relay: Some(Box::default()),
            ..Response::default()
        };
        send(self, destination, &self.route, &request, &mut response).await?;
        let lines = response.relay.into_iter().flat_map(|relay| relay.headers);
        let headers = lines.filter_map(|(name, value)| {
            Some((
                HeaderName::try_from(name).ok()?,
                HeaderValue::try_from(value).ok()?,
            ))
        });
        Ok(Answer {
            status: StatusCode::from_u16(response.status)
                .expect("the reader accepts only 100 to 999"),
            headers: headers.collect(),
            body: response.body.into(),
            is_cut: response.is_cut,
        })
    }
}
