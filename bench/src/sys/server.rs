//! The event loop of the minimal servers.

use std::io::{self, Read};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::{Epoll, Interest};

const LISTENER: u64 = u64::MAX;

/// Passes each connection's state and input to `on_input`, which returns false to close it. Runs until
/// `stop` is set, or forever.
pub(crate) fn serve<S: Default>(
    listener: &TcpListener,
    stop: Option<&AtomicBool>,
    mut on_input: impl FnMut(&mut S, &TcpStream, &[u8]) -> bool,
) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let mut epoll = Epoll::new(512)?;
    epoll.add(listener, LISTENER, Interest::Read)?;
    let mut peers: Vec<Option<(TcpStream, S)>> = Vec::new();
    let mut scratch = vec![0u8; 256 << 10];
    while !stop.is_some_and(|stop| stop.load(Ordering::Relaxed)) {
        for at in 0..epoll.wait(stop.map(|_| Duration::from_millis(100)))? {
            let token = epoll.ready(at).token;
            if token == LISTENER {
                while let Ok((stream, _)) = listener.accept() {
                    stream.set_nonblocking(true)?;
                    stream.set_nodelay(true)?;
                    epoll.add(&stream, peers.len() as u64, Interest::Read)?;
                    peers.push(Some((stream, S::default())));
                }
            } else if let Some((stream, state)) = &mut peers[token as usize] {
                let is_open = match stream.read(&mut scratch) {
                    Ok(len) => len > 0 && on_input(state, stream, &scratch[..len]),
                    Err(error) => error.kind() == io::ErrorKind::WouldBlock,
                };
                if !is_open {
                    peers[token as usize] = None;
                }
            }
        }
    }
    Ok(())
}
