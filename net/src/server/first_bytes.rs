//! Keeps the first bytes of a connection to a TLS port if they are not TLS, so that a failed handshake can say what the
//! client sent instead.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_lite::io::{AsyncRead, AsyncWrite};

/// The type of the first TLS record.
const HANDSHAKE: u8 = 0x16;
/// Enough for a method and the path of a source.
const BYTES_MAX: usize = 512;

pub(super) struct FirstBytes<S> {
    stream: S,
    /// `None` before the first read, and empty for TLS.
    kept: Option<Box<[u8]>>,
}

impl<S> FirstBytes<S> {
    pub(super) fn new(stream: S) -> FirstBytes<S> {
        FirstBytes { stream, kept: None }
    }

    /// Empty if the client began with TLS.
    pub(super) fn other_than_tls(&self) -> &[u8] {
        self.kept.as_deref().unwrap_or_default()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for FirstBytes<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let length = ready!(Pin::new(&mut self.stream).poll_read(cx, into))?;
        self.kept
            .get_or_insert_with(|| match &into[..length.min(BYTES_MAX)] {
                [HANDSHAKE, ..] => Box::default(),
                other => other.into(),
            });
        Poll::Ready(Ok(length))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for FirstBytes<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(cx)
    }
}
