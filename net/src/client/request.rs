//! Encodes HTTP/1.1 requests for [`super::send`]. Pure.
//!
//! Invariant: only this file writes line ends, and it checks every name and value. The content of a
//! header therefore cannot split or add a header.

use hyper::header::HeaderValue;
use hyper::{Method, Uri};

use crate::byte_check::all_bytes;
use crate::server::head::{TOKEN_LOWER, is_token};

/// A request that borrows all its parts.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// The method and the target.
    pub line: &'a RequestLine,
    /// Writes the headers, except `Host` and `Content-Length`. Called again for a resend.
    pub headers: &'a dyn Fn(&mut Headers<'_>),
    /// The body.
    pub body: &'a [u8],
    /// Timeout for connecting, including the TLS handshake.
    pub connect_ms: u64,
    /// Timeout for the whole call.
    pub total_ms: u64,
    /// Limit on the response body. After a longer body, the connection is closed.
    pub response_bytes_max: usize,
}

impl Request<'_> {
    /// Appends the head, including its empty line.
    pub(super) fn write_head(&self, host: Option<&HeaderValue>, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.line.text);
        let mut headers = Headers(out);
        if let Some(host) = self.line.host.as_ref().or(host) {
            headers.add("host", host.as_bytes());
        }
        (self.headers)(&mut headers);
        // Also for an empty body, because some servers otherwise respond with 411.
        if self.line.has_length {
            headers.add_number("content-length", self.body.len() as u64);
        }
        out.extend_from_slice(b"\r\n");
    }
}

/// An encoded request line. The response must be able to have a body, so `HEAD` and `CONNECT` are
/// not supported.
#[derive(Clone, Debug)]
pub struct RequestLine {
    text: Box<[u8]>,
    host: Option<HeaderValue>,
    has_length: bool,
}

impl RequestLine {
    /// Encodes the line. Both types exclude white space and control characters.
    pub fn new(method: &Method, target: &Uri) -> RequestLine {
        RequestLine {
            text: format!("{method} {target} HTTP/1.1\r\n")
                .into_bytes()
                .into(),
            host: None,
            has_length: true,
        }
    }

    /// Sends `host` in the `Host` header. TLS still verifies the name of the destination.
    pub fn with_host(self, host: Option<HeaderValue>) -> RequestLine {
        RequestLine { host, ..self }
    }

    /// Omits `Content-Length`, which some firewalls refuse in a `GET` request. The body must be empty.
    pub(super) fn without_length(self) -> RequestLine {
        RequestLine {
            has_length: false,
            ..self
        }
    }
}

/// Header lines that are checked and encoded once, for many requests.
#[derive(Clone, Default)]
pub struct FixedHeaders(Vec<u8>);

impl FixedHeaders {
    /// Encodes the headers that `write` adds.
    pub fn new(write: impl FnOnce(&mut Headers<'_>)) -> FixedHeaders {
        let mut lines = Vec::new();
        write(&mut Headers(&mut lines));
        FixedHeaders(lines)
    }

    /// The names and values.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.0.split(|byte| *byte == b'\n').filter_map(|line| {
            let (name, rest) = line.split_at(memchr::memchr(b':', line)?);
            Some((name, &rest[2..rest.len() - 1]))
        })
    }
}

/// Appends header lines to a request. A header that HTTP cannot carry is left out.
pub struct Headers<'a>(&'a mut Vec<u8>);

impl Headers<'_> {
    /// Adds a header whose name is a lower-case constant.
    #[inline(always)]
    pub fn add(&mut self, name: &'static str, value: &[u8]) {
        if is_value(value) {
            self.add_valid(name, value);
        }
    }

    /// Inlined, so that the copy of the name has a known length.
    #[inline(always)]
    fn add_valid(&mut self, name: &'static str, value: &[u8]) {
        debug_assert!(is_name(name.as_bytes()));
        self.0.extend_from_slice(name.as_bytes());
        self.0.extend_from_slice(b": ");
        self.0.extend_from_slice(value);
        self.0.extend_from_slice(b"\r\n");
    }

    /// Like [`Headers::add`], for a decimal number.
    #[inline(always)]
    pub fn add_number(&mut self, name: &'static str, value: u64) {
        self.add_valid(name, itoa::Buffer::new().format(value).as_bytes());
    }

    /// Like [`Headers::add`]. `append` must only append to the buffer, and what it appends is the value.
    #[inline]
    pub fn add_with(&mut self, name: &'static str, append: impl FnOnce(&mut Vec<u8>)) {
        debug_assert!(is_name(name.as_bytes()));
        let line = self.0.len();
        self.0.extend_from_slice(name.as_bytes());
        self.finish(line, append);
    }

    /// Adds a header of any name, in lower case. Returns false if it was left out.
    pub fn forward(&mut self, name: &[u8], value: &[u8]) -> bool {
        let line = self.0.len();
        self.0
            .extend(name.iter().map(|byte| TOKEN_LOWER[usize::from(*byte)]));
        if name.is_empty() || !is_value(&self.0[line..]) {
            self.0.truncate(line);
            return false;
        }
        self.finish(line, |out| out.extend_from_slice(value))
    }

    /// Adds prepared headers.
    pub fn extend(&mut self, fixed: &FixedHeaders) {
        self.0.extend_from_slice(&fixed.0);
    }

    /// Completes the line that starts at offset `line`, or removes it if the value is invalid.
    #[inline]
    fn finish(&mut self, line: usize, append: impl FnOnce(&mut Vec<u8>)) -> bool {
        self.0.extend_from_slice(b": ");
        let value = self.0.len();
        append(self.0);
        let is_valid = is_value(&self.0[value..]);
        match is_valid {
            true => self.0.extend_from_slice(b"\r\n"),
            false => self.0.truncate(line),
        }
        is_valid
    }
}

fn is_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|byte| is_token(*byte))
}

fn is_value(value: &[u8]) -> bool {
    all_bytes(value, |byte| (b' '..=b'~').contains(&byte))
        || !value
            .iter()
            .any(|byte| byte.is_ascii_control() && *byte != b'\t')
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderName;

    use super::*;

    #[test]
    fn a_header_is_sent_exactly_if_the_http_crate_accepts_it() {
        for byte in 0..=u8::MAX {
            for (len, at) in (1..40).flat_map(|len| (0..len).map(move |at| (len, at))) {
                let mut value = vec![b'a'; len];
                value[at] = byte;
                assert_eq!(is_value(&value), HeaderValue::from_bytes(&value).is_ok());
            }
            let text = [b'A', byte, b'z'];
            let fixed = FixedHeaders::new(|headers| {
                headers.forward(&text, b"1");
                headers.forward(b"", b"2");
                headers.add("value", &text);
            });
            // The http crate also accepts a quotation mark, which is not a token character.
            let name = HeaderName::from_bytes(&text).ok().filter(|_| byte != b'"');
            let value = HeaderValue::from_bytes(&text).ok();
            let expected = (name.iter().map(|name| (name.as_ref(), &b"1"[..])))
                .chain(value.iter().map(|value| (&b"value"[..], value.as_bytes())));
            assert!(fixed.iter().eq(expected), "{byte:#x}");
        }
    }
}
