//! The content codings of a handler's response. The node reads only gzip. Pure.

use std::borrow::Cow;
use std::io::Read;

use flate2::bufread::GzDecoder;

pub const ACCEPT_ENCODING: &str = "accept-encoding";

/// Limits the work on a stream that produces no output.
const COMPRESSED_BYTES_MAX: usize = 16 << 10;

fn is_gzip(coding: &[u8]) -> bool {
    coding.eq_ignore_ascii_case(b"gzip") || coding.eq_ignore_ascii_case(b"x-gzip")
}

fn is_identity(coding: &[u8]) -> bool {
    coding.is_empty() || coding.eq_ignore_ascii_case(b"identity")
}

/// A provider's `Accept-Encoding` without the codings that the node cannot read. The provider accepts all that remain,
/// so a handler's response can be passed on unchanged.
pub fn readable(accepted: &[u8]) -> Cow<'_, [u8]> {
    let items = || accepted.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
    let is_readable = |item: &&[u8]| {
        let coding = item.split(|byte| *byte == b';').next().unwrap_or(item);
        is_gzip(coding.trim_ascii()) || is_identity(coding.trim_ascii())
    };
    let mut kept = items().filter(is_readable);
    match (kept.next(), kept.next()) {
        (None, _) => b"identity".into(),
        (Some(only), None) => only.into(),
        _ => Vec::from_iter(items().filter(is_readable))
            .join(&b", "[..])
            .into(),
    }
}

/// The first `bytes_max` bytes of a response's body after decoding, or else a description of the body. The body may be
/// incomplete.
pub fn start_of<'a>(body: &'a [u8], content_encoding: &[u8], bytes_max: usize) -> Cow<'a, [u8]> {
    let coding = content_encoding.trim_ascii();
    if body.is_empty() || is_identity(coding) {
        return body[..body.len().min(bytes_max)].into();
    }
    let mut text = Vec::new();
    if is_gzip(coding) {
        let decoder = GzDecoder::new(&body[..body.len().min(COMPRESSED_BYTES_MAX)]);
        // After an error, `text` has what was decoded before it.
        let read = decoder.take(bytes_max as u64).read_to_end(&mut text);
        if read.is_ok() || !text.is_empty() {
            return text.into();
        }
    }
    text.extend(
        format!(
            "(an unreadable body with Content-Encoding: {})",
            coding.escape_ascii()
        )
        .bytes(),
    );
    text.truncate(bytes_max);
    text.into()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn only_codings_that_both_sides_read_remain() {
        for (accepted, expected) in [
            ("gzip", "gzip"),
            ("gzip, compress, deflate, br", "gzip"),
            (
                "gzip;q=1.0,deflate;q=0.6,identity;q=0.3",
                "gzip;q=1.0, identity;q=0.3",
            ),
            ("br, GZIP ; q=0", "GZIP ; q=0"),
            ("br, zstd", "identity"),
            ("*", "identity"),
            ("", ""),
        ] {
            assert_eq!(readable(accepted.as_bytes()), expected.as_bytes());
        }
    }

    #[test]
    fn a_body_is_decoded_as_far_as_it_goes() {
        let (plain, mut packed) = (b"missing field total", Vec::new());
        let mut encoder = flate2::read::GzEncoder::new(&plain[..], flate2::Compression::none());
        encoder.read_to_end(&mut packed).unwrap();
        let cut = &packed[..packed.len() - 14];
        for (body, coding, bytes_max, expected) in [
            (&plain[..], "", 7, "missing"),
            (&packed, "gzip", 7, "missing"),
            (&packed, "GZIP", 99, "missing field total"),
            (cut, "gzip", 99, "missing field"),
            (
                plain,
                "gzip",
                99,
                "(an unreadable body with Content-Encoding: gzip)",
            ),
            (
                &packed,
                "br",
                99,
                "(an unreadable body with Content-Encoding: br)",
            ),
            (b"", "br", 99, ""),
        ] {
            assert_eq!(
                start_of(body, coding.as_bytes(), bytes_max),
                expected.as_bytes()
            );
        }
    }
}
