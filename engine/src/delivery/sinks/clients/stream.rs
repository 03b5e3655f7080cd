//! Connections to a database or broker.

use std::io;
use std::sync::Arc;

use ankusa_intake::producer::SendError;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::config::sink_types::excerpt;
use crate::config::sink_types::server::Server;

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Server {
    /// An error of the connection.
    pub(super) fn failed(&self, cause: impl std::fmt::Display) -> SendError {
        SendError::Connect(excerpt(&format!("{}: {cause}", self.address)))
    }

    /// Starts TLS if it is configured.
    pub(super) async fn secure(&self, tcp: TcpStream) -> Result<Box<dyn Stream>, SendError> {
        if !self.uses_tls {
            return Ok(Box::new(tcp));
        }
        match self.handshake(tcp, None).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(self.failed(format!("TLS: {error}"))),
        }
    }

    pub(super) async fn handshake(
        &self,
        tcp: TcpStream,
        alpn: Option<&str>,
    ) -> io::Result<TlsStream<TcpStream>> {
        let mut config = self
            .tls_client()
            .map_err(io::Error::other)?
            .with_checks(self.checks);
        config.alpn_protocols.extend(alpn.map(Vec::from));
        let name = ServerName::try_from(self.host.clone()).map_err(io::Error::other)?;
        TlsConnector::from(Arc::new(config))
            .connect(name, tcp)
            .await
    }
}
