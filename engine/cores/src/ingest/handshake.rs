//! Recognizes and answers the requests with which a provider validates an endpoint.
//!
//! Such a request is a *handshake*. The source's configuration gives the conditions that identify it, and the
//! template of its response. A handshake is never stored, so a request whose fields cannot be read counts as a hook.
//!
//! Runs on a shard core, in the request's task.

use ankusa_config::endpoint::{Condition, Handshake};
use ankusa_config::{Secret, VerifyConfig};
use ankusa_net::server::{Body, Response};
use ankusa_syntax::document;
use ankusa_syntax::template::{Field, Part};

use super::answers;
use super::echo::{self, escape};
use super::endpoint::Endpoint;
use super::fields::Fields;
use super::screen::Rejection;
use super::verify::custom::match_token;

/// A request with a larger body is never a handshake.
pub(super) const BODY_BYTES_MAX: usize = 16 * 1024;

/// The first handshake that the request matches.
pub(super) fn find<'a>(handshakes: &'a [Handshake], fields: &Fields<'_>) -> Option<&'a Handshake> {
    handshakes.iter().find(|handshake| {
        fields.body.len() <= BODY_BYTES_MAX
            && handshake.method.as_bytes() == fields.head.method()
            && handshake
                .when
                .iter()
                .all(|condition| evaluate(condition, fields) == Some(true))
    })
}

/// Returns whether the request meets the condition, or `None` if the field cannot be read. The request is then
/// treated as a hook rather than dropped.
fn evaluate(condition: &Condition, fields: &Fields<'_>) -> Option<bool> {
    let matches = match (&condition.field, &condition.value) {
        (Field::Json(path), None) => document::find(fields.json().ok()?, path).is_some(),
        (Field::Json(path), Some(value)) if value == "[]" => {
            let found = document::find(fields.json().ok()?, path);
            found.is_some_and(|found| found == "[]" || found.as_array().is_some_and(Vec::is_empty))
        }
        (field, None) => fields.get(field).ok()?.is_some(),
        (field, Some(value)) => fields.get(field).ok()?.as_deref() == Some(value.as_bytes()),
    };
    Some(matches != condition.negated)
}

/// Checks the handshake's token, confirms the subscription if configured, and builds the response.
/// `secret` is the one that verified the request.
pub(super) async fn respond(
    handshake: &Handshake,
    endpoint: &Endpoint,
    fields: &Fields<'_>,
    secret: Option<&Secret>,
) -> Result<Response, Rejection> {
    if let Some((field, tokens)) = &handshake.token {
        match_token(tokens, field, &fields.require(field)?)?;
    }
    if let (Some(field), VerifyConfig::Custom(verify)) =
        (&handshake.confirm_from, &endpoint.config.verify)
    {
        endpoint
            .certificates
            .confirm(&fields.require(field)?, verify.certificate_urls())
            .await?;
    }
    Ok(match build(handshake, fields, secret) {
        Some(response) if handshake.method == "OPTIONS" => endpoint.with_allow(response),
        Some(response) => response,
        None => answers::invalid_handshake(),
    })
}

/// Builds the response from the handshake's template. Returns `None` if a field is missing, or its value is not
/// allowed in a header.
fn build(handshake: &Handshake, fields: &Fields<'_>, secret: Option<&Secret>) -> Option<Response> {
    let render = |parts: &[Part], content_type: &str| -> Option<String> {
        let values = parts.iter().map(|part| match part {
            Part::Literal(text) => Some(text.clone()),
            Part::Field(field) => {
                let value = fields.require(field).ok()?;
                Some(escape(std::str::from_utf8(&value).ok()?, content_type))
            }
            Part::Hmac(field) => Some(echo::sign(secret?, &fields.require(field).ok()?)),
            _ => None,
        });
        values.collect()
    };
    let body = render(
        &handshake.body,
        &handshake.content_type.to_ascii_lowercase(),
    )?;
    let mut response =
        echo::without_sniffing(Response::new(handshake.status, Body::Bytes(body.into())))
            .owned_header(
                http::header::CONTENT_TYPE,
                handshake.content_type.parse().ok()?,
            );
    for (name, value) in &handshake.headers {
        response = response.owned_header(name.parse().ok()?, render(value, "")?.parse().ok()?);
    }
    Some(response)
}
