//! A TLS connection to one Redis server. Unlike the library's own, it accepts a self-signed
//! certificate that is among the trusted ones.

use std::io;
use std::sync::Arc;

use ankusa_net::client::TlsClient;
use futures_util::future::select_ok;
use redis::aio::MultiplexedConnection;
use redis::io::AsyncDNSResolver;
use redis::{AsyncConnectionConfig, RedisConnectionInfo, RedisResult, TlsCertificates};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::aliases::{Address, Aliases};
use crate::config::sink_types::IoTask;

#[derive(Clone)]
pub(super) struct Connection {
    pub(super) commands: MultiplexedConnection,
    _io: Arc<IoTask>,
}

pub(super) async fn connect(
    (host, port): Address,
    aliases: &Aliases,
    certificates: Option<TlsCertificates>,
    login: &RedisConnectionInfo,
    config: AsyncConnectionConfig,
) -> RedisResult<Connection> {
    let (ca, identity) = certificates.map_or((None, None), |own| (own.root_cert, own.client_tls));
    let identity = identity
        .as_ref()
        .map(|own| (&own.client_cert[..], &own.client_key[..]));
    let client = TlsClient::from_pem(ca.as_deref(), identity).map_err(io::Error::other)?;
    let addresses = Vec::from_iter(aliases.resolve(&host, port).await?);
    if addresses.is_empty() {
        return Err(io::Error::from(io::ErrorKind::AddrNotAvailable).into());
    }
    let (tcp, _) = select_ok(
        addresses
            .into_iter()
            .map(|to| Box::pin(TcpStream::connect(to))),
    )
    .await?;
    tcp.set_nodelay(true)?;
    let name = ServerName::try_from(host).map_err(io::Error::other)?;
    let stream = TlsConnector::from(ankusa_net::internal::client_tls(&client))
        .connect(name, tcp)
        .await?;
    let (commands, io) = MultiplexedConnection::new_with_config(login, stream, config).await?;
    Ok(Connection {
        commands,
        _io: Arc::new(IoTask::spawn(io)),
    })
}
