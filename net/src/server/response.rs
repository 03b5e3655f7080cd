//! Responses and their encoding. It does no I/O, and runs on the caller's thread.
//!
//! Header names and values are static strings or numbers, and a small body is stored inline. A typical
//! response therefore needs no allocation and one write.

use bytes::Bytes;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, DATE};
use hyper::{StatusCode, http};

use super::clock::DATE_LEN;

/// Limit on static headers, not counting those that the server adds.
const HEADERS_MAX: usize = 3;
/// Size limit of a body that is stored inline in the response.
pub const INLINE_BODY_MAX: usize = 126;

/// The value of a response header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderValue {
    /// A static string.
    Static(&'static str),
    /// A decimal number.
    Number(u64),
}

/// A short body without an allocation. Writing more than `INLINE_BODY_MAX` bytes fails.
#[derive(Clone, Copy)]
pub struct InlineBody {
    len: u8,
    bytes: [u8; INLINE_BODY_MAX],
}

impl InlineBody {
    /// Creates an empty body.
    pub fn new() -> Self {
        InlineBody {
            len: 0,
            bytes: [0; INLINE_BODY_MAX],
        }
    }

    /// A body that needs no allocation and no formatting.
    pub fn of<const N: usize>(text: &[u8; N]) -> Self {
        const { assert!(N <= INLINE_BODY_MAX) };
        let mut bytes = [0; INLINE_BODY_MAX];
        bytes[..N].copy_from_slice(text);
        InlineBody {
            len: N as u8,
            bytes,
        }
    }

    /// The bytes written so far.
    pub fn as_slice(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

impl Default for InlineBody {
    fn default() -> Self {
        InlineBody::new()
    }
}

impl std::fmt::Write for InlineBody {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        let start = usize::from(self.len);
        let room = self
            .bytes
            .get_mut(start..start + text.len())
            .ok_or(std::fmt::Error)?;
        room.copy_from_slice(text.as_bytes());
        self.len += text.len() as u8;
        Ok(())
    }
}

/// The body of a response.
#[derive(Clone)]
pub enum Body {
    /// A static string.
    Static(&'static str),
    /// A short string, stored inline.
    Inline(InlineBody),
    /// Any other body.
    Bytes(Bytes),
}

impl Body {
    fn as_slice(&self) -> &[u8] {
        match self {
            Body::Static(text) => text.as_bytes(),
            Body::Inline(inline) => inline.as_slice(),
            Body::Bytes(bytes) => bytes,
        }
    }
}

/// A response. The server adds `Date`, `Content-Length` and `Connection`.
#[derive(Clone)]
pub struct Response {
    status: u16,
    content_type: &'static str,
    headers: [Option<(&'static str, HeaderValue)>; HEADERS_MAX],
    /// Headers that are known only at run time.
    owned: Option<Box<http::HeaderMap>>,
    body: Body,
    close: bool,
    /// Whether its request has passed the handler's verification. The server then remembers the client as
    /// verified, and drops its connections last at a limit on memory or connections.
    pub(crate) is_verified: bool,
}

impl Response {
    /// Creates a response with a static JSON body.
    pub fn fixed(status: u16, json: &'static str) -> Self {
        Response::new(status, Body::Static(json))
    }

    /// Creates a response with a formatted JSON body. A short body needs no allocation.
    pub fn json(status: u16, body: std::fmt::Arguments<'_>) -> Self {
        let mut inline = InlineBody::new();
        match std::fmt::Write::write_fmt(&mut inline, body) {
            Ok(()) => Response::new(status, Body::Inline(inline)),
            Err(_) => Response::new(status, Body::Bytes(Bytes::from(body.to_string()))),
        }
    }

    /// Creates a response with any JSON body.
    pub fn new(status: u16, body: Body) -> Self {
        debug_assert!((200..600).contains(&status));
        Response {
            status,
            content_type: "application/json",
            headers: [None; HEADERS_MAX],
            owned: None,
            body,
            close: false,
            is_verified: false,
        }
    }

    /// Replaces the default content type, `application/json`.
    pub fn content_type(mut self, content_type: &'static str) -> Self {
        self.content_type = content_type;
        self
    }

    /// Adds a header.
    ///
    /// # Panics
    /// Panics on the fourth header. Only a programming error can cause that, never a request.
    pub fn header(mut self, name: &'static str, value: HeaderValue) -> Self {
        let free = self.headers.iter_mut().find(|h| h.is_none());
        *free.expect("an answer takes three headers of its own") = Some((name, value));
        self
    }

    /// Sets a header that is known only at run time; this allocates. A `Content-Type` set here
    /// replaces the default and is sent even without a body.
    pub fn owned_header(mut self, name: http::HeaderName, value: http::HeaderValue) -> Self {
        self.owned.get_or_insert_default().insert(name, value);
        self
    }

    /// Adds `Retry-After` in seconds.
    pub fn retry_after(self, seconds: u64) -> Self {
        self.header("Retry-After", HeaderValue::Number(seconds))
    }

    /// Closes the connection after this response.
    pub fn close(mut self) -> Self {
        self.close = true;
        self
    }

    /// The status code.
    pub fn status(&self) -> u16 {
        self.status
    }

    /// The value of `Retry-After` in seconds, if it is set.
    pub fn retry_after_s(&self) -> Option<u64> {
        let mut headers = self.headers.iter().flatten();
        headers.find_map(|header| match header {
            ("Retry-After", HeaderValue::Number(seconds)) => Some(*seconds),
            _ => None,
        })
    }

    /// The body's bytes.
    pub fn body(&self) -> &[u8] {
        self.body.as_slice()
    }

    /// Converts the response for HTTP/2.
    pub(crate) fn into_http2(
        self,
        without_body: bool,
        date: &[u8; DATE_LEN],
    ) -> hyper::Response<Bytes> {
        let bytes = match self.body {
            Body::Static(text) => Bytes::from_static(text.as_bytes()),
            Body::Inline(inline) => Bytes::copy_from_slice(inline.as_slice()),
            Body::Bytes(bytes) => bytes,
        };
        let mut response = hyper::Response::new(Bytes::new());
        *response.status_mut() = StatusCode::from_u16(self.status).unwrap_or_default();
        let headers = response.headers_mut();
        if self.status != 204 {
            headers.insert(CONTENT_LENGTH, http::HeaderValue::from(bytes.len()));
        }
        if !bytes.is_empty() {
            headers.insert(
                CONTENT_TYPE,
                http::HeaderValue::from_static(self.content_type),
            );
        }
        for (name, value) in self.headers.into_iter().flatten() {
            let value = match value {
                HeaderValue::Static(text) => http::HeaderValue::from_static(text),
                HeaderValue::Number(n) => http::HeaderValue::from(n),
            };
            if let Ok(name) = http::HeaderName::try_from(name) {
                headers.insert(name, value);
            }
        }
        if let Some(owned) = self.owned {
            headers.extend(*owned);
            // HTTP/2 forbids the headers that describe a connection.
            for name in [
                "connection",
                "keep-alive",
                "proxy-connection",
                "te",
                "transfer-encoding",
                "upgrade",
            ] {
                headers.remove(name);
            }
        }
        if let Ok(date) = http::HeaderValue::from_bytes(date) {
            headers.entry(DATE).or_insert(date);
        }
        if !without_body {
            *response.body_mut() = bytes;
        }
        response
    }

    pub(crate) fn closes(&self) -> bool {
        self.close
    }

    /// Appends the HTTP/1.1 encoding of the response to `out`.
    pub(crate) fn encode(&self, out: &mut Vec<u8>, how: &Encoding) {
        let body = self.body.as_slice();
        out.extend_from_slice(b"HTTP/1.1 ");
        push_number(out, u64::from(self.status));
        out.push(b' ');
        out.extend_from_slice(reason(self.status).as_bytes());
        out.extend_from_slice(b"\r\nDate: ");
        out.extend_from_slice(&how.date);
        if self.status != 204 && self.status != 304 {
            out.extend_from_slice(b"\r\nContent-Length: ");
            push_number(out, body.len() as u64);
        }
        let owned = self.owned.as_deref();
        if !body.is_empty() && owned.is_none_or(|owned| !owned.contains_key(CONTENT_TYPE)) {
            out.extend_from_slice(b"\r\nContent-Type: ");
            out.extend_from_slice(self.content_type.as_bytes());
        }
        for (name, value) in self.headers.iter().flatten() {
            out.extend_from_slice(b"\r\n");
            out.extend_from_slice(name.as_bytes());
            out.extend_from_slice(b": ");
            match value {
                HeaderValue::Static(text) => out.extend_from_slice(text.as_bytes()),
                HeaderValue::Number(n) => push_number(out, *n),
            }
        }
        for (name, value) in owned.into_iter().flatten() {
            for piece in [&b"\r\n"[..], name.as_ref(), b": ", value.as_bytes()] {
                out.extend_from_slice(piece);
            }
        }
        match how.connection {
            ConnectionHeader::None => {}
            ConnectionHeader::KeepAlive => out.extend_from_slice(b"\r\nConnection: keep-alive"),
            ConnectionHeader::Close => out.extend_from_slice(b"\r\nConnection: close"),
        }
        out.extend_from_slice(b"\r\n\r\n");
        if !how.without_body && self.status != 204 && self.status != 304 {
            out.extend_from_slice(body);
        }
    }

    /// Tells the server whether the request has passed verification. At a limit, such a client is dropped last.
    #[inline]
    pub fn set_verified(&mut self, is_verified: bool) {
        self.is_verified = is_verified;
    }
}

/// The connection state that affects how a response is encoded.
pub(crate) struct Encoding {
    pub(crate) date: [u8; DATE_LEN],
    pub(crate) connection: ConnectionHeader,
    /// The request was a HEAD.
    pub(crate) without_body: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionHeader {
    /// No header: HTTP/1.1 keeps the connection open by default.
    None,
    /// HTTP/1.0 needs an explicit `Connection: keep-alive`.
    KeepAlive,
    Close,
}

fn push_number(out: &mut Vec<u8>, n: u64) {
    out.extend_from_slice(itoa::Buffer::new().format(n).as_bytes());
}

fn reason(status: u16) -> &'static str {
    match status {
        200 => "OK",
        201 => "Created",
        202 => "Accepted",
        204 => "No Content",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        408 => "Request Timeout",
        409 => "Conflict",
        411 => "Length Required",
        413 => "Content Too Large",
        415 => "Unsupported Media Type",
        422 => "Unprocessable Content",
        429 => "Too Many Requests",
        431 => "Request Header Fields Too Large",
        500 => "Internal Server Error",
        501 => "Not Implemented",
        502 => "Bad Gateway",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        507 => "Insufficient Storage",
        _ => "Status",
    }
}

#[cfg(test)]
mod tests;
