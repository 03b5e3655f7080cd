//! Keeps a connection counted against its limit until the server has ended it.
//!
//! A hung server does not notice that a socket was closed. A client that reconnected after every
//! timeout would therefore use up the server's connections.

use std::io;
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use ankusa_brokers::producer::SendError;
use ankusa_config::sink_types::Server;
use ankusa_ring::lock;
use futures_lite::FutureExt;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::sleep;

/// A host that acknowledges no packet for this long is considered dead.
const DEAD_HOST_TIMEOUT: Duration = Duration::from_secs(30);
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(15))
    .with_interval(Duration::from_secs(5))
    .with_retries(3);
const LOOKUP_INTERVAL: Duration = Duration::from_secs(10);

/// One of the connections that a destination may have.
#[derive(Default)]
pub(super) struct Slot {
    /// The configured address, and a second descriptor of the socket.
    socket: Mutex<Option<(String, std::net::TcpStream)>>,
    blocked: Mutex<Option<(String, Instant)>>,
}

impl Slot {
    /// Opens the slot's socket, in place of any earlier one.
    pub(super) async fn connect(&self, server: &Server) -> Result<TcpStream, SendError> {
        self.clear();
        let connect = async {
            let tcp = TcpStream::connect(&server.address).await?;
            tcp.set_nodelay(true)?;
            SockRef::from(&tcp).set_tcp_keepalive(&KEEPALIVE)?;
            let copy = tcp.as_fd().try_clone_to_owned()?;
            *lock(&self.socket) = Some((server.address.clone(), copy.into()));
            io::Result::Ok(tcp)
        };
        connect.await.map_err(|error| server.failed(error))
    }

    pub(super) fn is_connected(&self) -> bool {
        lock(&self.socket).is_some()
    }

    pub(super) fn clear(&self) {
        *lock(&self.socket) = None;
        self.unblock();
    }

    /// Records that the server works, and why it may answer late.
    pub(super) fn block(&self, reason: impl Into<String>) {
        *lock(&self.blocked) = Some((reason.into(), Instant::now()));
    }

    pub(super) fn unblock(&self) {
        *lock(&self.blocked) = None;
    }

    /// The reason, if the slot has been blocked for at least this long.
    pub(super) fn blocked_for(&self, duration: Duration) -> Option<String> {
        let blocked = lock(&self.blocked);
        let (reason, since) = blocked.as_ref()?;
        (since.elapsed() >= duration).then(|| reason.clone())
    }

    /// Ends the connection of a request that has timed out. Returns when the server has closed it
    /// too, its host is dead, or its name leads to another host.
    pub(super) async fn abandon(&self, request: impl Future + Unpin) -> io::Result<()> {
        let Some((address, socket)) = lock(&self.socket).take() else {
            return Ok(());
        };
        let peer = socket.peer_addr()?;
        let moved = async {
            loop {
                sleep(LOOKUP_INTERVAL).await;
                let found = lookup_host(&address).await;
                if found.is_ok_and(|mut all| all.all(|other| other != peer)) {
                    return Ok(());
                }
            }
        };
        let unblocked = async {
            while self.blocked_for(Duration::ZERO).is_some() {
                sleep(Duration::from_secs(1)).await;
            }
        };
        let closed = async {
            // A pooler would confirm a shutdown at once, and leave its connection to the server behind.
            unblocked.or(async { drop(request.await) }).await;
            self.unblock();
            // Keepalive does not apply while data is unacknowledged.
            SockRef::from(&socket).set_tcp_user_timeout(Some(DEAD_HOST_TIMEOUT))?;
            socket.shutdown(Shutdown::Write)?;
            let mut socket = TcpStream::from_std(socket)?;
            tokio::io::copy(&mut socket, &mut tokio::io::sink())
                .await
                .map(drop)
        };
        closed.or(moved).await
    }
}
