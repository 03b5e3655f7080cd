//! Finds the AWS credentials of a sink. The token cache holds them as three lines: the access key,
//! its secret and the session token.

use std::time::Duration;

use ankusa_config::Secret;
use ankusa_config::sink_auth::AwsConfig;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};

use super::cache::Fetched;
use super::fetch::{TIMEOUT_MS, TokenError};
use super::sigv4::AwsSigner;

/// AWS replaces temporary credentials at least five minutes before they expire.
const RENEW_MS: u64 = 120_000;
/// While their source fails, credentials stay in use for this long, or until they are rejected.
const EXPIRES_MS: u64 = 3_600_000;

pub(super) fn signer<'a>(config: &'a AwsConfig, cached: &'a Secret) -> AwsSigner<'a> {
    let mut lines = cached.expose_str().split('\n');
    let [access_key_id, secret, session_token] = [(); 3].map(|()| lines.next().unwrap_or_default());
    AwsSigner {
        region: &config.region,
        service: &config.service,
        access_key_id,
        secret,
        session_token,
    }
}

pub(super) fn cached(parts: [&str; 3]) -> Result<Fetched, TokenError> {
    if !parts
        .iter()
        .all(|part| part.bytes().all(|b| b.is_ascii_graphic()))
    {
        return Err(TokenError::Invalid);
    }
    Ok(Fetched {
        header: Secret::new(parts.join("\n").into_bytes()),
        renew_after_ms: RENEW_MS,
        expires_after_ms: EXPIRES_MS,
    })
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// The node's own credentials. Blocks.
pub(super) fn of_node(region: &str) -> Result<Fetched, TokenError> {
    let has = |name| variable(name).is_some();
    if !has("AWS_ACCESS_KEY_ID") && !has("AWS_WEB_IDENTITY_TOKEN_FILE") {
        if let Some(found) = from_profile() {
            return found;
        }
        let is_container = has("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
            || has("AWS_CONTAINER_CREDENTIALS_FULL_URI");
        let is_disabled =
            variable("AWS_EC2_METADATA_DISABLED").is_some_and(|v| v.eq_ignore_ascii_case("true"));
        // A missing profile must not fall back to another identity.
        if has("AWS_PROFILE") || (is_disabled && !is_container) {
            return Err(TokenError::NoAwsCredentials);
        }
    }
    check_identity(has)?;
    // The library offers its credential providers only as part of an S3 client.
    let mut builder = AmazonS3Builder::new();
    for name in std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        let key = match name.as_str() {
            "AWS_EC2_METADATA_SERVICE_ENDPOINT" => Some(AmazonS3ConfigKey::MetadataEndpoint),
            name if name.starts_with("AWS_") => name.to_ascii_lowercase().parse().ok(),
            _ => None,
        };
        if let Some((key, value)) = key.zip(variable(&name)) {
            let is_url = key == AmazonS3ConfigKey::MetadataEndpoint;
            builder = builder.with_config(key, value.trim_end_matches(|c| is_url && c == '/'));
        }
    }
    let retry = object_store::RetryConfig {
        max_retries: 1,
        ..Default::default()
    };
    let builder = builder
        .with_bucket_name("unused")
        .with_region(region)
        .with_retry(retry);
    let runtime = ankusa_runtime::tokio_runtime()?;
    let fetch = async { builder.build()?.credentials().get_credential().await };
    let found = runtime
        .block_on(async { tokio::time::timeout(Duration::from_millis(TIMEOUT_MS), fetch).await });
    let found = found.map_err(|_| TokenError::Timeout)?;
    let found =
        found.map_err(|error| TokenError::Unreachable(without_queries(&error.to_string())))?;
    cached([
        &found.key_id,
        &found.secret_key,
        found.token.as_deref().unwrap_or_default(),
    ])
}

/// The library skips an identity that lacks a variable, and would act as the instance's role.
fn check_identity(has: impl Fn(&'static str) -> bool) -> Result<(), TokenError> {
    let in_order = [
        ("AWS_ACCESS_KEY_ID", Some("AWS_SECRET_ACCESS_KEY")),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", Some("AWS_ROLE_ARN")),
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", None),
        (
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            Some("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
        ),
        (
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
            Some("AWS_CONTAINER_CREDENTIALS_FULL_URI"),
        ),
    ];
    match in_order.into_iter().find(|&(name, _)| has(name)) {
        Some((name, Some(needed))) if !has(needed) => {
            Err(TokenError::IncompleteAwsIdentity(name, needed))
        }
        _ => Ok(()),
    }
}

/// The URL of a failed request to STS contains the web identity token.
fn without_queries(error: &str) -> String {
    let words = error
        .trim_start_matches("Generic S3 error: ")
        .split_whitespace();
    Vec::from_iter(words.filter_map(|word| word.split('?').next()).take(80)).join(" ")
}

/// Reads fixed keys from the shared credentials file.
fn from_profile() -> Option<Result<Fetched, TokenError>> {
    let path = variable("AWS_SHARED_CREDENTIALS_FILE")
        .or_else(|| Some(variable("HOME")? + "/.aws/credentials"))?;
    let text = zeroize::Zeroizing::new(std::fs::read_to_string(path).ok()?);
    let title = format!(
        "[{}]",
        variable("AWS_PROFILE").as_deref().unwrap_or("default")
    );
    let get = |name: &str| {
        let section = text
            .lines()
            .map(str::trim)
            .skip_while(|line| *line != title)
            .skip(1);
        let mut pairs = section
            .take_while(|line| !line.starts_with('['))
            .filter_map(|line| line.split_once('='));
        Some(
            pairs
                .find(|(own, _)| own.trim().eq_ignore_ascii_case(name))?
                .1
                .trim(),
        )
    };
    Some(cached([
        get("aws_access_key_id")?,
        get("aws_secret_access_key")?,
        get("aws_session_token").unwrap_or_default(),
    ]))
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_incomplete_identity_does_not_fall_back_to_the_instance() {
        for (set, is_accepted) in [
            ("", true),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", false),
            (
                "AWS_WEB_IDENTITY_TOKEN_FILE AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
                false,
            ),
            (
                "AWS_WEB_IDENTITY_TOKEN_FILE AWS_ROLE_ARN AWS_CONTAINER_CREDENTIALS_FULL_URI",
                true,
            ),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", false),
            (
                "AWS_CONTAINER_CREDENTIALS_FULL_URI AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
                true,
            ),
        ] {
            assert_eq!(
                super::check_identity(|name| set.contains(name)).is_ok(),
                is_accepted,
                "{set}"
            );
        }
    }
}
