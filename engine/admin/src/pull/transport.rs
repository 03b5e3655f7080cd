//! The HTTP client with which the pull port calls the pull ports of other nodes. The fleet simulation replaces its
//! sockets with a simulated link. Runs on the thread of the pull port.

use std::error::Error;
use std::time::Duration;

use ankusa_config::sink_types::PullPort;
use ankusa_runtime::http_client;
use bytes::Bytes;
use http::Request;
use serde_json::Value;

use super::PortError;

/// The longest time without a byte from the other node.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The status and the body of a response.
pub(super) type Exchange = Result<(u16, Value), Box<dyn Error + Send + Sync>>;

pub(super) enum Transport {
    Sockets(reqwest::Client),
    Simulated(super::simulated::Link),
}

impl Transport {
    pub(super) fn sockets(settings: &PullPort) -> Result<Transport, PortError> {
        let ca = settings
            .ca
            .as_ref()
            .map(std::fs::read)
            .transpose()
            .map_err(PortError::ReadCa)?;
        // Keep few idle connections, because they count towards the other node's limit on connections.
        let client = http_client::builder(ca.as_deref())?
            .no_proxy()
            .pool_max_idle_per_host(8);
        Ok(Transport::Sockets(
            client.read_timeout(READ_TIMEOUT).build()?,
        ))
    }

    pub(super) async fn post(&self, url: String, request: Request<Bytes>) -> Exchange {
        match self {
            Transport::Sockets(client) => {
                let (head, body) = request.into_parts();
                Ok(http_client::json(client.post(url).headers(head.headers).body(body)).await?)
            }
            Transport::Simulated(link) => link.post(&url, request).await?,
        }
    }
}
