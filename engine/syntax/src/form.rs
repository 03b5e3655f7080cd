//! Reads a query or a URL-encoded form as bytes. Invalid UTF-8 is kept: replacing it would give different values
//! the same signature or dedupe key.

use std::borrow::Cow;

/// The name and the value of each field, still escaped.
pub fn pairs(encoded: &[u8]) -> impl Iterator<Item = [&[u8]; 2]> {
    let fields = encoded.split(|byte| *byte == b'&');
    fields.filter(|field| !field.is_empty()).map(|field| {
        let mut parts = field.splitn(2, |byte| *byte == b'=');
        [parts.next(), parts.next()].map(Option::unwrap_or_default)
    })
}

/// Decodes a name or a value. A `%` without two hex digits stays.
pub fn unescape(encoded: &[u8]) -> Cow<'_, [u8]> {
    let (mut plain, mut copied) = (Vec::new(), 0);
    for at in memchr::memchr2_iter(b'+', b'%', encoded) {
        let mut byte = *b" ";
        let end = match encoded.get(at..at + 3) {
            _ if encoded[at] == b'+' => at + 1,
            Some(escape) if hex::decode_to_slice(&escape[1..], &mut byte).is_ok() => at + 3,
            _ => continue,
        };
        plain.reserve(encoded.len() - copied);
        plain.extend_from_slice(&encoded[copied..at]);
        plain.push(byte[0]);
        copied = end;
    }
    if copied == 0 {
        return encoded.into();
    }
    plain.extend_from_slice(&encoded[copied..]);
    plain.into()
}
