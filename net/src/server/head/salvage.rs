//! Reads the target and the headers of a request that cannot be served, so that the handler can tell who sent it. It
//! does no I/O, and runs on the caller's thread.
//!
//! A request's *head* is its request line and its headers.
//!
//! IMPORTANT: this parser accepts ambiguous input. Its result must never be used to serve a request.

use super::{BodyFraming, HeaderSpan, ParsedHead, Span, Version, origin_form};

/// Later lines are ignored.
const LINES_MAX: usize = 1024;

/// Parses what it can of the head at the start of `bytes`, which may be invalid, incomplete or too large. It reads at
/// most 64 KiB. The length of the body is unknown in the result.
pub(in crate::server) fn salvage(bytes: &[u8]) -> Option<ParsedHead> {
    let bytes = &bytes[..bytes.len().min(usize::from(u16::MAX))];
    let mut lines = bytes.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let mut words = lines.next()?.split(|byte| *byte == b' ');
    let method = words.next()?;
    let target = origin_form(words.next()?)?;
    let lines = lines.take(LINES_MAX).take_while(|line| !line.is_empty());
    let headers = lines.filter_map(|line| {
        let colon = memchr::memchr(b':', line)?;
        Some(HeaderSpan {
            name: Span::within(bytes, line[..colon].trim_ascii()),
            value: Span::within(bytes, line[colon + 1..].trim_ascii()),
        })
    });
    Some(ParsedHead {
        method: Span::within(bytes, method),
        target: Span::within(bytes, target),
        headers: headers.collect(),
        version: Version::Http11,
        body: BodyFraming::Chunked,
        expects_continue: false,
        keep_alive: false,
    })
}

#[cfg(test)]
mod tests {
    use super::super::Head;
    use super::*;

    /// The path, and the value of the header `sig`.
    fn read(text: &str) -> Option<String> {
        let parsed = salvage(text.as_bytes())?;
        let head = Head::new(text.as_bytes(), &parsed, ([127, 0, 0, 1], 1).into());
        let value = head.header("sig").unwrap_or(b"none");
        Some(format!(
            "{} {}",
            head.path().escape_ascii(),
            value.escape_ascii()
        ))
    }

    #[test]
    fn an_invalid_or_incomplete_head_gives_its_path_and_headers() {
        for (text, expected) in [
            ("POST /a?b HTTP/1.1\r\nSig : 1\r\n\r\n", Some("/a 1")),
            ("POST http://h/a HTTP/1.1\nno colon\nsig:1", Some("/a 1")),
            ("POST /a HTTP/1.1\r\n\r\nsig: in the body", Some("/a none")),
            ("POST /a", Some("/a none")),
            ("PROXY TCP4 192.0.2.1", None),
            ("POST", None),
            ("", None),
        ] {
            assert_eq!(read(text).as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn headers_beyond_the_limits_are_ignored() {
        for (before, expected) in [
            ("a: b\n".repeat(LINES_MAX - 1), "/a 1"),
            ("a: b\n".repeat(LINES_MAX), "/a none"),
            (format!("a: {}\n", "b".repeat(65_000)), "/a 1"),
            (format!("a: {}\n", "b".repeat(66_000)), "/a none"),
        ] {
            let text = format!("POST /a HTTP/1.1\n{before}sig: 1\n\n");
            assert_eq!(read(&text).as_deref(), Some(expected));
        }
    }
}
