//! Accepts connections on a core without a ring, through glommio's reactor.

use std::io;
use std::os::fd::{FromRawFd, IntoRawFd};

use futures_lite::AsyncReadExt;
use socket2::Socket;

use crate::TcpStream;
use crate::stream::glommio_stream;

/// A listening socket of the current core.
pub struct Acceptor(glommio::net::TcpListener);

/// A new connection that can still move to another core.
pub struct Connection(glommio::net::AcceptedTcpStream);

impl Acceptor {
    /// Takes a socket that is listening.
    #[expect(
        unsafe_code,
        reason = "glommio takes a configured listener only as a descriptor"
    )]
    pub fn new(listening: Socket) -> Acceptor {
        // SAFETY: the descriptor was just taken out of a socket, so it is open and has no other owner.
        Acceptor(unsafe { glommio::net::TcpListener::from_raw_fd(listening.into_raw_fd()) })
    }

    /// Waits for one connection. Dropping the future can lose one.
    pub async fn accept(&self) -> io::Result<Connection> {
        Ok(Connection(self.0.shared_accept().await?))
    }
}

impl Connection {
    /// Gives the connection to the current core.
    pub fn bind(self) -> TcpStream {
        self.0.bind_to_executor().into()
    }
}

/// Waits for a connection without accepting it.
///
/// glommio has no call for this, but a new stream waits until its socket is readable before its first
/// read. On a listening socket, that read fails and consumes nothing.
pub async fn until_readable(listening: &Socket) -> io::Result<()> {
    let mut stream = glommio_stream(listening.try_clone()?);
    match stream.read(&mut [0]).await {
        Err(error) if error.kind() != io::ErrorKind::NotConnected => Err(error),
        _ => Ok(()),
    }
}
