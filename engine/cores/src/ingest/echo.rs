//! Escapes or signs a value of a request that the response repeats, such as the challenge of a provider's handshake.
//!
//! The sender chooses the value, so it must not be able to change the structure of the response. Pure.

use ankusa_config::Secret;
use ankusa_net::server::{HeaderValue, Response};
use aws_lc_rs::hmac;

/// Escapes a value for use inside a JSON string, in XML or HTML, or in a form. `content_type` is in lower case.
pub(super) fn escape(value: &str, content_type: &str) -> String {
    if content_type.contains("json") {
        let quoted = serde_json::Value::from(value).to_string();
        quoted[1..quoted.len() - 1].to_owned()
    } else if content_type.contains("xml") || content_type.contains("html") {
        let replace = |text: String, c: char| text.replace(c, &format!("&#{};", c as u8));
        "&<>\"'".chars().fold(value.to_owned(), replace)
    } else if content_type.contains("x-www-form-urlencoded") {
        let encode = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._".contains(&byte) {
            true => char::from(byte).to_string(),
            false => format!("%{byte:02X}"),
        };
        value.bytes().map(encode).collect()
    } else {
        value.to_owned()
    }
}

/// Returns the HMAC-SHA256 of `value` in hex, for the placeholder `{hmac:FIELD}`.
pub(super) fn sign(secret: &Secret, value: &[u8]) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.expose());
    hex::encode(hmac::sign(&key, value))
}

/// Keeps a browser from interpreting the sender's text as HTML.
pub(super) fn without_sniffing(response: Response) -> Response {
    response.header("X-Content-Type-Options", HeaderValue::Static("nosniff"))
}
