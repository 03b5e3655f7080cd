//! An incremental reader of HTTP/1.1 responses. Pure.
//!
//! Invariants: the status and the body do not depend on how the input is split. A connection is
//! reusable only after a complete response with unambiguous framing and no bytes after it.

use std::mem::MaybeUninit;

use crate::server::chunked::ChunkDecoder;

/// Limits on a response head.
const HEAD_BYTES_MAX: usize = 64 * 1024;
const HEADERS_MAX: usize = 100;

/// The final response to a request. Reusing one value for many calls reuses its buffers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Response {
    /// The status code. 0 until the head has arrived.
    pub status: u16,
    /// The value of the first `Retry-After` header.
    pub retry_after: Option<Box<[u8]>>,
    /// The `Location` header of a redirect.
    pub location: Option<Box<[u8]>>,
    /// The value of the last `Content-Type` header, or empty.
    pub content_type: Vec<u8>,
    /// The values of all `Content-Encoding` headers, separated by commas.
    pub content_encoding: Vec<u8>,
    /// The body, possibly truncated.
    pub body: Vec<u8>,
    /// Whether the body is incomplete: it exceeded the limit, was interrupted or timed out.
    pub is_cut: bool,
    /// Set by a caller that passes the response on.
    pub relay: Option<Box<Relay>>,
}

/// What is needed only for a response that is passed on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Relay {
    /// How long to wait for the body after the head, if that is longer than usual.
    pub body_wait_ms: u64,
    /// Receives all headers.
    pub headers: Vec<(String, Vec<u8>)>,
}

/// Why a response head is not valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResponseError {
    /// The status line or a header is malformed, or there are too many headers.
    #[error("the response is not valid HTTP: {0}")]
    Syntax(#[from] httparse::Error),
    /// The head exceeds its size limit.
    #[error("the response head is larger than {HEAD_BYTES_MAX} bytes")]
    TooLarge,
    /// The length of the body cannot be determined.
    #[error("the response has an invalid Content-Length or Transfer-Encoding")]
    Framing,
}

#[derive(Debug)]
enum State {
    /// Holds the start of a head that did not arrive in one piece.
    Head(Vec<u8>),
    /// This many bytes of the body are still to come.
    Length(u64),
    Chunked(ChunkDecoder),
    UntilClose,
    /// The response is complete, or the rest of it is not wanted.
    Done,
}

/// Reads one response, skipping interim responses.
#[derive(Debug)]
pub struct ResponseReader<'a> {
    response: &'a mut Response,
    state: State,
    body_bytes_max: usize,
    is_keep_alive: bool,
    has_input: bool,
}

impl<'a> ResponseReader<'a> {
    /// Clears `response` and starts to read into it.
    pub fn new(response: &'a mut Response, body_bytes_max: usize) -> ResponseReader<'a> {
        (response.status, response.retry_after, response.location) = (0, None, None);
        response.content_type.clear();
        response.content_encoding.clear();
        response.body.clear();
        response.is_cut = true;
        ResponseReader {
            response,
            state: State::Head(Vec::new()),
            body_bytes_max,
            is_keep_alive: false,
            has_input: false,
        }
    }

    /// The status, once the head of the final response has arrived.
    pub fn status(&self) -> Option<u16> {
        Some(self.response.status).filter(|status| *status != 0)
    }

    /// Whether no more input is wanted.
    pub fn is_done(&self) -> bool {
        matches!(self.state, State::Done)
    }

    /// Whether the connection may carry another request.
    pub fn is_reusable(&self) -> bool {
        self.is_keep_alive && !self.response.is_cut
    }

    pub(super) fn body_wait_ms(&self) -> u64 {
        let relay = self.response.relay.as_ref();
        relay.map_or(0, |relay| relay.body_wait_ms)
    }

    /// Whether any byte has arrived.
    pub(super) fn has_input(&self) -> bool {
        self.has_input
    }

    /// Consumes received bytes. An error in the body is not returned: it only truncates the body.
    pub fn feed(&mut self, input: &[u8]) -> Result<(), ResponseError> {
        self.has_input |= !input.is_empty();
        let State::Head(partial) = &mut self.state else {
            self.feed_body(input);
            return Ok(());
        };
        if partial.is_empty() {
            return self.feed_heads(input);
        }
        partial.extend_from_slice(input);
        // Parse again only after a line end, or a head sent byte by byte would take quadratic time.
        if memchr::memchr(b'\n', input).is_none() && partial.len() < HEAD_BYTES_MAX {
            return Ok(());
        }
        let joined = std::mem::take(partial);
        self.feed_heads(&joined)
    }

    /// Ends the input. `is_clean` is false if the connection broke.
    pub fn close(&mut self, is_clean: bool) {
        if is_clean && matches!(self.state, State::UntilClose) {
            self.response.is_cut = false;
        }
        (self.state, self.is_keep_alive) = (State::Done, false);
    }

    /// Consumes input that starts with a head.
    fn feed_heads(&mut self, mut input: &[u8]) -> Result<(), ResponseError> {
        let mut lines = [const { MaybeUninit::uninit() }; HEADERS_MAX];
        loop {
            let mut head = httparse::Response::new(&mut []);
            let allowed = &input[..input.len().min(HEAD_BYTES_MAX)];
            let parsed = httparse::ParserConfig::default()
                .allow_obsolete_multiline_headers_in_responses(true)
                .parse_response_with_uninit_headers(&mut head, allowed, &mut lines)?;
            let httparse::Status::Complete(len) = parsed else {
                if allowed.len() == HEAD_BYTES_MAX {
                    return Err(ResponseError::TooLarge);
                }
                self.state = State::Head(input.to_vec());
                return Ok(());
            };
            input = &input[len..];
            match head.code.unwrap_or(0) {
                0..100 => return Err(httparse::Error::Status.into()),
                100 | 102..200 => {}
                status => {
                    self.begin_body(status, head.version == Some(1), head.headers)?;
                    self.feed_body(input);
                    return Ok(());
                }
            }
        }
    }

    /// Determines the framing of the body (RFC 9112, section 6.3).
    fn begin_body(
        &mut self,
        status: u16,
        is_http11: bool,
        headers: &[httparse::Header<'_>],
    ) -> Result<(), ResponseError> {
        let (mut length, mut is_length_valid, mut is_chunked) = (None, true, None);
        let (mut has_close, mut has_keep_alive) = (false, false);
        for header in headers {
            let is = |name: &str| header.name.eq_ignore_ascii_case(name);
            let items = || header.value.split(|b| *b == b',').map(<[u8]>::trim_ascii);
            if is("content-length") {
                for item in items().map(parse_length) {
                    is_length_valid &= item.is_some() && length.is_none_or(|_| length == item);
                    length = item;
                }
            } else if is("transfer-encoding") {
                let last = items().next_back().unwrap_or_default();
                is_chunked = Some(last.eq_ignore_ascii_case(b"chunked"));
            } else if is("connection") && header.value == b"keep-alive" {
                has_keep_alive = true;
            } else if is("connection") {
                has_close |= items().any(|item| item.eq_ignore_ascii_case(b"close"));
                has_keep_alive |= items().any(|item| item.eq_ignore_ascii_case(b"keep-alive"));
            } else if is("content-type") {
                header
                    .value
                    .trim_ascii()
                    .clone_into(&mut self.response.content_type);
            } else if is("content-encoding") {
                let codings = &mut self.response.content_encoding;
                codings.extend((!codings.is_empty()).then_some(b','));
                codings.extend(header.value.trim_ascii());
            } else if is("retry-after") && self.response.retry_after.is_none() {
                self.response.retry_after = Some(header.value.trim_ascii().into());
            } else if status / 100 == 3 && is("location") {
                self.response.location = Some(header.value.trim_ascii().into());
            }
        }
        self.state = match (status, is_chunked, length) {
            (101 | 204 | 304, ..) => State::Length(0),
            (_, Some(_), _) if !is_http11 => return Err(ResponseError::Framing),
            (_, Some(true), _) => State::Chunked(ChunkDecoder::new(u64::MAX)),
            (_, None, _) if !is_length_valid => return Err(ResponseError::Framing),
            (_, None, Some(length)) => State::Length(length),
            (_, Some(false), _) | (_, None, None) => State::UntilClose,
        };
        // Some servers send a body with 204 or 304. It would be read as the next response.
        let has_stray_body = matches!(status, 204 | 304)
            && (is_chunked.is_some() || length.is_some_and(|length| length > 0));
        let is_ambiguous =
            status == 101 || has_stray_body || (is_chunked.is_some() && length.is_some());
        self.is_keep_alive = !has_close && (is_http11 || has_keep_alive) && !is_ambiguous;
        self.response.status = status;
        if let Some(relay) = &mut self.response.relay {
            let copy = |of: &httparse::Header<'_>| (of.name.into(), of.value.trim_ascii().into());
            relay.headers = headers.iter().map(copy).collect();
        }
        Ok(())
    }

    fn feed_body(&mut self, input: &[u8]) {
        let (body, limit) = (&mut self.response.body, self.body_bytes_max);
        let mut is_too_long = false;
        let mut keep = |run: &[u8]| {
            let room = limit - body.len();
            is_too_long |= run.len() > room;
            body.extend_from_slice(&run[..run.len().min(room)]);
        };
        let (used, is_complete) = match &mut self.state {
            State::Length(left) => {
                let run = (*left).min(input.len() as u64) as usize;
                keep(&input[..run]);
                *left -= run as u64;
                (Some(run), *left == 0)
            }
            State::Chunked(decoder) => (decoder.feed(input, keep).ok(), decoder.is_done()),
            State::UntilClose => {
                keep(input);
                (Some(input.len()), false)
            }
            State::Head(_) | State::Done => (Some(0), false),
        };
        self.is_keep_alive &= used == Some(input.len());
        if used.is_none() || is_too_long {
            self.state = State::Done;
        } else if is_complete {
            (self.state, self.response.is_cut) = (State::Done, false);
        }
    }
}

/// Parses decimal digits. Unlike `str::parse`, it refuses a sign.
fn parse_length(digits: &[u8]) -> Option<u64> {
    let add = |sum: u64, byte: &u8| {
        let digit = char::from(*byte).to_digit(10)?;
        sum.checked_mul(10)?.checked_add(digit.into())
    };
    let length = digits.iter().try_fold(0, add);
    length.filter(|_| !digits.is_empty())
}
