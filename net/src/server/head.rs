//! Finds the end of a request head, parses it and determines the body's framing. It does no I/O, and runs on the
//! caller's thread.
//!
//! A request's *head* is its request line and its headers.
//!
//! The parser is strict, because request smuggling exploits two parsers that read the same bytes differently.
//! It refuses whatever another implementation might interpret in another way: bare LF, control bytes,
//! repeated or invalid lengths, a length together with a transfer coding, line folding, space before a colon,
//! and a missing or repeated host.
//!
//! Invariant: the result does not depend on how the bytes were split across reads.

use std::mem::MaybeUninit;
use std::net::SocketAddr;

use smallvec::SmallVec;

mod salvage;

pub(super) use salvage::salvage;

/// The highest configurable limit on header lines.
pub const HEADERS_MAX: usize = 128;

/// A head with more headers needs an allocation. A larger number would slow down every move of a request.
const HEADERS_INLINE: usize = 16;

/// Limits on the tokens and bytes of all `Connection` headers together. Each header is compared with each
/// token, so without a limit one head could keep a core busy.
const CONNECTION_NAMES_MAX: usize = 16;
const CONNECTION_BYTES_MAX: usize = 512;

/// The malformed part of a request. Its label appears in responses and metrics and must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MalformedPart {
    /// The method, the target or the version.
    RequestLine,
    /// A line that does not end in CR LF, or an empty line where the request should start.
    LineEnd,
    /// A header's name, value or separator, or a `Connection` header with too many tokens.
    Header,
    /// A `Host` header that is missing, repeated or invalid.
    Host,
    /// A `Content-Length` that is invalid or repeated, or missing where HTTP/1.0 needs one.
    ContentLength,
    /// A `Transfer-Encoding` other than a single `chunked`, or one combined with `Content-Length`.
    TransferEncoding,
    /// A chunk's size, extension, end or trailer.
    Chunk,
}

impl MalformedPart {
    /// All variants.
    pub const ALL: &'static [MalformedPart] = &[
        MalformedPart::RequestLine,
        MalformedPart::LineEnd,
        MalformedPart::Header,
        MalformedPart::Host,
        MalformedPart::ContentLength,
        MalformedPart::TransferEncoding,
        MalformedPart::Chunk,
    ];
    /// The labels, in the order of the variants.
    pub const WORDS: &'static [&'static str] = &[
        "request_line",
        "line_end",
        "header",
        "host",
        "content_length",
        "transfer_encoding",
        "chunk",
    ];

    /// The label of this variant.
    pub fn word(self) -> &'static str {
        Self::WORDS[self as usize]
    }
}

/// Why a head is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeadFault {
    /// The syntax or framing is invalid or ambiguous.
    Malformed(MalformedPart),
    /// Too many bytes or header lines.
    TooLarge,
}

/// Searches incrementally for the end of a head.
#[derive(Clone, Copy, Debug, Default)]
pub struct HeadScan {
    /// Bytes already scanned.
    scanned: usize,
    /// Offset of the current line.
    line_start: usize,
}

impl HeadScan {
    /// Continues the search in `bytes`, which must start with the bytes of earlier calls. Returns `Some(n)`
    /// if the head is the first `n` bytes.
    pub fn advance(&mut self, bytes: &[u8], bytes_max: usize) -> Result<Option<usize>, HeadFault> {
        if self.scanned == 0 {
            match bytes.first() {
                Some(b'\r' | b'\n') => return Err(HeadFault::Malformed(MalformedPart::LineEnd)),
                Some(b) if !is_token(*b) => {
                    return Err(HeadFault::Malformed(MalformedPart::RequestLine));
                }
                _ => {}
            }
        }
        let from = self.scanned;
        // Ignore bytes past `bytes_max`, so that the result does not depend on whether they have arrived.
        let allowed = &bytes[..bytes.len().min(bytes_max)];
        for lf in memchr::memchr_iter(b'\n', &allowed[from..]) {
            let lf = from + lf;
            if lf == self.line_start || bytes[lf - 1] != b'\r' {
                return Err(HeadFault::Malformed(MalformedPart::LineEnd));
            }
            if lf == self.line_start + 1 {
                return Ok(Some(lf + 1));
            }
            self.line_start = lf + 1;
        }
        self.scanned = bytes.len();
        if bytes.len() > bytes_max {
            Err(HeadFault::TooLarge)
        } else {
            Ok(None)
        }
    }
}

/// HTTP version of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// HTTP/1.0
    Http10,
    /// HTTP/1.1
    Http11,
}

/// How the body is framed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyFraming {
    /// Exactly this many bytes; 0 when the head announces no body.
    Length(u64),
    /// The chunked transfer coding.
    Chunked,
}

/// A slice of the head, by offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Span {
    start: u16,
    len: u16,
}

impl Span {
    #[inline]
    pub(crate) fn of<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        let start = usize::from(self.start);
        &bytes[start..start + usize::from(self.len)]
    }

    /// The span of `part` inside `whole`; `part` must be a slice of it and `whole` at most 64 KiB.
    fn within(whole: &[u8], part: &[u8]) -> Span {
        if part.is_empty() {
            return Span::default();
        }
        let start = part.as_ptr() as usize - whole.as_ptr() as usize;
        debug_assert!(start + part.len() <= whole.len());
        Span {
            start: start as u16,
            len: part.len() as u16,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct HeaderSpan {
    name: Span,
    value: Span,
}

/// A parsed head, by offsets into its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedHead {
    method: Span,
    target: Span,
    headers: SmallVec<HeaderSpan, HEADERS_INLINE>,
    /// HTTP version.
    pub version: Version,
    /// How the body is framed.
    pub body: BodyFraming,
    /// Whether an HTTP/1.1 client sent `Expect: 100-continue`.
    pub expects_continue: bool,
    /// Whether the client allows the connection to be reused.
    pub keep_alive: bool,
}

impl ParsedHead {
    /// Moves the head out, and leaves one without headers.
    pub(crate) fn take(&mut self) -> ParsedHead {
        ParsedHead {
            headers: std::mem::take(&mut self.headers),
            ..*self
        }
    }
}

/// A request head, which the handler sees before the body is read.
#[derive(Clone, Copy)]
pub struct Head<'a> {
    bytes: &'a [u8],
    parsed: &'a ParsedHead,
    peer: SocketAddr,
}

impl<'a> Head<'a> {
    /// A view of `parsed` over the `bytes` it was parsed from.
    pub fn new(bytes: &'a [u8], parsed: &'a ParsedHead, peer: SocketAddr) -> Self {
        Head {
            bytes,
            parsed,
            peer,
        }
    }

    /// The method, as sent (methods are case-sensitive).
    #[inline]
    pub fn method(&self) -> &'a [u8] {
        self.parsed.method.of(self.bytes)
    }

    /// The path and query as sent. For an absolute target, the part after the authority.
    #[inline]
    pub fn target(&self) -> &'a [u8] {
        self.parsed.target.of(self.bytes)
    }

    /// The path without the query.
    pub fn path(&self) -> &'a [u8] {
        let target = self.target();
        &target[..memchr::memchr(b'?', target).unwrap_or(target.len())]
    }

    /// Header lines in the order sent: name as sent, value without surrounding white space.
    #[inline]
    pub fn headers(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let bytes = self.bytes;
        self.parsed
            .headers
            .iter()
            .map(move |h| (h.name.of(bytes), h.value.of(bytes)))
    }

    /// The first header of this name.
    #[inline]
    pub fn header(&self, name: &str) -> Option<&'a [u8]> {
        self.headers()
            .find(|(n, _)| n.eq_ignore_ascii_case(name.as_bytes()))
            .map(|(_, value)| value)
    }

    /// The announced length; `None` when the body is chunked.
    #[inline]
    pub fn content_length(&self) -> Option<u64> {
        match self.parsed.body {
            BodyFraming::Length(n) => Some(n),
            BodyFraming::Chunked => None,
        }
    }

    /// HTTP version.
    pub fn version(&self) -> Version {
        self.parsed.version
    }

    /// The client: the other end of the connection, or the address that a trusted proxy stated.
    pub fn peer(&self) -> SocketAddr {
        self.peer
    }
}

/// Parses `head`, which must be exactly what [`HeadScan`] found, at most 64 KiB.
pub fn parse(head: &[u8], headers_max: usize) -> Result<ParsedHead, HeadFault> {
    if head.len() > usize::from(u16::MAX) {
        return Err(HeadFault::TooLarge);
    }
    let mut lines = [const { MaybeUninit::<httparse::Header<'_>>::uninit() }; HEADERS_MAX];
    let lines = &mut lines[..headers_max.min(HEADERS_MAX)];
    let mut request = httparse::Request::new(&mut []);
    match request.parse_with_uninit_headers(head, lines) {
        Ok(httparse::Status::Complete(n)) if n == head.len() => {}
        Ok(_) => return Err(HeadFault::Malformed(MalformedPart::LineEnd)),
        Err(error) => {
            use httparse::Error;
            return Err(HeadFault::Malformed(match error {
                Error::TooManyHeaders => return Err(HeadFault::TooLarge),
                Error::HeaderName | Error::HeaderValue => MalformedPart::Header,
                Error::NewLine => MalformedPart::LineEnd,
                Error::Status | Error::Token | Error::Version => MalformedPart::RequestLine,
            }));
        }
    }
    let (Some(method), Some(path), Some(minor)) = (request.method, request.path, request.version)
    else {
        return Err(HeadFault::Malformed(MalformedPart::RequestLine));
    };
    let version = if minor == 0 {
        Version::Http10
    } else {
        Version::Http11
    };
    let target =
        origin_form(path.as_bytes()).ok_or(HeadFault::Malformed(MalformedPart::RequestLine))?;
    let mut headers = SmallVec::with_capacity(request.headers.len());
    let mut framing = Framing::default();
    for line in request.headers.iter() {
        framing.note(line.name.as_bytes(), line.value, version)?;
        headers.push(HeaderSpan {
            name: Span::within(head, line.name.as_bytes()),
            value: Span::within(head, line.value),
        });
    }
    let body = framing.decide(version)?;
    // An HTTP/1.0 body without a length ends with the connection. Refuse it rather than treat it as empty.
    let has_body = matches!(method, "POST" | "PUT" | "PATCH");
    if version == Version::Http10 && has_body && framing.length.is_none() {
        return Err(HeadFault::Malformed(MalformedPart::ContentLength));
    }
    Ok(ParsedHead {
        method: Span::within(head, method.as_bytes()),
        target: Span::within(head, target),
        headers,
        version,
        body,
        expects_continue: framing.expects_continue && version == Version::Http11,
        keep_alive: match version {
            Version::Http11 => !framing.close,
            Version::Http10 => framing.keep_alive && !framing.close,
        },
    })
}

/// Returns the path and query of a target in origin or absolute form. A fragment is refused: clients never
/// send one, and another parser might end the path there.
fn origin_form(target: &[u8]) -> Option<&[u8]> {
    if memchr::memchr(b'#', target).is_some() {
        return None;
    }
    if target.first() == Some(&b'/') || target == b"*" {
        return Some(target);
    }
    let scheme_len = [&b"http://"[..], b"https://"]
        .into_iter()
        .find(|s| target.len() > s.len() && target[..s.len()].eq_ignore_ascii_case(s))?
        .len();
    let rest = &target[scheme_len..];
    let path_at = rest.iter().position(|b| matches!(b, b'/' | b'?'));
    let authority = &rest[..path_at.unwrap_or(rest.len())];
    // Refuse user information (`@`), and `\`, which some parsers treat as a slash.
    if authority.is_empty() || !authority.iter().all(|b| is_host_byte(*b)) {
        return None;
    }
    match path_at {
        Some(at) if rest[at] == b'/' => Some(&rest[at..]),
        Some(_) => None,
        // An empty path is "/": the last slash of the scheme stands in for it.
        None => Some(&target[scheme_len - 1..scheme_len]),
    }
}

/// Framing information collected from the headers.
#[derive(Default)]
struct Framing {
    length: Option<u64>,
    chunked: bool,
    hosts: u32,
    connection_names: usize,
    connection_bytes: usize,
    close: bool,
    keep_alive: bool,
    expects_continue: bool,
}

impl Framing {
    fn note(&mut self, name: &[u8], value: &[u8], version: Version) -> Result<(), HeadFault> {
        let is = |wanted: &str| name.eq_ignore_ascii_case(wanted.as_bytes());
        match name.len() {
            4 if is("host") => {
                self.hosts += 1;
                if !value.iter().all(|b| is_host_byte(*b)) {
                    return Err(HeadFault::Malformed(MalformedPart::Host));
                }
            }
            6 if is("expect") => {
                self.expects_continue |= value.eq_ignore_ascii_case(b"100-continue")
            }
            10 if is("connection") => {
                self.connection_bytes += value.len();
                if self.connection_bytes > CONNECTION_BYTES_MAX {
                    return Err(HeadFault::Malformed(MalformedPart::Header));
                }
                for token in value.split(|b| *b == b',') {
                    self.connection_names += 1;
                    if self.connection_names > CONNECTION_NAMES_MAX {
                        return Err(HeadFault::Malformed(MalformedPart::Header));
                    }
                    let token = token.trim_ascii();
                    self.close |= token.eq_ignore_ascii_case(b"close");
                    self.keep_alive |= token.eq_ignore_ascii_case(b"keep-alive");
                }
            }
            14 if is("content-length") => {
                let length =
                    decimal(value).ok_or(HeadFault::Malformed(MalformedPart::ContentLength))?;
                if self.length.replace(length).is_some() {
                    return Err(HeadFault::Malformed(MalformedPart::ContentLength));
                }
            }
            17 if is("transfer-encoding") => {
                let once = !std::mem::replace(&mut self.chunked, true);
                if !once || version == Version::Http10 || !value.eq_ignore_ascii_case(b"chunked") {
                    return Err(HeadFault::Malformed(MalformedPart::TransferEncoding));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn decide(&self, version: Version) -> Result<BodyFraming, HeadFault> {
        let host_ok = self.hosts == 1 || (self.hosts == 0 && version == Version::Http10);
        match (host_ok, self.length, self.chunked) {
            (false, ..) => Err(HeadFault::Malformed(MalformedPart::Host)),
            (true, Some(_), true) => Err(HeadFault::Malformed(MalformedPart::TransferEncoding)),
            (true, None, true) => Ok(BodyFraming::Chunked),
            (true, length, false) => Ok(BodyFraming::Length(length.unwrap_or(0))),
        }
    }
}

/// Parses a length of 1 to 19 decimal digits, which cannot overflow 64 bits.
fn decimal(value: &[u8]) -> Option<u64> {
    if value.is_empty() || value.len() > 19 {
        return None;
    }
    value.iter().try_fold(0u64, |sum, b| match b {
        b'0'..=b'9' => Some(sum * 10 + u64::from(b - b'0')),
        _ => None,
    })
}

fn is_host_byte(b: u8) -> bool {
    b.is_ascii_alphanumeric()
        || matches!(
            b,
            b'!' | b'$'..=b'+' | b'-' | b'.' | b':' | b';' | b'=' | b'[' | b']' | b'_' | b'~'
        )
}

pub(crate) fn is_token(b: u8) -> bool {
    TOKEN_LOWER[usize::from(b)] != 0
}

/// Each character of a token in lower case, and 0 for other bytes.
pub(crate) static TOKEN_LOWER: [u8; 256] = {
    let (mut table, mut byte) = ([0; 256], 0u8);
    while byte < 127 {
        if byte.is_ascii_alphanumeric()
            || matches!(byte, b'!' | b'#'..=b'\'' | b'*' | b'+' | b'-' | b'.' | b'^'..=b'`' | b'|' | b'~')
        {
            table[byte as usize] = byte.to_ascii_lowercase();
        }
        byte += 1;
    }
    table
};

#[cfg(test)]
mod tests;
