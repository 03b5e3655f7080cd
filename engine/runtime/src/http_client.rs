//! The HTTP client of the commands, and of other code that does not run on a core.

use std::error::Error;
use std::time::Duration;

use ankusa_net::client::{PemError, TlsClient};

pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A client that follows no redirects, and trusts `ca` or else the system's certificates. Blocks.
pub fn builder(ca: Option<&[u8]>) -> Result<reqwest::ClientBuilder, PemError> {
    let tls = TlsClient::from_pem(ca, None)?.config();
    Ok(reqwest::Client::builder()
        .tls_backend_preconfigured(rustls::ClientConfig::clone(&tls))
        .redirect(reqwest::redirect::Policy::none())
        // Shorter than the idle timeout of the pull port.
        .pool_idle_timeout(Duration::from_secs(15)))
}

/// Sends one request without a proxy, and returns the status and the body. Blocks.
pub fn exchange(
    request: http::Request<String>,
    timeout: Duration,
    bytes_max: u64,
) -> Result<(u16, Vec<u8>), ExchangeError> {
    let builder = match request.uri().scheme_str() {
        Some("https") => builder(None)?,
        // Reading the system's certificates is slow, and a container may have none.
        _ => reqwest::Client::builder()
            .tls_certs_only([])
            .redirect(reqwest::redirect::Policy::none()),
    };
    let runtime = crate::tokio_runtime()?;
    let result = runtime.block_on(async {
        let client = builder
            .no_proxy()
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(timeout)
            .build()?;
        let mut response = client.execute(request.try_into()?).await?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await? {
            body.extend_from_slice(&chunk);
            if body.len() as u64 > bytes_max {
                return Err(ExchangeError::TooLarge(bytes_max));
            }
        }
        Ok((response.status().as_u16(), body))
    });
    // Dropping the runtime would wait for a name lookup that has timed out.
    runtime.shutdown_background();
    result
}

/// Why [`exchange`] has no response.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    #[error(transparent)]
    Certificates(#[from] PemError),
    #[error(transparent)]
    Runtime(#[from] std::io::Error),
    #[error("{0}")]
    Connect(String),
    /// The server's certificate is not trusted.
    #[error("{0}")]
    Untrusted(String),
    #[error("the response is not HTTP")]
    NotHttp,
    #[error("{0}")]
    Broken(String),
    #[error("the response is larger than {0} bytes")]
    TooLarge(u64),
}

impl From<reqwest::Error> for ExchangeError {
    fn from(error: reqwest::Error) -> ExchangeError {
        let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
        if is_untrusted(&error) {
            ExchangeError::Untrusted(cause(&error))
        } else if error.is_connect() {
            ExchangeError::Connect(cause(&error))
        } else if causes.any(|cause| cause.downcast_ref().is_some_and(hyper::Error::is_parse)) {
            ExchangeError::NotHttp
        } else {
            ExchangeError::Broken(cause(&error))
        }
    }
}

/// The status and the body, which is null if it is not JSON.
pub async fn json(request: reqwest::RequestBuilder) -> reqwest::Result<(u16, serde_json::Value)> {
    let response = request.send().await?;
    let (status, body) = (response.status().as_u16(), response.bytes().await?);
    Ok((status, serde_json::from_slice(&body).unwrap_or_default()))
}

/// The innermost cause. The outer ones only name the URL.
pub fn cause(error: &(dyn Error + 'static)) -> String {
    error
        .source()
        .map_or_else(|| super::tls_errors::explain(error.to_string()), cause)
}

fn is_untrusted(error: &(dyn Error + 'static)) -> bool {
    // The `source` of an I/O error skips the error that it wraps.
    let next = match error.downcast_ref::<std::io::Error>() {
        Some(error) => error.get_ref().map(|inner| inner as &(dyn Error + 'static)),
        None => error.source(),
    };
    matches!(
        error.downcast_ref(),
        Some(rustls::Error::InvalidCertificate(_))
    ) || next.is_some_and(is_untrusted)
}
