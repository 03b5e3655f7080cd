//! Requests with one completion: file I/O, connecting, and waiting for a connection.
//!
//! Dropping the future of a request frees nothing that the kernel uses. A file operation runs to its end, and
//! the others are cancelled.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::task::{Poll, Waker};

use glommio::io::DmaBuffer;
use socket2::{Domain, Protocol, Socket, Type};

use crate::Ring;
use crate::kernel::{Kernel, Kind, Operation};

enum State {
    Running(Option<Waker>),
    /// The future was dropped.
    Abandoned,
    Ended(i32),
}

#[derive(Default)]
pub(crate) struct Requests {
    /// With each state, whether the request is a file operation.
    states: Vec<(State, bool)>,
    free: Vec<u32>,
}

impl Requests {
    fn start(&mut self, kernel: &mut Kernel, operation: Operation) -> u32 {
        let is_on_file = operation.is_on_file();
        let index = self.free.pop().unwrap_or_else(|| {
            self.states.push((State::Abandoned, false));
            self.states.len() as u32 - 1
        });
        self.states[index as usize] = (State::Running(None), is_on_file);
        kernel.start(operation, index);
        index
    }

    pub(crate) fn complete(&mut self, kernel: &mut Kernel, index: u32, result: i32) {
        let (state, _) = &mut self.states[index as usize];
        match std::mem::replace(state, State::Ended(result)) {
            State::Running(waker) => waker.into_iter().for_each(Waker::wake),
            _ => self.release(kernel, index),
        }
    }

    fn release(&mut self, kernel: &mut Kernel, index: u32) {
        let (state, is_on_file) = &mut self.states[index as usize];
        if let State::Ended(_) = std::mem::replace(state, State::Abandoned) {
            drop(kernel.take_ended(index));
            self.free.push(index);
        } else if !*is_on_file {
            kernel.cancel(Kind::Operation, index);
        }
    }
}

/// Releases a request's index when it is dropped.
struct Started(&'static Ring, u32);

impl Drop for Started {
    fn drop(&mut self) {
        (self.0).with_io(|io| io.requests.release(&mut io.kernel, self.1));
    }
}

impl Ring {
    async fn run(&'static self, operation: Operation) -> io::Result<(usize, Option<Operation>)> {
        let index = self.with_io(|io| io.requests.start(&mut io.kernel, operation));
        let _started = Started(self, index);
        let (result, operation) = poll_fn(|cx| {
            self.with_io(|io| match &mut io.requests.states[index as usize].0 {
                State::Ended(result) => Poll::Ready((*result, io.kernel.take_ended(index))),
                state => {
                    *state = State::Running(Some(cx.waker().clone()));
                    Poll::Pending
                }
            })
        })
        .await;
        let count = usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result))?;
        Ok((count, operation))
    }

    /// Writes `buffer` at `pos`, and returns the number of bytes written.
    pub async fn write_at(
        &'static self,
        file: Rc<dyn AsRawFd>,
        buffer: Rc<DmaBuffer>,
        pos: u64,
    ) -> io::Result<usize> {
        Ok(self.run(Operation::Write(file, buffer, pos)).await?.0)
    }

    /// Fills `buffer` from `pos`, and returns it with the number of bytes read.
    pub async fn read_at(
        &'static self,
        file: Rc<dyn AsRawFd>,
        buffer: DmaBuffer,
        pos: u64,
    ) -> io::Result<(DmaBuffer, usize)> {
        match self.run(Operation::Read(file, buffer, pos)).await? {
            (count, Some(Operation::Read(_, buffer, _))) => Ok((buffer, count)),
            _ => unreachable!("a request returns its own operation"),
        }
    }

    /// Calls `fdatasync`.
    pub async fn sync_data(&'static self, file: Rc<dyn AsRawFd>) -> io::Result<()> {
        self.run(Operation::SyncData(file)).await.map(drop)
    }

    /// Waits until a listening socket has a connection, or is shut down.
    pub async fn readable(&'static self, socket: Rc<Socket>) -> io::Result<()> {
        self.run(Operation::Readable(socket)).await.map(drop)
    }

    pub(crate) async fn connect(&'static self, address: SocketAddr) -> io::Result<Socket> {
        let domain = Domain::for_address(address);
        let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
        socket.set_tcp_nodelay(true)?;
        let socket = Rc::new(socket);
        self.run(Operation::Connect(
            Rc::clone(&socket),
            Box::new(address.into()),
        ))
        .await?;
        match Rc::into_inner(socket) {
            Some(socket) => Ok(socket),
            None => unreachable!("a request that has ended keeps no socket"),
        }
    }
}
