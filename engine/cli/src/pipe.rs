//! Output whose reader may go away, as `head` does.

use std::io::{self, ErrorKind, Write};

/// Discards what a closed pipe does not take, so that a command finishes and keeps its exit code. Only `flush`
/// reports the closed pipe. A command that runs without end calls it.
pub(super) struct Pipe<W> {
    inner: W,
    is_closed: bool,
}

impl<W: Write> Pipe<W> {
    pub(super) fn new(inner: W) -> Pipe<W> {
        Pipe {
            inner,
            is_closed: false,
        }
    }

    pub(super) fn finish(&mut self) -> io::Result<()> {
        match self.flush() {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
            result => result,
        }
    }
}

impl<W: Write> Write for Pipe<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.is_closed {
            match self.inner.write(bytes) {
                Err(error) if error.kind() == ErrorKind::BrokenPipe => self.is_closed = true,
                result => return result,
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        match self.is_closed {
            true => Err(ErrorKind::BrokenPipe.into()),
            false => self.inner.flush(),
        }
    }
}
