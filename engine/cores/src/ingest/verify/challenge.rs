//! Recognizes the requests with which Slack checks an endpoint. They are answered and not stored. Pure.

use ankusa_syntax::{JsonPath, JsonScan, KEY_BYTES_MAX, Scalar};

/// A longer body is always treated as an event.
pub(crate) const CHALLENGE_BODY_BYTES_MAX: usize = 4096;

/// Returns the challenge if `body` is a `url_verification`, or `None` for an ordinary event. The caller sends
/// it back as the text body of a 200. The request must have been verified.
pub(crate) fn slack_challenge(body: &[u8]) -> Option<Vec<u8>> {
    if body.len() > CHALLENGE_BODY_BYTES_MAX {
        return None;
    }
    let text = |name: &str| match JsonScan::new(JsonPath::parse(name).ok()?).run(body) {
        Ok(Scalar::Short(bytes)) => Some(bytes),
        _ => None,
    };
    if text("type")? != b"url_verification" {
        return None;
    }
    let challenge = text("challenge")?;
    debug_assert!(challenge.len() <= KEY_BYTES_MAX);
    Some(challenge)
}

/// Whether `body` is the unsigned form with which Slack checks the TLS certificate. A body with any
/// further field is a hook.
pub(in crate::ingest) fn is_ssl_check(body: &[u8]) -> bool {
    let fields = || body.split(|byte| *byte == b'&');
    body.len() <= CHALLENGE_BODY_BYTES_MAX
        && fields().all(|field| field == b"ssl_check=1" || field.starts_with(b"token="))
        && fields().any(|field| field == b"ssl_check=1")
}
