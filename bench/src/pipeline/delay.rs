//! A TCP proxy on loopback that delays both directions by half a round trip.
//!
//! Each direction has a thread that reads and one that writes, so the delays of consecutive pieces overlap,
//! as on a network. The proxy does not delay connection set-up, and loses nothing.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::sys;

const PIECE_BYTES_MAX: usize = 256 << 10;
/// Pieces in transit in one direction. At this limit the proxy stops reading.
const PIECES_MAX: usize = 256;

/// Accepts connections until it is dropped. Those that are open last until either side closes them.
pub(crate) struct DelayProxy {
    address: SocketAddr,
    is_stopped: Arc<AtomicBool>,
    acceptor: Option<JoinHandle<()>>,
}

impl DelayProxy {
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// The proxy's threads inherit the caller's CPU mask.
    pub(crate) fn start(
        listen: SocketAddr,
        upstream: SocketAddr,
        round_trip: Duration,
    ) -> io::Result<DelayProxy> {
        let listener = TcpListener::bind(listen)?;
        let address = listener.local_addr()?;
        let is_stopped = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&is_stopped);
        let acceptor = std::thread::spawn(move || {
            for client in listener.incoming() {
                if stop.load(Ordering::Acquire) {
                    return;
                }
                if let Err(error) = client.and_then(|client| relay(client, upstream, round_trip)) {
                    eprintln!("cannot relay a connection to {upstream}: {error}");
                }
            }
        });
        Ok(DelayProxy {
            address,
            is_stopped,
            acceptor: Some(acceptor),
        })
    }
}

impl Drop for DelayProxy {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Release);
        // A connection wakes the acceptor, which then frees the port.
        if let (Ok(_), Some(acceptor)) = (TcpStream::connect(self.address), self.acceptor.take()) {
            let _ = acceptor.join();
        }
    }
}

fn relay(client: TcpStream, upstream: SocketAddr, round_trip: Duration) -> io::Result<()> {
    let server = TcpStream::connect(upstream)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    forward(client.try_clone()?, server.try_clone()?, round_trip / 2);
    forward(server, client, round_trip / 2);
    Ok(())
}

fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) {
    let (pieces, in_transit) = sync_channel::<(Instant, Vec<u8>)>(PIECES_MAX);
    std::thread::spawn(move || {
        let mut buffer = vec![0; PIECE_BYTES_MAX];
        while let Ok(bytes @ 1..) = from.read(&mut buffer) {
            let piece = (Instant::now() + delay, buffer[..bytes].to_vec());
            if pieces.send(piece).is_err() {
                return;
            }
        }
    });
    std::thread::spawn(move || {
        sys::precise_timers();
        for (due, piece) in in_transit {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&piece).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Write);
    });
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn bytes_arrive_in_order_no_sooner_than_a_round_trip_and_the_port_is_freed() {
        let echo = TcpListener::bind("127.0.0.1:0").unwrap();
        let upstream = echo.local_addr().unwrap();
        std::thread::spawn(move || {
            let (stream, _) = echo.accept().unwrap();
            io::copy(&mut &stream, &mut &stream).unwrap();
        });
        let round_trip = Duration::from_millis(40);
        let listen = ankusa_harness::free_address().unwrap();
        let proxy = DelayProxy::start(listen, upstream, round_trip).unwrap();
        let sent: Vec<u8> = (0..600_000).map(|n| (n % 251) as u8).collect();
        let mut stream = TcpStream::connect(listen).unwrap();
        let start = Instant::now();
        stream.write_all(&sent[..1]).unwrap();
        let mut received = vec![1];
        stream.read_exact(&mut received).unwrap();
        assert!(start.elapsed() >= round_trip);
        stream.write_all(&sent[1..]).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        stream.read_to_end(&mut received).unwrap();
        assert!(received == sent);
        drop(proxy);
        DelayProxy::start(listen, upstream, round_trip).unwrap();
    }
}
