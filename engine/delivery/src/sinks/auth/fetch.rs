//! Obtains a token from an OAuth2 server (RFC 6749, section 4.4) or from a file.

use std::io::{self, Read};
use std::path::Path;

use ankusa_config::Secret;
use ankusa_config::delivery::{ExchangeRules, ProxyConfig};
use ankusa_config::sink_auth::OAuth2Config;
use ankusa_net::client::{Headers, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

use super::super::request::AGENT;
use super::super::{HttpSink, SinkContext, SinkError};
use super::cache::Fetched;

pub(super) const TIMEOUT_MS: u64 = 10_000;
pub(super) const RESPONSE_BYTES_MAX: u64 = super::super::http::API_RESPONSE_BYTES_MAX;
const TOKEN_BYTES_MAX: usize = 16 * 1024;
/// The lifetime of a token whose response states none. A 401 ends it sooner.
const DEFAULT_LIFETIME_S: f64 = 3600.0;
/// A token is not used in the last tenth of its lifetime, up to this time.
const MARGIN_MS_MAX: u64 = 10_000;
const FILE_RENEW_MS: u64 = 2_000;
const FILE_EXPIRES_MS: u64 = 10_000;

/// Why there is no token. The text contains no secret.
#[derive(Debug, thiserror::Error)]
pub(super) enum TokenError {
    #[error("{0}")]
    Unreachable(String),
    #[error("no result within {TIMEOUT_MS} ms")]
    Timeout,
    #[error("the response has status {0}{1}")]
    Status(u16, String),
    #[error("the response is not a JSON object of at most 64 KiB with an access_token")]
    Malformed,
    #[error("the token_type is not Bearer")]
    NotBearer,
    #[error("the token is empty, longer than 16 KiB, or not printable ASCII without spaces")]
    Invalid,
    #[error("the response has no ID token with an expiry time")]
    NoIdToken,
    #[error("the private key cannot sign")]
    Signing,
    #[error("neither the environment nor the profile in the credentials file has an access key")]
    NoAwsCredentials,
    #[error("{0} is set, but {1} is not")]
    IncompleteAwsIdentity(&'static str, &'static str),
    #[error(transparent)]
    File(#[from] io::Error),
}

/// A token endpoint and the request to it.
pub(super) struct TokenEndpoint {
    http: HttpSink,
    authorization: Option<Secret>,
    form: Secret,
}

impl TokenEndpoint {
    pub(super) fn new(
        config: &OAuth2Config,
        sink: &ExchangeRules,
        proxy: Option<ProxyConfig>,
        context: &SinkContext,
    ) -> Result<TokenEndpoint, SinkError> {
        let mut http = HttpSink::for_api(&config.token_url, TIMEOUT_MS, context)?;
        let tls = sink.tls.clone().filter(|_| config.uses_sink_tls);
        http.configure(
            ExchangeRules {
                tls,
                ..ExchangeRules::default()
            },
            proxy,
        );
        let (id, secret) = (config.client_id.as_str(), config.client_secret.expose_str());
        let mut form = form_urlencoded::Serializer::new(String::new());
        form.append_pair("grant_type", "client_credentials");
        form.extend_pairs(&config.fields);
        if config.sends_secret_in_body {
            form.extend_pairs([("client_id", id), ("client_secret", secret)]);
        }
        let authorization = (!config.sends_secret_in_body).then(|| {
            let encode =
                |text: &str| String::from_iter(form_urlencoded::byte_serialize(text.as_bytes()));
            let pair = STANDARD.encode(format!("{}:{}", encode(id), encode(secret)));
            Secret::new(format!("Basic {pair}").into_bytes())
        });
        Ok(TokenEndpoint {
            http,
            authorization,
            form: Secret::new(form.finish().into_bytes()),
        })
    }

    pub(super) async fn fetch(&self) -> Result<Fetched, TokenError> {
        let response =
            post_form(&self.http, self.authorization.as_ref(), self.form.expose()).await?;
        parse_response(response.status, &response.body)
    }
}

pub(super) async fn post_form(
    http: &HttpSink,
    authorization: Option<&Secret>,
    form: &[u8],
) -> Result<Response, TokenError> {
    let headers = |out: &mut Headers<'_>| {
        out.add("content-type", b"application/x-www-form-urlencoded");
        out.add("accept", b"application/json");
        out.add("user-agent", AGENT.as_bytes());
        if let Some(authorization) = authorization {
            out.add("authorization", authorization.expose());
        }
    };
    let mut response = Response::default();
    let sent = http.exchange(None, &headers, form, &mut response).await;
    sent.map_err(|error| TokenError::Unreachable(error.to_string()))?;
    Ok(response)
}

#[derive(Default, Deserialize)]
struct TokenResponse {
    access_token: Option<String>,
    token_type: Option<String>,
    /// Some servers send a string.
    expires_in: Option<serde_json::Value>,
    error: Option<String>,
}

pub(super) fn parse_response(status: u16, body: &[u8]) -> Result<Fetched, TokenError> {
    let response: TokenResponse = serde_json::from_slice(body).unwrap_or_default();
    if !(200..300).contains(&status) {
        // Only the error code is shown. The rest of the body could quote the secret.
        let is_code = |code: &String| {
            code.len() <= 40 && code.bytes().all(|b| b == b'_' || b.is_ascii_lowercase())
        };
        let code = response
            .error
            .filter(is_code)
            .map(|code| format!(" ({code})"));
        return Err(TokenError::Status(status, code.unwrap_or_default()));
    }
    let token = response.access_token.ok_or(TokenError::Malformed)?;
    // Apigee sends the second.
    let is_bearer = |kind: &str| {
        ["bearer", "bearertoken"]
            .iter()
            .any(|own| own.eq_ignore_ascii_case(kind))
    };
    if (response.token_type).is_some_and(|kind| !is_bearer(&kind)) {
        return Err(TokenError::NotBearer);
    }
    let seconds =
        (response.expires_in).and_then(|s| s.as_f64().or_else(|| s.as_str()?.parse().ok()));
    let lifetime_ms = (seconds.unwrap_or(DEFAULT_LIFETIME_S) * 1000.0) as u64;
    with_lifetime(token.as_bytes(), lifetime_ms)
}

pub(super) fn with_lifetime(token: &[u8], lifetime_ms: u64) -> Result<Fetched, TokenError> {
    Ok(Fetched {
        header: bearer(token)?,
        renew_after_ms: lifetime_ms / 4 * 3,
        expires_after_ms: lifetime_ms - MARGIN_MS_MAX.min(lifetime_ms / 10),
    })
}

/// Blocks.
pub(super) fn read_file(path: &Path) -> Result<Fetched, TokenError> {
    // Opening a FIFO would block indefinitely.
    if !std::fs::metadata(path)?.is_file() {
        return Err(io::Error::other("not a regular file").into());
    }
    let mut bytes = zeroize::Zeroizing::new(Vec::new());
    (std::fs::File::open(path)?.take(RESPONSE_BYTES_MAX)).read_to_end(&mut bytes)?;
    let text = bytes
        .strip_prefix("\u{feff}".as_bytes())
        .unwrap_or(&bytes)
        .trim_ascii();
    Ok(Fetched {
        header: bearer(text.strip_prefix(b"Bearer ").unwrap_or(text))?,
        renew_after_ms: FILE_RENEW_MS,
        expires_after_ms: FILE_EXPIRES_MS,
    })
}

fn bearer(token: &[u8]) -> Result<Secret, TokenError> {
    match (1..=TOKEN_BYTES_MAX).contains(&token.len()) && token.iter().all(u8::is_ascii_graphic) {
        true => Ok(Secret::new([b"Bearer ", token].concat())),
        false => Err(TokenError::Invalid),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_gives_a_token_with_its_times_or_an_error_without_secrets() {
        for (status, body, expected) in [
            (
                200,
                r#"{"access_token":"t","token_type":"bearer","expires_in":600}"#,
                "450000 590000",
            ),
            (200, r#"{"access_token":"t","expires_in":"4"}"#, "3000 3600"),
            (200, r#"{"access_token":"t"}"#, "2700000 3590000"),
            (
                200,
                r#"{"access_token":"t","token_type":"BearerToken"}"#,
                "2700000",
            ),
            (200, r#"{"access_token":"t","expires_in":-1}"#, "0 0"),
            (200, r#"{"access_token":"t\r\nx: y"}"#, "the token is empty"),
            (
                200,
                r#"{"access_token":"t","token_type":"DPoP"}"#,
                "the token_type",
            ),
            (200, "<html>", "the response is not a JSON object"),
            (
                401,
                r#"{"error":"invalid_client"}"#,
                "the response has status 401 (invalid_client).",
            ),
            (
                400,
                r#"{"error":"bad secret S3"}"#,
                "the response has status 400.",
            ),
        ] {
            let found = match parse_response(status, body.as_bytes()) {
                Ok(token) => format!("{} {}", token.renew_after_ms, token.expires_after_ms),
                Err(error) => format!("{error}."),
            };
            assert!(found.starts_with(expected), "{body}: {found}");
        }
    }
}
