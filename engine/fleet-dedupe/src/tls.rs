//! A TLS connection to one Redis server. Unlike the library's own, it accepts a self-signed
//! certificate that is among the trusted ones.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use ankusa_net::client::TlsClient;
use ankusa_runtime::IoTask;
use futures_util::future::select_ok;
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::cluster_async::Connect;
use redis::io::AsyncDNSResolver;
use redis::{
    AsyncConnectionConfig, Cmd, ConnectionAddr, IntoConnectionInfo, Pipeline, RedisConnectionInfo,
    RedisFuture, RedisResult, TlsCertificates, Value,
};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::aliases::{Address, Aliases};

#[derive(Clone)]
pub(super) struct Connection {
    pub(super) commands: MultiplexedConnection,
    /// The task that drives the connection's I/O. `None` for a cluster member without TLS.
    _io: Option<Arc<IoTask>>,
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
    let stream = TlsConnector::from(client.config())
        .connect(name, tcp)
        .await?;
    let (commands, io) = MultiplexedConnection::new_with_config(login, stream, config).await?;
    Ok(Connection {
        commands,
        _io: Some(Arc::new(IoTask::spawn(io))),
    })
}

/// How to reach the members of a cluster.
#[derive(Clone, Default)]
pub(super) struct Members {
    pub(super) aliases: Aliases,
    pub(super) certificates: Option<TlsCertificates>,
    pub(super) timeout: Duration,
}

thread_local! {
    /// The settings for connections to cluster members. They are thread-local because [`Connect`] has no argument for
    /// them. A Redis thread runs all tasks of its one cluster client.
    pub(super) static MEMBERS: RefCell<Members> = RefCell::default();
}

impl Connect for Connection {
    fn connect_with_config<'a, T>(info: T, config: AsyncConnectionConfig) -> RedisFuture<'a, Self>
    where
        T: IntoConnectionInfo + Send + 'a,
    {
        let Members {
            aliases,
            certificates,
            timeout,
        } = MEMBERS.with_borrow(Members::clone);
        Box::pin(async move {
            let info = info.into_connection_info()?;
            let ConnectionAddr::TcpTls { host, port, .. } = info.addr().clone() else {
                let commands = MultiplexedConnection::connect_with_config(info, config).await?;
                return Ok(Connection {
                    commands,
                    _io: None,
                });
            };
            let connecting = connect(
                (host, port),
                &aliases,
                certificates,
                info.redis_settings(),
                config,
            );
            tokio::time::timeout(timeout, connecting)
                .await
                .map_err(io::Error::from)?
        })
    }
}

impl ConnectionLike for Connection {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        self.commands.req_packed_command(command)
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        self.commands.req_packed_commands(pipeline, offset, count)
    }

    fn get_db(&self) -> i64 {
        self.commands.get_db()
    }
}
