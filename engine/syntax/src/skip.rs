//! The fast path of the JSON scanners: passes an object or array in which they look for nothing.
//!
//! It accepts only what every scanner accepts. If it gives up, the scanner reads the value by its own rules,
//! so no result depends on it. Pure.

use super::DEPTH_MAX;
use super::tokens::{find_quote_or_backslash, plain_len, word_len};

/// Serves one step of a scan.
pub(super) struct Skipper {
    /// Each attempt that fails can have read the whole step.
    failures_left: u8,
}

impl Skipper {
    pub(super) fn new() -> Skipper {
        Skipper { failures_left: 2 }
    }

    /// The length of the object or array at the start of `text`, which is inside `depth` others.
    #[inline]
    pub(super) fn container_len(&mut self, text: &[u8], depth: usize) -> Option<usize> {
        if self.failures_left == 0 {
            return None;
        }
        let rest = after_container(text, depth);
        self.failures_left -= u8::from(rest.is_none());
        Some(text.len() - rest?.len())
    }
}

fn after_container(text: &[u8], depth: usize) -> Option<&[u8]> {
    match text {
        _ if depth >= DEPTH_MAX => None,
        [b'{', rest @ ..] => after_object(rest, depth + 1),
        [b'[', rest @ ..] => after_array(rest, depth + 1),
        _ => None,
    }
}

/// `rest` follows the opening bracket. Compact JSON is tried first.
#[inline(always)]
fn after_object(mut rest: &[u8], depth: usize) -> Option<&[u8]> {
    let Some(mut name) = after_byte(rest, b'"') else {
        return after_byte(rest, b'}');
    };
    loop {
        rest = after_string(name)?;
        rest = match rest.strip_prefix(b":\"") {
            Some(string) => after_string(string)?,
            None => after_value(after_byte(rest, b':')?, depth)?,
        };
        name = match rest.strip_prefix(b",\"") {
            Some(name) => name,
            None => match after_byte(rest, b',') {
                Some(next) => after_byte(next, b'"')?,
                None => return after_byte(rest, b'}'),
            },
        };
    }
}

#[inline(always)]
fn after_array(mut rest: &[u8], depth: usize) -> Option<&[u8]> {
    if let Some(rest) = after_byte(rest, b']') {
        return Some(rest);
    }
    loop {
        rest = after_value(rest, depth)?;
        match after_byte(rest, b',') {
            Some(next) => rest = next,
            None => return after_byte(rest, b']'),
        }
    }
}

#[inline(always)]
fn after_value(text: &[u8], depth: usize) -> Option<&[u8]> {
    match after_blanks(text) {
        [b'"', string @ ..] => after_string(string),
        inner @ [b'{' | b'[', ..] => after_container(inner, depth),
        word => word.get(word_len(word)?..),
    }
}

/// `rest` follows the opening quote.
#[inline(always)]
fn after_string(mut rest: &[u8]) -> Option<&[u8]> {
    while let Some((block, after)) = rest.split_first_chunk() {
        match find_quote_or_backslash(block) {
            None => rest = after,
            Some(at) if block[at] == b'"' => return Some(&rest[at + 1..]),
            Some(_) => break,
        }
    }
    after_escaped_string(rest)
}

#[cold]
fn after_escaped_string(mut rest: &[u8]) -> Option<&[u8]> {
    loop {
        rest = match &rest[plain_len(rest)..] {
            [b'"', rest @ ..] => return Some(rest),
            [_, b'u', rest @ ..] if rest.get(..4)?.iter().all(u8::is_ascii_hexdigit) => &rest[4..],
            [_, escape, rest @ ..] if br#""\/bfnrt"#.contains(escape) => rest,
            _ => return None,
        };
    }
}

#[inline(always)]
fn after_byte(rest: &[u8], byte: u8) -> Option<&[u8]> {
    match rest {
        [first, rest @ ..] if *first == byte => Some(rest),
        [..=b' ', ..] => after_blanks(rest).strip_prefix(&[byte]),
        _ => None,
    }
}

#[inline(always)]
fn after_blanks(mut rest: &[u8]) -> &[u8] {
    while let [b' ' | b'\n' | b'\t' | b'\r', after @ ..] = rest {
        rest = after;
    }
    rest
}
