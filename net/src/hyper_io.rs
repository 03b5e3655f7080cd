//! Implements the I/O traits of hyper, and those of Tokio that h2 uses, for any single-threaded stream. Runs on a reactor core.
//!
//! Reads go through a thread-local buffer, so the stream never sees uninitialized memory. A short vectored
//! write is copied into that buffer and takes one system call. A long one is not copied.

use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_lite::io::{AsyncRead, AsyncWrite};
use hyper::rt::{ReadBufCursor, Write};
use tokio::io::ReadBuf;

/// Size limit of one read and of one combined write.
const BUFFER_BYTES: usize = 64 * 1024;

thread_local! {
    /// Holds data only within one poll.
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; BUFFER_BYTES]);
}

/// Adapts a stream to hyper's I/O traits.
pub(crate) struct HyperIo<S> {
    stream: S,
}

impl<S> HyperIo<S> {
    pub(crate) fn new(stream: S) -> Self {
        HyperIo { stream }
    }
}

impl<S: AsyncRead + Unpin> HyperIo<S> {
    /// Reads at most `room` bytes, and passes them to `put`.
    fn poll_read_with(
        &mut self,
        cx: &mut Context<'_>,
        room: usize,
        put: impl FnOnce(&[u8]),
    ) -> Poll<io::Result<()>> {
        BUFFER.with_borrow_mut(|buffer| {
            let want = room.min(BUFFER_BYTES);
            let n = ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buffer[..want]))?;
            put(&buffer[..n]);
            Poll::Ready(Ok(()))
        })
    }
}

impl<S: AsyncRead + Unpin> hyper::rt::Read for HyperIo<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        mut into: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_read_with(cx, into.remaining(), |bytes| into.put_slice(bytes))
    }
}

impl<S: AsyncRead + Unpin> tokio::io::AsyncRead for HyperIo<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_read_with(cx, into.remaining(), |bytes| into.put_slice(bytes))
    }
}

impl<S: AsyncWrite + Unpin> tokio::io::AsyncWrite for HyperIo<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Write::poll_write(self, cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Write::poll_write_vectored(self, cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Write::poll_flush(self, cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Write::poll_shutdown(self, cx)
    }
}

impl<S: AsyncWrite + Unpin> Write for HyperIo<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(cx)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let first = slices.iter().find(|s| !s.is_empty());
        let total: usize = slices.iter().map(|s| s.len()).sum();
        match first {
            Some(first) if first.len() == total || total > BUFFER_BYTES => {
                Pin::new(&mut self.stream).poll_write(cx, first)
            }
            Some(_) => BUFFER.with_borrow_mut(|joined| {
                let mut len = 0;
                for slice in slices {
                    joined[len..len + slice.len()].copy_from_slice(slice);
                    len += slice.len();
                }
                Pin::new(&mut self.stream).poll_write(cx, &joined[..len])
            }),
            None => Poll::Ready(Ok(0)),
        }
    }
}
