//! Connects and logs in. As with libpq, TLS is tried even if no setting requires it.

use std::io;
use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use ankusa_brokers::producer::SendError;
use ankusa_config::sink_types::{Postgres, Server};
use aws_lc_rs::digest::{SHA256, SHA384, SHA512, digest};
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};
use tokio_postgres::{Client, Connection};
use x509_parser::oid_registry as oid;

use super::describe;
use crate::sinks::clients::slot::Slot;
use crate::sinks::clients::stream::handshake;

pub(super) async fn log_in(
    sink: &Postgres,
    server: &Server,
    slot: &Slot,
) -> Result<(Client, Connection<TcpStream, Encrypted>), SendError> {
    let mut config = sink.parameters.config.clone();
    config
        .user(&server.user)
        .ssl_mode(match (server.uses_tls, sink.parameters.is_plain) {
            (true, _) => SslMode::Require,
            (false, true) => SslMode::Disable,
            (false, false) => SslMode::Prefer,
        });
    if config.get_application_name().is_none() {
        config.application_name("ankusa");
    }
    if let Some(password) = &server.password {
        config.password(password.expose());
    }
    if !server.path.is_empty() {
        config.dbname(&server.path);
    }
    let tls = Tls {
        sink,
        server,
        is_offered: &AtomicBool::new(false),
    };
    let error = match config
        .connect_raw(open(sink, server, slot).await?, tls)
        .await
    {
        Ok(connected) => return Ok(connected),
        Err(error) => error,
    };
    let cause = describe(&error);
    if server.uses_tls
        || !tls.is_offered.load(Relaxed)
        || error.code() == Some(&SqlState::INVALID_PASSWORD)
    {
        return Err(server.failed(cause));
    }
    // The server's TLS may be unusable, or `pg_hba.conf` may allow only plain connections.
    config.ssl_mode(SslMode::Disable);
    let plain = config
        .connect_raw(open(sink, server, slot).await?, tls)
        .await;
    plain.map_err(|error| server.failed(format!("{cause}; without TLS: {}", describe(&error))))
}

async fn open(sink: &Postgres, server: &Server, slot: &Slot) -> Result<TcpStream, SendError> {
    let connect = slot.connect(server);
    match sink.parameters.config.get_connect_timeout() {
        Some(&limit) => tokio::time::timeout(limit, connect)
            .await
            .map_err(|_| server.failed("connect_timeout is exceeded"))?,
        None => connect.await,
    }
}

#[derive(Clone, Copy)]
struct Tls<'a> {
    sink: &'a Postgres,
    server: &'a Server,
    is_offered: &'a AtomicBool,
}

impl TlsConnect<TcpStream> for Tls<'_> {
    type Stream = Encrypted;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Encrypted>>;

    fn connect(self, tcp: TcpStream) -> Self::Future {
        self.is_offered.store(true, Relaxed);
        let server = self.server.clone();
        let alpn = self.sink.parameters.is_direct.then_some("postgresql");
        Box::pin(async move { handshake(&server, tcp, alpn).await.map(Encrypted) })
    }
}

pub(super) struct Encrypted(tokio_rustls::client::TlsStream<TcpStream>);

impl TlsStream for Encrypted {
    fn channel_binding(&self) -> ChannelBinding {
        let chain = self.0.get_ref().1.peer_certificates();
        let hash = chain.and_then(|chain| certificate_hash(chain.first()?));
        hash.map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

/// Uses the hash function of the certificate's signature, but at least SHA-256 (RFC 5929).
fn certificate_hash(der: &[u8]) -> Option<Vec<u8>> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let algorithm = match &certificate.signature_algorithm.algorithm {
        id if [oid::OID_PKCS1_SHA384WITHRSA, oid::OID_SIG_ECDSA_WITH_SHA384].contains(id) => {
            &SHA384
        }
        id if [oid::OID_PKCS1_SHA512WITHRSA, oid::OID_SIG_ECDSA_WITH_SHA512].contains(id) => {
            &SHA512
        }
        _ => &SHA256,
    };
    Some(digest(algorithm, der).as_ref().into())
}

impl AsyncRead for Encrypted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Encrypted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
