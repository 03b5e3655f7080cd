//! The fast path of the JSON scanners: passes an object or array in which they look for nothing.
//!
//! It accepts only what every scanner accepts. If it gives up, the scanner reads the value by its own rules,
//! so no result depends on it. Pure.

use super::DEPTH_MAX;
use super::field_scan::{plain_len, word_len};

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
    let (first, mut rest) = text.split_first().filter(|_| depth < DEPTH_MAX)?;
    let close = if *first == b'{' { b'}' } else { b']' };
    if let Some(rest) = after_byte(rest, close) {
        return Some(rest);
    }
    loop {
        if close == b'}' {
            rest = after_string(after_byte(rest, b'"')?)?;
            rest = after_byte(rest, b':')?;
        }
        rest = after_blanks(rest);
        rest = match rest.first()? {
            b'"' => after_string(&rest[1..])?,
            b'{' | b'[' => after_container(rest, depth + 1)?,
            _ => &rest[word_len(rest)?..],
        };
        match after_byte(rest, b',') {
            Some(next) => rest = next,
            None => return after_byte(rest, close),
        }
    }
}

/// `rest` follows the opening quote.
#[inline(always)]
fn after_string(mut rest: &[u8]) -> Option<&[u8]> {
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
    (rest.strip_prefix(&[byte])).or_else(|| after_blanks(rest).strip_prefix(&[byte]))
}

#[inline(always)]
fn after_blanks(mut rest: &[u8]) -> &[u8] {
    while let [b' ' | b'\n' | b'\t' | b'\r', after @ ..] = rest {
        rest = after;
    }
    rest
}
