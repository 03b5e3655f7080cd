//! The HTTP client for a configured `https` endpoint. Unlike the library's own, it accepts a
//! self-signed certificate that is among the trusted ones.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use ankusa_net::client::TlsClient;
use ankusa_net::internal::client_tls;
use object_store::client::{HttpClient, HttpConnector, ReqwestConnector};
use object_store::{ClientConfigKey, ClientOptions};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Connector {
    pub(super) timeout: Duration,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // Only the clients that fetch credentials from the host allow plain HTTP.
        if options
            .get_config_value(&ClientConfigKey::AllowHttp)
            .as_deref()
            == Some("true")
        {
            return ReqwestConnector::default().connect(options);
        }
        let client = self.client().map(HttpClient::new);
        client.map_err(|source| object_store::Error::Generic {
            store: "S3",
            source,
        })
    }
}

impl Connector {
    fn client(&self) -> Result<reqwest::Client, Box<dyn Error + Send + Sync>> {
        let tls = Arc::unwrap_or_clone(client_tls(&TlsClient::load(None)?));
        Ok(reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .user_agent("ankusa")
            .https_only(true)
            .http1_only()
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(self.timeout)
            .build()?)
    }
}
