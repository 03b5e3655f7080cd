//! Compares dedupe keys and their parts, for the searches by key. This file does no I/O.
//!
//! A *composite key* is made of several values of a request. Its *parts* are joined with `:`, and within a part `:` is
//! written as `%3A` and `%` as `%25`.

/// Whether `stored` is `key`, or a composite key that has `key` as a part.
pub fn has_part(stored: &[u8], key: &[u8]) -> bool {
    stored == key
        || (stored.len() > key.len()
            && parts(stored).any(|part| part == key || unescape(part) == key))
}

/// Splits a composite key at its colons. The parts are still escaped; see [`unescape`].
pub fn parts(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = Some(key);
    std::iter::from_fn(move || {
        let text = rest?;
        let end = memchr::memchr(b':', text).unwrap_or(text.len());
        rest = text.get(end + 1..);
        Some(&text[..end])
    })
}

/// A part of a composite key, as the provider sent it.
pub fn unescape(part: &[u8]) -> std::borrow::Cow<'_, [u8]> {
    match memchr::memchr(b'%', part).is_some() {
        true => String::from_utf8_lossy(part)
            .replace("%3A", ":")
            .replace("%25", "%")
            .into_bytes()
            .into(),
        false => part.into(),
    }
}
