//! The HTTP client of code that runs on Tokio: the pull port and `ankusa listen`.

use std::error::Error;
use std::time::Duration;

use ankusa_net::client::{PemError, TlsClient};

/// A client that follows no redirects, and trusts `ca` or else the system's certificates. Blocks.
pub(crate) fn builder(ca: Option<&[u8]>) -> Result<reqwest::ClientBuilder, PemError> {
    let tls = ankusa_net::internal::client_tls(&TlsClient::from_pem(ca, None)?);
    Ok(reqwest::Client::builder()
        .tls_backend_preconfigured(rustls::ClientConfig::clone(&tls))
        .redirect(reqwest::redirect::Policy::none())
        // Shorter than the idle timeout of the pull port.
        .pool_idle_timeout(Duration::from_secs(15)))
}

/// The status and the body, which is null if it is not JSON.
pub(crate) async fn json(
    request: reqwest::RequestBuilder,
) -> reqwest::Result<(u16, serde_json::Value)> {
    let response = request.send().await?;
    let (status, body) = (response.status().as_u16(), response.bytes().await?);
    Ok((status, serde_json::from_slice(&body).unwrap_or_default()))
}

/// The innermost cause. The outer ones only name the URL.
pub(crate) fn cause(error: &(dyn Error + 'static)) -> String {
    error
        .source()
        .map_or_else(|| super::tls_errors::explain(error.to_string()), cause)
}
