//! A TCP stream on the core's ring, or on glommio's reactor.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::{FromRawFd, IntoRawFd};
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_lite::io::{AsyncRead, AsyncWrite};
use socket2::Socket;

use crate::Ring;

/// A TCP stream. It uses the ring if one of the ring's tasks has created it.
///
/// On the ring, a small write and its flush succeed before the bytes are sent. A failure then ends the
/// stream, and the next write or flush reports it.
pub struct TcpStream(Inner);

enum Inner {
    Ring(&'static Ring, u32),
    /// Boxed, so that it does not enlarge every connection.
    Glommio(Box<glommio::net::TcpStream>),
}

impl TcpStream {
    /// Opens a connection, with `TCP_NODELAY`.
    pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
        if let Some(ring) = Ring::current() {
            return Ok(ring.connect(address).await?.into());
        }
        let stream = glommio::net::TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(stream.into())
    }

    /// The address of the peer.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Inner::Ring(ring, index) => ring
                .with_io(|io| io.sockets.socket(*index).peer_addr())?
                .as_socket()
                .ok_or(io::ErrorKind::AddrNotAvailable.into()),
            Inner::Glommio(stream) => Ok(stream.peer_addr()?),
        }
    }
}

/// Hands a socket to glommio, which uses an older `socket2` and therefore takes it only as a descriptor.
#[expect(unsafe_code, reason = "glommio has no safe conversion for this type")]
pub(crate) fn glommio_stream(socket: Socket) -> glommio::net::TcpStream {
    // SAFETY: the descriptor was just taken out of a socket, so it is open and has no other owner.
    unsafe { glommio::net::TcpStream::from_raw_fd(socket.into_raw_fd()) }
}

impl From<Socket> for TcpStream {
    fn from(socket: Socket) -> TcpStream {
        match Ring::current() {
            Some(ring) => TcpStream(Inner::Ring(ring, ring.with_io(|io| io.sockets.add(socket)))),
            None => glommio_stream(socket).into(),
        }
    }
}

impl From<glommio::net::TcpStream> for TcpStream {
    fn from(stream: glommio::net::TcpStream) -> TcpStream {
        TcpStream(Inner::Glommio(Box::new(stream)))
    }
}

impl Drop for TcpStream {
    fn drop(&mut self) {
        if let Inner::Ring(ring, index) = self.0 {
            ring.with_io(|io| io.sockets.remove(&mut io.kernel, index));
        }
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.0 {
            Inner::Ring(ring, index) => {
                ring.with_io(|io| io.sockets.poll_read(&mut io.kernel, *index, cx, into))
            }
            Inner::Glommio(stream) => Pin::new(stream).poll_read(cx, into),
        }
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.0 {
            Inner::Ring(ring, index) => {
                ring.with_io(|io| io.sockets.poll_write(&mut io.kernel, *index, cx, parts))
            }
            Inner::Glommio(stream) => Pin::new(stream).poll_write_vectored(cx, parts),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Inner::Ring(ring, index) => ring.with_io(|io| io.sockets.poll_flush(*index, cx)),
            Inner::Glommio(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Inner::Ring(ring, index) => {
                ring.with_io(|io| io.sockets.poll_close(&mut io.kernel, *index, cx))
            }
            Inner::Glommio(stream) => Pin::new(stream).poll_close(cx),
        }
    }
}
