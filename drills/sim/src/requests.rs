//! The content of numbered test requests, from which a delivery can be traced to its request.

use aws_lc_rs::digest;

/// The SHA-256 digest of `bytes`.
pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut out = [0u8; 32];
    out.copy_from_slice(digest::digest(&digest::SHA256, bytes).as_ref());
    out
}

/// The body of request `number`, at least `bytes` long.
pub fn body(number: u64, bytes: usize) -> Vec<u8> {
    let mut body = format!("{{\"n\":{number},\"pad\":\"").into_bytes();
    let mut x = number.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
    while body.len() + 2 < bytes {
        x ^= x << 13;
        x ^= x >> 7;
        x ^= x << 17;
        body.push(b'a' + (x % 26) as u8);
    }
    body.extend_from_slice(b"\"}");
    body
}

/// The request header that carries [`mark`]. The sink must receive it unchanged.
pub const MARK: &str = "x-drill-mark";

/// The value of the [`MARK`] header of request `number`. It is unique and varies in length.
pub fn mark(number: u64) -> String {
    let own = number.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    format!("{number}; {}", "=".repeat((own >> 59) as usize)) + &format!("{own:x}")
}

/// The content type of request `number`.
pub fn content_type(number: u64) -> String {
    format!("application/json; n={number}")
}

/// The number in a body made by [`body`].
pub fn number_of(body: &[u8]) -> Option<u64> {
    let rest = body.strip_prefix(b"{\"n\":")?;
    let end = rest.iter().position(|b| *b == b',')?;
    std::str::from_utf8(&rest[..end]).ok()?.parse().ok()
}
