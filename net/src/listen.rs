//! Listening sockets: one per core on the same address, or one [`ReservedPort`] that the cores share.
//!
//! Sockets use `SO_REUSEPORT`, a large backlog and `TCP_NODELAY`, which accepted sockets inherit. A listener
//! is created on the reactor core that accepts from it, and does not block. [`ensure_unclaimed`] runs on the
//! main thread before the cores start.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::net::{Shutdown, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use ankusa_ring::accept::{Acceptor, Connection, until_readable};
use ankusa_ring::{Ring, TcpStream};
use atomic_waker::AtomicWaker;
use futures_lite::FutureExt;
use socket2::{Domain, Protocol, Socket, Type};

/// Limit on established connections that wait to be accepted.
const BACKLOG: i32 = 4096;

/// The send buffer of a connection to a [`ReservedPort`]. The kernel would otherwise keep megabytes of responses
/// for a client that reads none.
const SEND_BUFFER_BYTES: usize = 32 << 10;

/// Pause between attempts to bind an address that is in use.
const CLAIM_LOOK: Duration = Duration::from_millis(20);

/// How often the borrower of a [`ReservedPort`] checks for a new connection.
const BORROWED_POLL: Duration = Duration::from_millis(5);

/// A listening socket could not be created.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {step}: {source}")]
pub struct ListenError {
    /// The requested address.
    pub address: SocketAddr,
    /// The call that failed.
    pub step: &'static str,
    /// The cause.
    pub source: io::Error,
}

/// A port that listens before its server exists. Clones refer to the same socket.
///
/// A temporary server borrows the socket until the first real server takes it. The socket is never
/// closed in between, so no queued connection is reset.
#[derive(Clone)]
pub struct ReservedPort {
    socket: Arc<Socket>,
    is_taken: Arc<AtomicBool>,
    address: SocketAddr,
}

impl ReservedPort {
    /// Returns a listener that accepts until [`ReservedPort::take`] is first called.
    pub fn lend(&self) -> Listener {
        Listener {
            source: Source::Borrowed(self.clone()),
            address: self.address,
        }
    }

    /// Returns a listener for the current core. The cores of a node share the socket, so that its queue can pass to a
    /// process with any number of cores. It is never shut down, because that process may hold it.
    pub fn take(&self) -> Result<Listener, ListenError> {
        self.is_taken.store(true, Ordering::SeqCst);
        let address = self.address;
        let socket = self.socket.try_clone().map_err(failed(address, "dup"))?;
        let source = Source::Shared(Box::new(SharedSocket {
            ring: Ring::current(),
            socket: RefCell::new(Some(Rc::new(socket))),
            on_close: AtomicWaker::new(),
        }));
        Ok(Listener { source, address })
    }

    /// Whether [`ReservedPort::take`] has been called.
    pub fn is_taken(&self) -> bool {
        self.is_taken.load(Ordering::SeqCst)
    }

    /// NOTE: polls, because cancelling an io_uring accept at the hand-over could lose a connection.
    async fn accept(&self) -> io::Result<TcpStream> {
        loop {
            let accepted = (!self.is_taken()).then(|| self.socket.accept());
            match accepted.ok_or(io::ErrorKind::NotConnected)? {
                Ok((socket, _)) => return Ok(socket.into()),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Err(_) => ankusa_ring::sleep(BORROWED_POLL).await,
            }
        }
    }
}

/// Makes a port from a socket that listens on `address`, and that the next process may inherit.
pub fn reserve(socket: Socket, address: SocketAddr) -> Result<ReservedPort, ListenError> {
    (socket.set_nonblocking(true)).map_err(failed(address, "O_NONBLOCK"))?;
    (socket.set_send_buffer_size(SEND_BUFFER_BYTES)).map_err(failed(address, "SO_SNDBUF"))?;
    Ok(ReservedPort {
        socket: Arc::new(socket),
        is_taken: Arc::default(),
        address,
    })
}

/// One core's descriptor of a socket that listens until its last descriptor is closed.
struct SharedSocket {
    ring: Option<&'static Ring>,
    socket: RefCell<Option<Rc<Socket>>>,
    on_close: AtomicWaker,
}

impl SharedSocket {
    async fn accept(&self) -> io::Result<Accepted> {
        let socket = self
            .socket
            .borrow()
            .clone()
            .ok_or(io::ErrorKind::NotConnected)?;
        let closed = poll_fn(|cx| {
            self.on_close.register(cx.waker());
            match *self.socket.borrow() {
                Some(_) => Poll::Pending,
                None => Poll::Ready(Err(io::Error::from(io::ErrorKind::NotConnected))),
            }
        });
        closed.or(accept_when_ready(self.ring, &socket)).await
    }

    fn close(&self) {
        self.socket.take();
        self.on_close.wake();
    }
}

/// Dropping the future loses no connection.
async fn accept_when_ready(
    ring: Option<&'static Ring>,
    listening: &Rc<Socket>,
) -> io::Result<Accepted> {
    loop {
        match listening.accept() {
            Ok((socket, _)) => return Ok(Accepted::Socket(socket)),
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
            Err(_) => match ring {
                Some(ring) => ring.readable(Rc::clone(listening)).await?,
                None => until_readable(listening).await?,
            },
        }
    }
}

/// A bound, listening socket of this core.
pub struct Listener {
    source: Source,
    address: SocketAddr,
}

enum Source {
    Owned {
        accepting: Acceptor,
        /// A second descriptor of the same socket. Shutting it down ends a pending accept without cancelling
        /// it, so no accepted descriptor is leaked.
        socket: Socket,
    },
    /// A non-blocking socket, for which the core's ring reports new connections.
    OnRing(&'static Ring, Rc<Socket>),
    Shared(Box<SharedSocket>),
    Borrowed(ReservedPort),
}

/// A new connection that can still move to another core.
pub(crate) enum Accepted {
    Glommio(Connection),
    Socket(Socket),
}

impl Accepted {
    /// Gives the connection to the current core.
    pub(crate) fn bind(self) -> TcpStream {
        match self {
            Accepted::Glommio(stream) => stream.bind(),
            Accepted::Socket(socket) => socket.into(),
        }
    }
}

impl Listener {
    /// Binds `address` and listens. Other sockets of the same user may share it (one per core).
    ///
    /// Must be called on the glommio core that will accept.
    pub fn bind(address: SocketAddr) -> Result<Listener, ListenError> {
        let (socket, address) = listen(address)?;
        Listener::owning(socket, address)
    }

    fn owning(socket: Socket, address: SocketAddr) -> Result<Listener, ListenError> {
        if let Some(ring) = Ring::current() {
            (socket.set_nonblocking(true)).map_err(failed(address, "O_NONBLOCK"))?;
            let source = Source::OnRing(ring, Rc::new(socket));
            return Ok(Listener { source, address });
        }
        let accepting = Acceptor::new(socket.try_clone().map_err(failed(address, "dup"))?);
        Ok(Listener {
            source: Source::Owned { accepting, socket },
            address,
        })
    }

    /// The address that was bound, with the port the kernel chose if it was 0.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Waits for one connection.
    ///
    /// # Cancel safety
    /// Not safe to drop while pending: a connection accepted meanwhile would be lost. End it with
    /// [`Listener::shut`] instead.
    pub(crate) async fn accept(&self) -> io::Result<TcpStream> {
        self.accept_with(Some).await
    }

    /// Like [`Listener::accept`], but `assign` may take connections for another core. It is not
    /// called for a borrowed socket.
    pub(crate) async fn accept_with(
        &self,
        assign: impl Fn(Accepted) -> Option<Accepted>,
    ) -> io::Result<TcpStream> {
        loop {
            let accepted = match &self.source {
                Source::Owned { accepting, .. } => Accepted::Glommio(accepting.accept().await?),
                Source::OnRing(ring, listening) => accept_when_ready(Some(ring), listening).await?,
                Source::Shared(shared) => shared.accept().await?,
                Source::Borrowed(port) => return port.accept().await,
            };
            if let Some(kept) = assign(accepted) {
                return Ok(kept.bind());
            }
            ankusa_ring::yield_if_needed().await;
        }
    }

    pub(crate) fn is_borrowed(&self) -> bool {
        matches!(self.source, Source::Borrowed(_))
    }

    /// Whether the socket is now left to other servers.
    pub(crate) fn is_handed_over(&self) -> bool {
        match &self.source {
            Source::Borrowed(port) => port.is_taken(),
            Source::Shared(shared) => shared.socket.borrow().is_none(),
            Source::Owned { .. } | Source::OnRing(..) => false,
        }
    }

    /// Stops listening, so that a pending and every later `accept` fails. A borrowed or shared socket
    /// stays open for its other holders.
    pub(crate) fn shut(&self) {
        let socket = match &self.source {
            Source::Owned { socket, .. } => socket,
            Source::OnRing(_, socket) => socket,
            Source::Shared(shared) => return shared.close(),
            Source::Borrowed(_) => return,
        };
        if let Err(error) = socket.shutdown(Shutdown::Both) {
            tracing::debug!(%error, address = %self.address, "cannot shut down the listener");
        }
    }
}

/// Returns a listening socket and the address it is bound to.
pub fn listen(address: SocketAddr) -> Result<(Socket, SocketAddr), ListenError> {
    let fail = |step| failed(address, step);
    let domain = Domain::for_address(address);
    let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP)).map_err(fail("socket"))?;
    socket.set_reuse_port(true).map_err(fail("SO_REUSEPORT"))?;
    // Connections in TIME_WAIT inherit this, so they do not block the bind in `ensure_unclaimed`.
    socket
        .set_reuse_address(true)
        .map_err(fail("SO_REUSEADDR"))?;
    socket.set_tcp_nodelay(true).map_err(fail("TCP_NODELAY"))?;
    socket.bind(&address.into()).map_err(fail("bind"))?;
    socket.listen(BACKLOG).map_err(fail("listen"))?;
    let bound = socket.local_addr().map_err(fail("getsockname"))?;
    Ok((socket, bound.as_socket().unwrap_or(address)))
}

fn failed(address: SocketAddr, step: &'static str) -> impl FnOnce(io::Error) -> ListenError {
    move |source| ListenError {
        address,
        step,
        source,
    }
}

/// Checks that no other socket listens on `address`. The listeners use `SO_REUSEPORT`, so a second process
/// would otherwise bind silently and receive half of the connections.
///
/// Retries for up to `patience`, because a short conflict is not a second process. The kernel can keep the
/// listener of a killed process briefly (pending accepts), and an outgoing connection can occupy a port in
/// the ephemeral range. The check is best effort: it does not keep the address reserved. Blocks, so do not
/// call it on a core.
pub fn ensure_unclaimed(address: SocketAddr, patience: Duration) -> Result<(), ListenError> {
    let end = Instant::now() + patience;
    loop {
        match std::net::TcpListener::bind(address) {
            Ok(_) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < end => {
                std::thread::sleep(CLAIM_LOOK);
            }
            Err(source) => {
                return Err(ListenError {
                    address,
                    step: "bind",
                    source,
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::poll_once;

    use super::*;

    #[test]
    fn a_cancelled_accept_leaves_the_queue_to_the_next_process() {
        let (socket, address) = listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let stored = socket.try_clone().unwrap();
        ankusa_ring::testing::on_core(async move {
            let listener = reserve(socket, address).unwrap().take().unwrap();
            let mut accept = Box::pin(listener.accept());
            assert!(poll_once(&mut accept).await.is_none());
            let _first = std::net::TcpStream::connect(address).unwrap();
            assert!(accept.await.is_ok());

            let mut accept = Box::pin(listener.accept());
            assert!(poll_once(&mut accept).await.is_none());
            listener.shut();
            assert!(accept.await.is_err());
        });
        let second = std::net::TcpStream::connect(address).unwrap();
        stored.set_nonblocking(false).unwrap();
        let (_, peer) = stored.accept().unwrap();
        assert_eq!(peer.as_socket(), second.local_addr().ok());
    }
}
