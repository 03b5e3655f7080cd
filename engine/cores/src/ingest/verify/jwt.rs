//! Verifies a JSON Web Token in a request header, or as the body.
//!
//! The configuration alone decides which algorithms and keys count; the token's `jku`, `jwk` and `x5u`
//! are ignored. Runs on a shard core.

use ankusa_config::jwt::{JwtConfig, JwtKeys};
use ankusa_routing::yield_if_due;
use ankusa_syntax::jwks::SigningKey;
use ankusa_syntax::{Lookup, decode_base64};
use ankusa_wal::Host;
use aws_lc_rs::digest;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Header, Validation};
use serde_json::Value;

use super::check::credentials;
use super::header::required;
use super::{KeySet, Reason, Verified};
use crate::ingest::Fetch;
use crate::ingest::endpoint::Endpoint;
use crate::ingest::fields::{Fields, replace, scalar};
use crate::ingest::refusals::LOG_INTERVAL;
use crate::ingest::screen::Rejection;

const TOKEN_BYTES_MAX: usize = 16 * 1024;
const BODY_TOKEN_BYTES_MAX: usize = 256 * 1024;
/// The most keys that are tried for one token.
const CANDIDATES_MAX: usize = 8;
/// Bytes hashed between two chances to yield.
const SLICE_BYTES: usize = 64 * 1024;

/// Verifies a request that was received at `now_s`.
pub(super) async fn verify(
    config: &JwtConfig,
    endpoint: &Endpoint,
    fields: &Fields<'_>,
    now_s: u64,
    host: Option<&dyn Host>,
) -> Result<Verified, Rejection> {
    let (token, bytes_max) = match config.is_body {
        true => (fields.body.trim_ascii(), BODY_TOKEN_BYTES_MAX),
        false => {
            let value = required(Lookup::of(&config.header, fields.head.headers()))?;
            (
                credentials(value, config.scheme.as_bytes())?,
                TOKEN_BYTES_MAX,
            )
        }
    };
    let download = (&endpoint.key_set, endpoint.certificates.fetch.get());
    let claims = read_claims(config, (token, bytes_max), download, now_s, host).await?;
    if let Some(name) = &config.body_hash_claim {
        let mut hash = digest::Context::new(&digest::SHA256);
        for slice in fields.body.chunks(SLICE_BYTES) {
            if let Some(host) = host {
                yield_if_due(host).await;
            }
            hash.update(slice);
        }
        let given = claims[name].as_str().unwrap_or_default().as_bytes();
        let base64 = || decode_base64(&replace(&replace(given, b'-', b'+'), b'_', b'/'));
        if hex::decode(given).ok().or_else(base64).as_deref() != Some(hash.finish().as_ref()) {
            return Err(wrong_claim(name).into());
        }
    }
    Ok(Verified {
        signed: true,
        secret_index: 0,
        timestamp_s: claims["iat"].as_u64(),
    })
}

/// The claims of a bearer token that is valid now. `None` if its key cannot be downloaded.
pub async fn bearer_claims(
    config: &JwtConfig,
    token: &[u8],
    key_set: &KeySet,
    fetch: &Fetch,
    host: &dyn Host,
) -> Option<Result<Value, Reason>> {
    let (token, now_s) = ((token, TOKEN_BYTES_MAX), host.wall_ms() / 1000);
    match read_claims(config, token, (key_set, Some(fetch)), now_s, Some(host)).await {
        Ok(claims) => Some(Ok(claims)),
        Err(Rejection::Invalid(reason)) => Some(Err(reason)),
        Err(Rejection::Unavailable) => None,
    }
}

/// Verifies a token and returns its claims. It checks everything except the hash of the body.
async fn read_claims(
    config: &JwtConfig,
    (token, bytes_max): (&[u8], usize),
    (key_set, fetch): (&KeySet, Option<&Fetch>),
    now_s: u64,
    host: Option<&dyn Host>,
) -> Result<Value, Rejection> {
    let header = (token.len() <= bytes_max).then(|| jsonwebtoken::decode_header(token).ok());
    let header = header.flatten().ok_or(Reason::MalformedSignature)?;
    if !config.algorithms.contains(&header.alg) {
        return Err(Reason::BadScheme.into());
    }
    let decode = |keys: &[SigningKey]| decode(config, token, &header, keys);
    let decoded = match &config.keys {
        JwtKeys::Fixed(keys) => decode(keys),
        JwtKeys::Url(url) => {
            // The key cache needs the current time, but `now_s` is in the past for a quarantined hook.
            let clock_s = host.map_or(now_s, |host| host.mono_us() / 1_000_000);
            let fetch = fetch.ok_or(Rejection::Unavailable)?;
            key_set
                .with_keys(clock_s, || fetch(url.expose_str()), decode)
                .await?
        }
    };
    let claims = decoded.ok_or(Reason::NoMatch)??;
    check_claims(config, &claims, now_s)?;
    Ok(claims)
}

/// Checks the signature, issuer and audience, and returns the claims. Returns `None` if no key fits and the token's key
/// may be missing from `keys`, so that the caller can download them again.
fn decode(
    config: &JwtConfig,
    token: &[u8],
    header: &Header,
    keys: &[SigningKey],
) -> Option<Result<Value, Reason>> {
    let mut validation = Validation::new(header.alg);
    // The library would compare `exp` with the current time, but it must be compared with the time of receipt.
    validation.validate_exp = false;
    validation.required_spec_claims.clear();
    validation.validate_aud = !config.audiences.is_empty();
    if !config.issuers.is_empty() {
        validation.set_issuer(&config.issuers);
        validation.required_spec_claims.insert("iss".into());
    }
    if validation.validate_aud {
        validation.set_audience(&config.audiences);
        validation.required_spec_claims.insert("aud".into());
    }
    let may_fit = |key: &&SigningKey| {
        key.supports(header.alg)
            && (header.kid.is_none() || key.id.is_none() || key.id == header.kid)
    };
    for key in keys.iter().filter(may_fit).take(CANDIDATES_MAX) {
        return Some(Err(
            match jsonwebtoken::decode::<Value>(token, &key.key, &validation) {
                Ok(token) => return Some(Ok(token.claims)),
                Err(error) => match error.kind() {
                    ErrorKind::InvalidSignature => continue,
                    ErrorKind::InvalidIssuer => wrong_claim("iss"),
                    ErrorKind::InvalidAudience => wrong_claim("aud"),
                    ErrorKind::MissingRequiredClaim(name) => wrong_claim(name),
                    _ => Reason::MalformedSignature,
                },
            },
        ));
    }
    let is_known = header.kid.is_some() && keys.iter().any(|key| key.id == header.kid);
    is_known.then_some(Err(Reason::NoMatch))
}

fn check_claims(config: &JwtConfig, claims: &Value, now_s: u64) -> Result<(), Reason> {
    let ahead_s = |name: &str| match claims.get(name) {
        Some(time) => Ok(time.as_f64().ok_or(Reason::MalformedSignature)? - now_s as f64),
        None => Ok(0.0),
    };
    let tolerance_s = config.tolerance_s as f64;
    let has = |name| claims.get(name).is_some();
    // A token without `exp` is accepted only if it covers the body. It must then have `iat`, to limit its age. Some
    // senders put no time at all into their tokens, and those also omit the issuer or the audience. So `iat` is not
    // required if the source is configured without one of these two.
    let is_minimal = config.issuers.is_empty() || config.audiences.is_empty();
    if !(has("exp") || config.binds_body() && (has("iat") || is_minimal)) {
        return Err(wrong_claim("exp"));
    }
    if ahead_s(if has("exp") { "exp" } else { "iat" })? < -tolerance_s {
        return Err(Reason::TimestampTooOld);
    }
    if ahead_s("nbf")?.max(ahead_s("iat")?) > tolerance_s {
        return Err(Reason::TimestampInFuture);
    }
    for (name, wanted) in &config.claims {
        if !has_value(&claims[name], wanted.expose()) {
            return Err(wrong_claim(name));
        }
    }
    Ok(())
}

/// Whether a claim is `wanted`, or a list that contains it.
pub fn has_value(claim: &Value, wanted: &[u8]) -> bool {
    let values = claim
        .as_array()
        .map_or(std::slice::from_ref(claim), Vec::as_slice);
    values
        .iter()
        .any(|value| matches!(scalar(Some(value)), Ok(Some(text)) if *text == *wanted))
}

fn wrong_claim(claim: &str) -> Reason {
    ankusa_limits::log_limited!(
        warn,
        LOG_INTERVAL,
        claim,
        "a JWT has a valid signature, but this claim is missing or does not have the required value"
    );
    Reason::NoMatch
}
