//! Connections to a database or broker.

use std::io;
use std::sync::Arc;

use ankusa_brokers::producer::SendError;
use ankusa_config::sink_types::Server;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Starts TLS if it is configured.
pub(super) async fn secure(server: &Server, tcp: TcpStream) -> Result<Box<dyn Stream>, SendError> {
    if !server.uses_tls {
        return Ok(Box::new(tcp));
    }
    match handshake(server, tcp, None).await {
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) => Err(server.failed(format!("TLS: {error}"))),
    }
}

pub(super) async fn handshake(
    server: &Server,
    tcp: TcpStream,
    alpn: Option<&str>,
) -> io::Result<TlsStream<TcpStream>> {
    let mut config = server
        .tls_client()
        .map_err(io::Error::other)?
        .with_checks(server.checks);
    config.alpn_protocols.extend(alpn.map(Vec::from));
    let name = ServerName::try_from(server.host.clone()).map_err(io::Error::other)?;
    TlsConnector::from(Arc::new(config))
        .connect(name, tcp)
        .await
}
