//! Decodes a URL-encoded body of any size for its verification. Runs on a shard core, and pauses between steps.

use std::collections::BTreeSet;

use ankusa_syntax::document::VALUES_MAX;
use ankusa_syntax::form::unescape;

/// Bytes decoded between two pauses.
const SLICE_BYTES: usize = 64 * 1024;

/// The distinct decoded fields, sorted by name and then by value.
pub(super) type Form = BTreeSet<(Vec<u8>, Vec<u8>)>;

/// Decodes `body`, and awaits `pause` between steps. Returns `None` if the body has more than [`VALUES_MAX`]
/// fields, including empty ones.
pub(super) async fn read<F: Future<Output = ()>>(
    body: &[u8],
    pause: impl Fn() -> F,
) -> Option<Form> {
    let (mut form, mut start) = (Form::new(), 0);
    let ends = memchr::memchr_iter(b'&', body).chain([body.len()]);
    for (count, end) in ends.enumerate() {
        if count == VALUES_MAX {
            return None;
        }
        let field = &body[start..end];
        start = end + 1;
        if !field.is_empty() {
            let (name, rest) = field.split_at(memchr::memchr(b'=', field).unwrap_or(field.len()));
            let value = rest.get(1..).unwrap_or_default();
            form.insert((decode(name, &pause).await, decode(value, &pause).await));
        }
    }
    Some(form)
}

async fn decode<F: Future<Output = ()>>(mut encoded: &[u8], pause: &impl Fn() -> F) -> Vec<u8> {
    let mut plain = Vec::with_capacity(encoded.len());
    while !encoded.is_empty() {
        let mut end = encoded.len().min(SLICE_BYTES);
        // A slice must not end inside an escape.
        if end < encoded.len()
            && let Some(at) = memchr::memrchr(b'%', &encoded[end - 2..end])
        {
            end -= 2 - at;
        }
        plain.extend_from_slice(&unescape(&encoded[..end]));
        encoded = &encoded[end..];
        pause().await;
    }
    plain
}

#[cfg(test)]
mod tests {
    use futures_lite::future::block_on;

    use super::*;

    #[test]
    fn an_escape_is_decoded_wherever_a_slice_ends() {
        for tail in ["%41%42", "%%41", "%4%41", "%%%", "+%2"] {
            for start in SLICE_BYTES - 6..=SLICE_BYTES {
                let text = "x".repeat(start) + tail + "yyyyyy";
                let plain = block_on(decode(text.as_bytes(), &ankusa_routing::never_yield));
                assert!(plain == *unescape(text.as_bytes()), "{tail} at {start}");
            }
        }
    }
}
