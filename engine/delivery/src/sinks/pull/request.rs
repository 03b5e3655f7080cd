//! Builds a signed request to a pull port, for another node or for `ankusa listen`. Pure.

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use http::Request;

use crate::sinks::auth::sigv4::{AwsSigner, Signed};

pub const CONTENT_TYPE: &str = "application/x-amz-json-1.0";

/// A request to a pull port.
pub fn signed(action: &str, body: &serde_json::Value, secret: &str, now_ms: u64) -> Request<Bytes> {
    let (target, body) = (format!("AmazonSQS.{action}"), body.to_string());
    let hash = digest(&SHA256, body.as_bytes());
    let signer = AwsSigner {
        region: "ankusa",
        service: "sqs",
        access_key_id: "ankusa",
        secret,
        session_token: "",
    };
    let covered = Signed {
        method: "POST",
        path_and_query: "/",
        headers: vec![("x-amz-target", &target)],
        body_sha256: hash.as_ref(),
    };
    let mut request = Request::post("/")
        .header("content-type", CONTENT_TYPE)
        .header("x-amz-target", &target);
    for (name, value) in signer.sign(covered, now_ms) {
        request = request.header(name, value);
    }
    request.body(body.into()).expect("the headers are ASCII")
}
