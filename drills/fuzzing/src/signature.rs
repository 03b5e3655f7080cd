//! Fuzzes every signature verifier with arbitrary headers and bodies.
//!
//! The input's first line names one of `CASES`. It is followed by `name: value` headers, an empty line and
//! the body. In a header value, `{now}` stands for the time of receipt, and `{sig}` for the correct
//! signature, computed without the code under test.
//!
//! - A request verifies only if each header that the scheme reads occurs once, the signature header contains
//!   the correct signature, and the timestamp is within the tolerance.
//! - The result does not depend on how the body is split.
//! - The correct headers for the body verify, but not after one bit changes in the signature, timestamp, id
//!   or body.

mod cases;

use ankusa_cores::ingest::{Reason, Verified, Verifier};
use ankusa_syntax::Lookup;

use cases::{CASES, Case, NOW_S, TOLERANCE_S};

/// Name and value.
type Header = (Vec<u8>, Vec<u8>);
type Headers = Vec<Header>;

/// Panics if `input` violates one of the module's properties.
pub fn check(input: &[u8]) {
    let (name, rest) = cut(input, b"\n");
    let Some(case) = CASES.iter().find(|case| case.name.as_bytes() == name) else {
        return;
    };
    let verifier = Verifier::build(&(case.config)()).expect("a sound section");
    let (mut headers, body) = request(rest);
    headers.retain(|(name, _)| !case.is_of_other_family(name));
    // Fill in the time first, because the signature covers it.
    replace(&mut headers, b"{now}", NOW_S.to_string().as_bytes());
    let right = case.signature(&headers, body);
    replace(&mut headers, b"{sig}", right.as_deref().unwrap_or(b"none"));

    let answer = verify(&verifier, &headers, body);
    if answer.is_ok() {
        let right = right.expect("verified without what is signed");
        let given = once(&headers, case.header).expect("verified without one signature header");
        assert!(
            case.holds(given, &right),
            "verified {}",
            given.escape_ascii()
        );
    }
    check_right(case, &verifier, body, crc32fast::hash(input) as usize);
}

/// Verifies the body both whole and in pieces, and checks that the results agree.
fn verify(verifier: &Verifier, headers: &Headers, body: &[u8]) -> Result<Verified, Reason> {
    let look = |name: &str| Lookup::of(name, headers.iter().map(|(n, v)| (n, &v[..])));
    let whole = verifier.verify(look, body, NOW_S);
    let in_pieces = verifier.begin(look, NOW_S).and_then(|mut check| {
        body.chunks(3).for_each(|piece| check.update(piece));
        while check.step() {}
        check.finish()
    });
    assert_eq!(whole, in_pieces, "the cut of the body matters");
    whole
}

/// Checks that a correctly signed request verifies, and fails after one bit is flipped.
fn check_right(case: &Case, verifier: &Verifier, body: &[u8], drawn: usize) {
    let now = NOW_S.to_string().into_bytes();
    let mut sent = Headers::new();
    for (name, value) in case.sent {
        sent.push((name.to_vec(), value.to_vec()));
    }
    let with = |id: &[u8], now: &[u8], right: &[u8]| {
        let mut headers = sent.clone();
        for (mark, value) in [(&b"{id}"[..], id), (b"{now}", now), (b"{sig}", right)] {
            replace(&mut headers, mark, value);
        }
        headers
    };
    let right = case.signature(&with(b"msg-1", &now, b""), body);
    let right = right.expect("all headers are there");
    let headers = with(b"msg-1", &now, &right);
    let answer = verify(verifier, &headers, body);
    assert!(answer.is_ok(), "{}: {answer:?}", case.name);

    let flip = |text: &[u8]| {
        let mut text = text.to_vec();
        let len = text.len().max(1);
        if let Some(byte) = text.get_mut(drawn / 8 % len) {
            *byte ^= 1 << (drawn % 8);
        }
        text
    };
    let others = [
        with(b"msg-1", &now, &flip(&right)),
        with(b"msg-1", &flip(&now), &right),
        with(&flip(b"msg-1"), &now, &right),
    ];
    for other in others.iter().filter(|other| !case.same(&headers, other)) {
        let answer = verify(verifier, other, body);
        assert!(answer.is_err(), "{}: {other:?} verified", case.name);
    }
    if case.signs_body && !body.is_empty() {
        let answer = verify(verifier, &headers, &flip(body));
        assert_eq!(answer, Err(Reason::NoMatch), "{}: another body", case.name);
    }
}

/// Parses the input after its first line into headers and a body.
fn request(text: &[u8]) -> (Headers, &[u8]) {
    let mut headers = Headers::new();
    let mut rest = text;
    loop {
        let (line, after) = cut(rest, b"\n");
        rest = after;
        if line.is_empty() {
            return (headers, rest);
        }
        let (name, value) = cut(line, b":");
        headers.push((name.to_vec(), value.to_vec()));
    }
}

/// Splits `text` around the first `mark`.
fn cut<'a>(text: &'a [u8], mark: &[u8]) -> (&'a [u8], &'a [u8]) {
    let at = text.windows(mark.len()).position(|window| window == mark);
    match at {
        Some(at) => (&text[..at], &text[at + mark.len()..]),
        None => (text, &[]),
    }
}

fn replace(headers: &mut Headers, mark: &[u8], with: &[u8]) {
    for (_, value) in headers {
        let (before, after) = cut(value, mark);
        if before.len() < value.len() {
            *value = [before, with, after].concat();
        }
    }
}

/// The value of a header, if it occurs exactly once.
fn once<'a>(headers: &'a Headers, name: &str) -> Option<&'a [u8]> {
    let of_name = |h: &&Header| h.0.eq_ignore_ascii_case(name.as_bytes());
    let mut found = headers.iter().filter(of_name);
    match (found.next(), found.next()) {
        (Some((_, value)), None) => Some(value.trim_ascii()),
        _ => None,
    }
}

/// Returns `text` if it is Unix seconds or milliseconds within the tolerance.
fn time(text: &[u8]) -> Option<&[u8]> {
    let seconds: u64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    let is_near = [seconds, seconds / 1000]
        .iter()
        .any(|s| s.abs_diff(NOW_S) <= TOLERANCE_S);
    (is_near && text.iter().all(u8::is_ascii_digit)).then_some(text)
}
