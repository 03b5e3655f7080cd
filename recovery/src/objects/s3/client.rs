//! The S3 client of one backup store: credentials, timeouts, and the thread that runs its I/O.

use std::io;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::{BackoffConfig, ClientOptions, RetryConfig};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use super::error::S3Error;
use crate::internal::S3WriteOptions;

/// The timeout of a request without a large body.
pub(super) const CONTROL_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a request that transfers more than [`CONTROL_BYTES_MAX`].
const DATA_TIMEOUT: Duration = Duration::from_secs(120);
const CONTROL_BYTES_MAX: u64 = 64 << 10;
pub(super) const RETRIES_MAX: usize = 5;
const BACKOFF_MAX: Duration = Duration::from_secs(2);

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

pub(super) struct Client {
    /// Has a short timeout, so that a store that does not answer is detected early.
    pub(super) control: AmazonS3,
    pub(super) data: AmazonS3,
    pub(super) runtime: Handle,
    /// The bucket, for messages.
    pub(super) url: String,
    /// Dropping the sender ends the I/O thread.
    _stop: oneshot::Sender<()>,
}

impl Client {
    pub(super) fn start(settings: &S3Settings<'_>, writes: &S3WriteOptions) -> io::Result<Client> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (stop, stopped) = oneshot::channel();
        let client = Client {
            control: build(settings, writes, CONTROL_TIMEOUT)?,
            data: build(settings, writes, DATA_TIMEOUT)?,
            runtime: runtime.handle().clone(),
            url: match settings.endpoint {
                Some(endpoint) => format!("{}/{}", endpoint.trim_end_matches('/'), settings.bucket),
                None => format!("s3://{}", settings.bucket),
            },
            _stop: stop,
        };
        let thread = std::thread::Builder::new().name("backup-s3".into());
        thread.spawn(move || runtime.block_on(stopped))?;
        Ok(client)
    }

    /// The client whose timeout suits a transfer of this size.
    pub(super) fn for_size(&self, bytes: u64) -> &AmazonS3 {
        if bytes > CONTROL_BYTES_MAX {
            &self.data
        } else {
            &self.control
        }
    }

    /// Blocks until the request completes.
    pub(super) fn run<T>(
        &self,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> io::Result<T> {
        let result = self.runtime.block_on(request);
        result.map_err(|error| S3Error::of(&error).into())
    }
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

fn build(
    settings: &S3Settings<'_>,
    writes: &S3WriteOptions,
    timeout: Duration,
) -> io::Result<AmazonS3> {
    let mut builder = match settings.keys {
        Some((id, secret)) => AmazonS3Builder::new()
            .with_access_key_id(id)
            .with_secret_access_key(secret),
        None => AmazonS3Builder::from_env(),
    };
    // These values are sent in headers, and the library panics if a header value is invalid.
    for key in [AmazonS3ConfigKey::AccessKeyId, AmazonS3ConfigKey::Token] {
        let value = builder.get_config_value(&key).unwrap_or_default();
        if !value.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(S3Error::MalformedKey.into());
        }
    }
    if let Some(endpoint) = settings.endpoint {
        // Unlike `with_endpoint`, this key also overrides AWS_ENDPOINT_URL_S3.
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    let is_http = settings
        .endpoint
        .is_some_and(|url| url.to_ascii_lowercase().starts_with("http:"));
    if settings.endpoint.is_some() && !is_http {
        builder = builder.with_http_connector(super::connector::Connector { timeout });
    }
    let options = ClientOptions::new()
        .with_timeout(timeout)
        .with_allow_http(is_http)
        .with_no_system_certificates(is_http && settings.keys.is_some());
    let retry = RetryConfig {
        backoff: BackoffConfig {
            max_backoff: BACKOFF_MAX,
            ..BackoffConfig::default()
        },
        max_retries: RETRIES_MAX,
        retry_timeout: timeout,
    };
    with_write_options(builder, writes)
        .with_bucket_name(settings.bucket)
        .with_region(settings.region)
        .with_client_options(options)
        .with_retry(retry)
        .with_disable_bulk_delete(true)
        .build()
        .map_err(|error| S3Error::of(&error).into())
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
