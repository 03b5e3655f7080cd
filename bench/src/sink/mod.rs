//! The consumer of the delivery benchmarks: an HTTP server that counts and checks deliveries.
//!
//! It compares each body's hash with `x-ankusa-body-sha256`. An id that was seen before counts as a repeat,
//! which at-least-once delivery allows. It stores only 16 bytes per id.
//!
//! It runs on its own thread, normally pinned to the load's core so that it does not disturb the node.

mod head;

use std::collections::HashSet;
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use crate::load::sha256;
use crate::sys;
use head::{Head, read_head};

const ANSWER: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
const BODY_BYTES_MAX: usize = 64 << 20;

/// The delivery counts so far.
#[derive(Debug, Default)]
pub struct SinkCounts {
    /// Deliveries whose body matched its digest.
    pub received: AtomicU64,
    /// The received deliveries whose id was seen before.
    pub repeated: AtomicU64,
    /// Deliveries whose body did not match, or that carried no digest or id.
    pub wrong: AtomicU64,
    /// Body bytes.
    pub bytes: AtomicU64,
}

/// The ids of the valid deliveries.
#[derive(Default)]
struct SeenIds(Mutex<HashSet<u128>>);

impl SeenIds {
    fn lock(&self) -> MutexGuard<'_, HashSet<u128>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A running sink; stops when dropped.
pub struct Sink {
    /// The listening address.
    pub address: SocketAddr,
    /// The delivery counts.
    pub counts: Arc<SinkCounts>,
    ids: Arc<SeenIds>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Sink {
    /// Starts a sink on a free loopback port, pinned to `core` if given.
    pub fn start(core: Option<usize>) -> io::Result<Sink> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        let counts = Arc::new(SinkCounts::default());
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let ids = Arc::new(SeenIds::default());
        let server = Server {
            ids: Arc::clone(&ids),
            counts: Arc::clone(&counts),
        };
        let thread = std::thread::Builder::new()
            .name("sink".to_owned())
            .spawn(move || {
                if let Some(core) = core {
                    let _ = sys::pin_to_core(core);
                }
                let served = sys::serve(&listener, Some(&stopped), |held, stream, input| {
                    server.on_input(held, stream, input)
                });
                if let Err(e) = served {
                    eprintln!("ankusa-bench: the sink stopped: {e}");
                }
            })?;
        Ok(Sink {
            address,
            counts,
            ids,
            stop,
            thread: Some(thread),
        })
    }

    /// The number of valid deliveries.
    pub fn received(&self) -> u64 {
        self.counts.received.load(Ordering::Relaxed)
    }

    /// The number of distinct hooks received.
    pub fn distinct(&self) -> u64 {
        self.received() - self.repeated()
    }

    /// The number of valid deliveries of a hook that had been received before.
    pub fn repeated(&self) -> u64 {
        self.counts.repeated.load(Ordering::Relaxed)
    }

    /// How many of these hooks have had no valid delivery.
    pub fn missing(&self, ids: &[u128]) -> usize {
        let seen = self.ids.lock();
        ids.iter().filter(|id| !seen.contains(id)).count()
    }

    /// The number of deliveries that were malformed or did not match their digest.
    pub fn wrong(&self) -> u64 {
        self.counts.wrong.load(Ordering::Relaxed)
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

struct Server {
    ids: Arc<SeenIds>,
    counts: Arc<SinkCounts>,
}

impl Server {
    /// Answers deliveries, and keeps an incomplete one in `held`. Returns false if the connection has ended.
    fn on_input(&self, held: &mut Vec<u8>, mut stream: &TcpStream, input: &[u8]) -> bool {
        let own = !held.is_empty();
        if own {
            held.extend_from_slice(input);
        }
        let bytes = if own { &held[..] } else { input };
        let mut used = 0;
        loop {
            let rest = &bytes[used..];
            let head = match read_head(rest) {
                Ok(Some(head)) if head.body_bytes <= BODY_BYTES_MAX => head,
                Ok(None) => break,
                Ok(Some(_)) | Err(()) => {
                    self.counts.wrong.fetch_add(1, Ordering::Relaxed);
                    return false;
                }
            };
            let end = head.bytes + head.body_bytes;
            if rest.len() < end {
                break;
            }
            count(&self.counts, &self.ids, &head, &rest[head.bytes..end]);
            if stream.write_all(ANSWER).is_err() {
                return false;
            }
            used += end;
        }
        if own {
            held.drain(..used);
        } else {
            held.extend_from_slice(&input[used..]);
        }
        true
    }
}

fn count(counts: &SinkCounts, ids: &SeenIds, head: &Head, body: &[u8]) {
    let right = head.id.is_some() && head.sha256 == Some(sha256(body));
    if !right {
        counts.wrong.fetch_add(1, Ordering::Relaxed);
        return;
    }
    if head.id.is_some_and(|id| !ids.lock().insert(id)) {
        counts.repeated.fetch_add(1, Ordering::Relaxed);
    }
    counts.bytes.fetch_add(body.len() as u64, Ordering::Relaxed);
    counts.received.fetch_add(1, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::io::Read;

    use super::*;

    fn deliver(stream: &mut TcpStream, id: u8, body: &[u8], digest: [u8; 32]) {
        let hex: String = digest.iter().map(|b| format!("{b:02x}")).collect();
        let head = format!(
            "POST /in HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\nX-Ankusa-Id: 00000000-0000-7000-8000-0000000000{id:02x}\r\nx-ankusa-body-sha256: {hex}\r\n\r\n",
            body.len()
        );
        stream.write_all(head.as_bytes()).unwrap();
        stream.write_all(body).unwrap();
        let mut answer = vec![0u8; ANSWER.len()];
        stream.read_exact(&mut answer).unwrap();
        assert_eq!(answer, ANSWER);
    }

    #[test]
    fn right_repeated_and_altered_deliveries_are_told_apart() {
        let sink = Sink::start(None).unwrap();
        let mut stream = TcpStream::connect(sink.address).unwrap();
        deliver(&mut stream, 1, b"one", sha256(b"one"));
        deliver(
            &mut stream,
            2,
            &vec![7u8; 700_000],
            sha256(&vec![7u8; 700_000]),
        );
        deliver(&mut stream, 1, b"one", sha256(b"one"));
        deliver(&mut stream, 3, b"three", sha256(b"other"));
        assert_eq!((sink.received(), sink.distinct(), sink.wrong()), (3, 2, 1));
        let id = |last: u128| 0x7000_8000_0000_0000_0000 + last;
        assert_eq!(sink.missing(&[id(1), id(2)]), 0);
        assert_eq!(sink.missing(&[id(2), id(3), id(4)]), 2);
    }
}
