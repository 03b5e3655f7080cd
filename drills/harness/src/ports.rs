//! Loopback ports that parallel processes do not take from each other.
//!
//! A process reserves a block of TCP ports by binding the UDP port with the block's first number.
//! The reservation holds while a server restarts, and the kernel releases it when the process ends.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use socket2::{Domain, Socket, Type};

/// Above the ports of `drills/kafka`, and below those that Linux gives to outgoing connections.
const PORTS: Range<u16> = 20_000..32_000;
const BLOCK_PORTS: u16 = 16;
const BLOCKS: u16 = (PORTS.end - PORTS.start) / BLOCK_PORTS;
/// A process that needs more blocks releases its oldest one.
const RESERVED_BLOCKS_MAX: usize = 64;

/// Returns an unused loopback address. It stays reserved for about the next 1,000 calls.
pub fn free_address() -> io::Result<SocketAddr> {
    static ALLOCATOR: Mutex<Option<Allocator>> = Mutex::new(None);
    let mut allocator = ALLOCATOR.lock().unwrap_or_else(PoisonError::into_inner);
    allocator.get_or_insert_with(Allocator::new).allocate()
}

pub(crate) struct Allocator {
    block: u16,
    unused: Range<u16>,
    reservations: VecDeque<UdpSocket>,
}

impl Allocator {
    pub(crate) fn new() -> Allocator {
        Allocator {
            block: (std::process::id() % u32::from(BLOCKS)) as u16,
            unused: 0..0,
            reservations: VecDeque::new(),
        }
    }

    pub(crate) fn allocate(&mut self) -> io::Result<SocketAddr> {
        for _ in 0..=BLOCKS {
            if let Some(port) = self.unused.find(|port| try_bind(*port).is_ok()) {
                return Ok(loopback(port));
            }
            self.block = (self.block + 1) % BLOCKS;
            let first = PORTS.start + self.block * BLOCK_PORTS;
            if let Ok(reservation) = UdpSocket::bind(loopback(first)) {
                self.reservations.push_front(reservation);
                self.reservations.truncate(RESERVED_BLOCKS_MAX);
                self.unused = first..first + BLOCK_PORTS;
            }
        }
        Err(io::Error::other(format!("no free port in {PORTS:?}")))
    }
}

/// Binds without listening. A child that another thread forks inherits the socket until it calls
/// exec, and a listening socket would block the port for that long.
fn try_bind(port: u16) -> io::Result<()> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&loopback(port).into())
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}
