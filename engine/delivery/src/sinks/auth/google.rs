//! Obtains a Google token with a service account's key or from the metadata server: an ID token if
//! there is an audience, or else an access token for Pub/Sub.

use std::time::Duration;

use ankusa_config::backfill::private_key;
use ankusa_config::sink_auth::ServiceAccount;
use ankusa_runtime::http_client;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::RSA_PKCS1_SHA256;
use base64::prelude::*;
use serde_json::{Value, json};

use super::super::HttpSink;
use super::cache::Fetched;
use super::fetch::{self, TokenError};

const SCOPE: &str = "https://www.googleapis.com/auth/pubsub";
const GRANT: &str = "urn%3Aietf%3Aparams%3Aoauth%3Agrant-type%3Ajwt-bearer";
const ASSERTION_LIFETIME_S: u64 = 3600;

/// Exchanges a signed assertion for a token (RFC 7523).
pub(super) async fn from_account(
    endpoint: &HttpSink,
    account: &ServiceAccount,
    audience: Option<&str>,
    now_s: u64,
) -> Result<Fetched, TokenError> {
    let (name, value) = audience.map_or(("scope", SCOPE), |audience| ("target_audience", audience));
    let claims = json!({
        "iss": account.email, "aud": account.token_url.origin() + &account.token_url.path_and_query,
        "iat": now_s, "exp": now_s + ASSERTION_LIFETIME_S, name: value,
    });
    let parts = [json!({ "alg": "RS256", "typ": "JWT" }), claims];
    let text = parts
        .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let key = private_key(&account.private_key).ok_or(TokenError::Signing)?;
    let mut signature = vec![0; key.public_modulus_len()];
    key.sign(
        &RSA_PKCS1_SHA256,
        &SystemRandom::new(),
        text.as_bytes(),
        &mut signature,
    )
    .map_err(|_| TokenError::Signing)?;
    let form = format!(
        "grant_type={GRANT}&assertion={text}.{}",
        BASE64_URL_SAFE_NO_PAD.encode(signature)
    );
    let response = fetch::post_form(endpoint, None, form.as_bytes()).await?;
    if audience.is_none() || response.status != 200 {
        return fetch::parse_response(response.status, &response.body);
    }
    let reply: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    id_token(reply["id_token"].as_str().unwrap_or_default(), now_s)
}

/// Blocks. The egress rules and the proxy do not apply.
pub(super) fn from_metadata(audience: Option<&str>, now_s: u64) -> Result<Fetched, TokenError> {
    let host =
        std::env::var("GCE_METADATA_HOST").unwrap_or_else(|_| "metadata.google.internal".into());
    let account = format!("http://{host}/computeMetadata/v1/instance/service-accounts/default");
    let url = match audience {
        Some(audience) => {
            let audience: String = form_urlencoded::byte_serialize(audience.as_bytes()).collect();
            format!("{account}/identity?audience={audience}&format=full")
        }
        None => account + "/token",
    };
    let request = http::Request::get(url)
        .header("metadata-flavor", "Google")
        .body(String::new())
        .map_err(|error| TokenError::Unreachable(error.to_string()))?;
    let timeout = Duration::from_millis(fetch::TIMEOUT_MS);
    let (status, body) = http_client::exchange(request, timeout, fetch::RESPONSE_BYTES_MAX)
        .map_err(|error| TokenError::Unreachable(error.to_string()))?;
    if status != 200 {
        return Err(TokenError::Unreachable(format!("http status: {status}")));
    }
    match audience {
        Some(_) => id_token(String::from_utf8_lossy(&body).trim(), now_s),
        None => fetch::parse_response(status, &body),
    }
}

fn id_token(token: &str, now_s: u64) -> Result<Fetched, TokenError> {
    let claims = token
        .split('.')
        .nth(1)
        .and_then(|part| BASE64_URL_SAFE_NO_PAD.decode(part).ok());
    let claims: Value = serde_json::from_slice(&claims.unwrap_or_default()).unwrap_or_default();
    let end_s = claims["exp"].as_u64().ok_or(TokenError::NoIdToken)?;
    fetch::with_lifetime(
        token.as_bytes(),
        end_s.saturating_sub(now_s).saturating_mul(1000),
    )
}
