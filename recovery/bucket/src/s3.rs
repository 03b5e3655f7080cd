//! The client of Amazon S3 and of compatible services.

use std::io;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};

use super::client::{Client, options_for};
use super::credentials::renewing;
use super::error::{Cause, Service};
use crate::{S3WriteOptions, Traffic, Variables};

/// The location of a bucket and the credentials for it.
pub struct S3Settings<'a> {
    /// The name of the bucket.
    pub bucket: &'a str,
    /// The key prefix of the store. May be empty.
    pub prefix: &'a str,
    /// The region of the bucket.
    pub region: &'a str,
    /// The URL of the service. `None`: Amazon S3.
    pub endpoint: Option<&'a str>,
    /// The access key id and the secret key. `None`: the standard AWS credential sources.
    pub keys: Option<(&'a str, &'a str)>,
}

/// Whether the requests go to Amazon S3.
fn is_amazon(builder: &AmazonS3Builder) -> bool {
    let keys = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint];
    let endpoint = keys.iter().find_map(|key| builder.get_config_value(key));
    endpoint.is_none_or(|url| {
        let url = url.to_ascii_lowercase();
        let rest = url.split_once("://").map_or(&*url, |(_, rest)| rest);
        let host = rest.split(['/', ':']).next().unwrap_or_default();
        host.ends_with(".amazonaws.com") || host.ends_with(".amazonaws.com.cn")
    })
}

fn with_write_options(mut builder: AmazonS3Builder, writes: &S3WriteOptions) -> AmazonS3Builder {
    // AWS_CHECKSUM_ALGORITHM may have chosen an algorithm already.
    let has_checksum = builder
        .get_config_value(&AmazonS3ConfigKey::Checksum)
        .is_some();
    if !has_checksum && writes.checksum.unwrap_or_else(|| is_amazon(&builder)) {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    match &writes.kms_key_id {
        Some(id) => builder.with_sse_kms_encryption(id),
        None => builder,
    }
}

/// Like `AmazonS3Builder::from_env`, but the caller can replace, add or remove the keys.
fn from_variables(variables: Variables<'_>) -> AmazonS3Builder {
    let keys = [
        "AWS_ACCESS_KEY_ID",
        "AWS_SECRET_ACCESS_KEY",
        "AWS_SESSION_TOKEN",
    ];
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let names = names.filter(|name| name.starts_with("AWS_"));
    let mut builder = AmazonS3Builder::new();
    for name in names.chain(keys.map(String::from)) {
        if let (Ok(key), Some(value)) = (name.to_ascii_lowercase().parse(), variables(&name)) {
            builder = builder.with_config(key, value);
        }
    }
    builder
}

pub(super) fn start(
    settings: &S3Settings<'_>,
    writes: &S3WriteOptions,
    variables: Variables<'_>,
    traffic: Traffic,
) -> io::Result<Client> {
    let mut builder = match settings.keys {
        Some((id, secret)) => AmazonS3Builder::new()
            .with_access_key_id(id)
            .with_secret_access_key(secret),
        None => from_variables(variables),
    };
    // These values are sent in headers, and the library panics if a header value is invalid.
    for key in [AmazonS3ConfigKey::AccessKeyId, AmazonS3ConfigKey::Token] {
        let value = builder.get_config_value(&key).unwrap_or_default();
        if !value.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Service::S3.error(Cause::MalformedKey));
        }
    }
    if let Some(endpoint) = settings.endpoint {
        // Unlike `with_endpoint`, this key also overrides AWS_ENDPOINT_URL_S3.
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    let builder = with_write_options(builder, writes)
        .with_bucket_name(settings.bucket)
        .with_region(settings.region)
        .with_client_options(options_for(settings.endpoint))
        .with_disable_bulk_delete(true);
    let url = match settings.endpoint {
        Some(endpoint) => format!("{}/{}", endpoint.trim_end_matches('/'), settings.bucket),
        None => format!("s3://{}", settings.bucket),
    };
    Client::start(Service::S3, url, traffic, |connector, retry| {
        let builder = builder
            .clone()
            .with_http_connector(connector)
            .with_retry(retry);
        let credentials = renewing(builder.clone().build()?.credentials());
        builder.with_credentials(credentials).build()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_are_on_by_default_only_for_amazon() {
        for (endpoint, checksum, expected) in [
            (None, None, true),
            (None, Some(false), false),
            (Some("https://S3.eu-west-1.amazonaws.com:443/"), None, true),
            (Some("https://s3.amazonaws.com.example.org"), None, false),
            (Some("http://127.0.0.1:9000"), None, false),
            (Some("http://127.0.0.1:9000"), Some(true), true),
        ] {
            let mut builder = AmazonS3Builder::new();
            if let Some(endpoint) = endpoint {
                builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
            }
            let writes = S3WriteOptions {
                checksum,
                kms_key_id: None,
            };
            let found =
                with_write_options(builder, &writes).get_config_value(&AmazonS3ConfigKey::Checksum);
            assert_eq!(found.is_some(), expected, "{endpoint:?} {checksum:?}");
        }
    }
}
