//! Every verifier, over headers and a body that anybody may send.
//!
//! Input: the name of a case of [`CASES`] in the first line; then headers, `name: value` each, an empty
//! line, and the body. In a value `{sig}` stands for the right signature, made here without the code
//! under test, over what the scheme signs; `{now}` for the time of receipt.
//!
//! What must hold: a request verifies only when each header that the scheme reads is there once, its
//! signature is in the signature's header, and its time is within the tolerance; however the body is
//! cut. And the right headers for the same body verify, while one changed bit in the signature, the
//! time, the id, or the body is refused.

mod cases;

use ankusa_engine::ingest::verify::{Reason, Verified, Verifier};
use ankusa_engine::syntax::Lookup;
use cases::{CASES, Case, NOW_S, TOLERANCE_S};

/// Name and value.
type Header = (Vec<u8>, Vec<u8>);
type Headers = Vec<Header>;

/// See the head of this file.
pub fn check(input: &[u8]) {
    let (name, rest) = cut(input, b"\n");
    let Some(case) = CASES.iter().find(|case| case.name.as_bytes() == name) else {
        return;
    };
    let verifier = Verifier::build(&(case.config)()).expect("a sound section");
    let (mut headers, body) = request(rest);
    headers.retain(|(name, _)| !case.is_of_other_family(name));
    // A placeholder is filled from the headers as they are.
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

/// The answer, which must be the same for the body at once and in pieces.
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

/// What the provider sends verifies; with a bit changed it does not.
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

/// The headers and the body of what follows the first line.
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

/// What stands before `mark` and what behind it.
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

/// The value of a header that is there once.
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
