//! Signs and verifies a request with the secrets of its queue. The access key ID and the region
//! can be anything. Pure.

use ankusa_config::Secret;
use ankusa_delivery::sinks::{ALGORITHM, Signed, TIME_FORMAT};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use http::Request;

use super::protocol::PullError;

const CLOCK_TOLERANCE_S: i64 = 300;
const SIGNED_HEADERS_MAX: usize = 32;

pub(super) fn header<'a>(request: &'a Request<Bytes>, name: &str) -> Option<&'a str> {
    request.headers().get(name)?.to_str().ok()
}

/// Returns the index of the secret that has signed the request.
pub(super) fn verify(
    request: &Request<Bytes>,
    secrets: &[Secret],
    now: jiff::Timestamp,
) -> Result<usize, PullError> {
    let fields = header(request, "authorization").and_then(|value| value.strip_prefix(ALGORITHM));
    let field = |name: &str| {
        let found =
            fields.and_then(|all| all.split(',').find_map(|own| own.trim().strip_prefix(name)));
        found.ok_or(PullError::Unsigned)
    };
    let names = field("SignedHeaders=")?.split(';').take(SIGNED_HEADERS_MAX);
    let headers =
        Vec::from_iter(names.map(|name| (name, header(request, name).unwrap_or_default())));
    // The signature must cover the action. Otherwise the signature of a request that changes a lease could be
    // reused to delete the message.
    if !headers.iter().any(|(name, _)| *name == "x-amz-target") {
        return Err(PullError::Unsigned);
    }
    let time = header(request, "x-amz-date").unwrap_or_default();
    // Times in this format can be compared as text.
    let [earliest, latest] = [-CLOCK_TOLERANCE_S, CLOCK_TOLERANCE_S].map(|offset| {
        let limit = jiff::Timestamp::from_second(now.as_second() + offset).unwrap_or(now);
        limit.strftime(TIME_FORMAT).to_string()
    });
    if !(&*earliest..=&*latest).contains(&time) {
        return Err(PullError::Clock);
    }
    let (credential, given) = (field("Credential=")?, field("Signature=")?);
    let (scope_at, _) = credential
        .rmatch_indices('/')
        .nth(3)
        .ok_or(PullError::Unsigned)?;
    let body_sha256 = digest(&SHA256, request.body());
    let signed = Signed {
        method: request.method().as_str(),
        path_and_query: request
            .uri()
            .path_and_query()
            .map_or("/", |path| path.as_str()),
        headers,
        body_sha256: body_sha256.as_ref(),
    };
    let matches = |secret: &Secret| {
        let expected = signed.signature(secret.expose_str(), time, &credential[scope_at + 1..]);
        verify_slices_are_equal(expected.as_bytes(), given.as_bytes()).is_ok()
    };
    secrets.iter().position(matches).ok_or(PullError::Denied)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ankusa_delivery::sinks::AwsSigner;

    use super::*;

    #[test]
    fn a_signature_covers_the_action_the_body_and_the_time() {
        let signer = AwsSigner {
            region: "r",
            service: "sqs",
            access_key_id: "a/b",
            secret: "new",
            session_token: "",
        };
        for (signed_name, action, body, now_s, expected) in [
            ("x-amz-target", "Receive", "{}", 1300, "Ok(1)"),
            ("x-amz-target", "Receive", "{}", 1301, "Err(Clock)"),
            ("x-amz-target", "Receive", "{}", 699, "Err(Clock)"),
            ("x-amz-target", "Delete", "{}", 1000, "Err(Denied)"),
            ("x-amz-target", "Receive", "{ }", 1000, "Err(Denied)"),
            ("other", "Receive", "{}", 1000, "Err(Unsigned)"),
        ] {
            let (hash, headers) = (digest(&SHA256, b"{}"), vec![(signed_name, "Receive")]);
            let signed = Signed {
                method: "POST",
                path_and_query: "/",
                headers,
                body_sha256: hash.as_ref(),
            };
            let mut request = Request::post("/").header(signed_name, action);
            for (name, value) in signer.sign(signed, 1_000_000) {
                request = request.header(name, value);
            }
            let (request, now) = (
                request.body(body.into()).unwrap(),
                jiff::Timestamp::from_second(now_s).unwrap(),
            );
            assert_eq!(
                format!("{:?}", verify(&request, &["old".into(), "new".into()], now)),
                expected
            );
        }
    }
}
