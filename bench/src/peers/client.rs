//! The client loop for all peers: an epoll loop with at most one request in flight per connection.
//!
//! It runs on the calling thread, which it pins.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};

use crate::load::{LATENCY_NS_MAX, LoadResult, Outcome, Schedule};
use crate::measure::Round;
use crate::sys::{self, Epoll, Interest};

/// A round fails after this long without any response.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long after the window overdue requests are still sent, so that a stall at its end is measured.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);

/// The result of parsing the start of a connection's input.
pub(crate) enum Parsed {
    /// The message is incomplete.
    Partial,
    /// A complete response of this length.
    Whole(usize),
    /// A keepalive of this length, and the reply that the server expects.
    Keepalive(usize, &'static [u8]),
    /// A refusal.
    Wrong(String),
}

/// How to write durably to a peer.
pub(crate) trait Protocol {
    /// The handshake that a new connection sends.
    fn greet(&self, _connection: usize) -> Vec<u8> {
        Vec::new()
    }

    /// Parses the response to the handshake.
    fn greeted(&self, _input: &[u8]) -> Parsed {
        Parsed::Whole(0)
    }

    /// Appends the request that writes record `number` of `bytes` bytes.
    fn request(&self, connection: usize, number: u64, bytes: usize, out: &mut Vec<u8>);

    /// Parses the response that confirms a durable write.
    fn answer(&self, input: &[u8]) -> Parsed;
}

struct Connection {
    stream: TcpStream,
    input: Vec<u8>,
    output: Vec<u8>,
    written: usize,
    sent: Instant,
    is_greeted: bool,
    waits_to_write: bool,
}

impl Connection {
    /// Writes as much as the socket accepts. Returns true if nothing is left.
    fn flush(&mut self) -> io::Result<bool> {
        while self.written < self.output.len() {
            match self.stream.write(&self.output[self.written..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(n) => self.written += n,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        self.output.clear();
        self.written = 0;
        Ok(true)
    }

    /// Writes the output, or has `epoll` report when the rest can be written.
    fn write(&mut self, index: usize, epoll: &Epoll) -> io::Result<()> {
        if !self.flush()? {
            self.waits_to_write = true;
            epoll.modify(&self.stream, index as u64, Interest::ReadWrite)?;
        }
        Ok(())
    }

    fn fill(&mut self, scratch: &mut [u8]) -> anyhow::Result<()> {
        match self.stream.read(scratch) {
            Ok(0) => bail!("the connection was closed"),
            Ok(n) => self.input.extend_from_slice(&scratch[..n]),
            Err(e)
                if matches!(
                    e.kind(),
                    io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                ) => {}
            Err(e) => return Err(e.into()),
        }
        Ok(())
    }
}

/// Runs one round: at `rate` requests per second, or else as a closed loop.
pub(crate) fn run(
    address: SocketAddr,
    protocol: &dyn Protocol,
    round: &Round,
    rate: Option<u32>,
) -> anyhow::Result<LoadResult> {
    let _pinned = sys::Pinned::to_core(round.load_core).context("pinning the load thread")?;
    let mut epoll = Epoll::new(512)?;
    let mut connections = Vec::with_capacity(round.connections);
    for index in 0..round.connections {
        let stream = TcpStream::connect_timeout(&address, Duration::from_secs(5))?;
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        epoll.add(&stream, index as u64, Interest::Read)?;
        let mut connection = Connection {
            stream,
            input: Vec::new(),
            output: protocol.greet(index),
            written: 0,
            sent: Instant::now(),
            is_greeted: false,
            waits_to_write: false,
        };
        connection.is_greeted = connection.output.is_empty();
        connection.flush()?;
        connections.push(connection);
    }
    let mut scratch = vec![0u8; 64 << 10];
    greet_all(&mut epoll, &mut connections, protocol, &mut scratch)?;
    sys::precise_timers();
    let mut load = Load::new(protocol, round, rate);
    loop {
        let next = load.send_due(&mut connections, &epoll)?;
        if next.is_none() && load.idle.len() == connections.len() {
            break;
        }
        let count = epoll.wait(Some(next.unwrap_or(WAIT_TIMEOUT)))?;
        if count == 0 && next.is_none() {
            bail!("no answer within {WAIT_TIMEOUT:?}");
        }
        load.turn();
        for at in 0..count {
            let ready = epoll.ready(at);
            let index = ready.token as usize;
            let connection = &mut connections[index];
            if ready.writable && connection.waits_to_write && connection.flush()? {
                connection.waits_to_write = false;
                epoll.modify(&connection.stream, ready.token, Interest::Read)?;
            }
            if ready.readable {
                connection.fill(&mut scratch)?;
                load.receive(connection, index, &epoll)?;
                load.send_due(&mut connections, &epoll)?;
            }
        }
    }
    Ok(load.finish())
}

fn greet_all(
    epoll: &mut Epoll,
    connections: &mut [Connection],
    protocol: &dyn Protocol,
    scratch: &mut [u8],
) -> anyhow::Result<()> {
    while connections.iter().any(|c| !c.is_greeted) {
        let count = epoll.wait(Some(WAIT_TIMEOUT))?;
        if count == 0 {
            bail!("no handshake within {WAIT_TIMEOUT:?}");
        }
        for at in 0..count {
            let connection = &mut connections[epoll.ready(at).token as usize];
            connection.fill(scratch)?;
            match protocol.greeted(&connection.input) {
                Parsed::Partial | Parsed::Keepalive(..) => {}
                Parsed::Whole(_) => {
                    connection.input.clear();
                    connection.is_greeted = true;
                }
                Parsed::Wrong(why) => bail!("the handshake was refused: {why}"),
            }
        }
    }
    Ok(())
}

struct Load<'a> {
    protocol: &'a dyn Protocol,
    body_bytes: usize,
    idle: VecDeque<usize>,
    schedule: Option<Schedule>,
    /// Requests taken from the schedule.
    scheduled: u64,
    start: Instant,
    window_from: Instant,
    window_to: Instant,
    cpu_at_open: Option<Duration>,
    cpu_at_close: Option<Duration>,
    number: u64,
    result: LoadResult,
}

impl<'a> Load<'a> {
    fn new(protocol: &'a dyn Protocol, round: &Round, rate: Option<u32>) -> Load<'a> {
        let start = Instant::now();
        let from = start + round.warmup;
        let mut result = LoadResult::empty();
        result.window = round.duration;
        Load {
            protocol,
            body_bytes: round.body_bytes,
            idle: (0..round.connections).collect(),
            schedule: rate.map(|rate| Schedule::new(rate.into(), Duration::ZERO)),
            scheduled: 0,
            start,
            window_from: from,
            window_to: from + round.duration,
            cpu_at_open: None,
            cpu_at_close: None,
            number: sys::unix_us() << 8,
            result,
        }
    }

    /// Samples the load thread's CPU time when the window opens and closes.
    fn turn(&mut self) {
        let now = Instant::now();
        if self.cpu_at_open.is_none() && now >= self.window_from {
            self.cpu_at_open = Some(sys::thread_cpu());
        }
        if self.cpu_at_close.is_none() && now >= self.window_to {
            self.cpu_at_close = Some(sys::thread_cpu());
        }
    }

    /// When the next request is due at a constant rate.
    fn due(&self) -> Option<Instant> {
        Some(self.start + self.schedule?.due(self.scheduled))
    }

    /// Sends what is due on idle connections. Returns the time until more can be sent, if known.
    fn send_due(
        &mut self,
        connections: &mut [Connection],
        epoll: &Epoll,
    ) -> io::Result<Option<Duration>> {
        while let Some(&index) = self.idle.front() {
            let now = Instant::now();
            let due = self.due().unwrap_or(now);
            if due >= self.window_to || now >= self.window_to + CATCH_UP_MAX {
                break;
            }
            if due > now {
                return Ok(Some(due - now));
            }
            self.idle.pop_front();
            self.send(&mut connections[index], index, due, epoll)?;
        }
        Ok(None)
    }

    fn send(
        &mut self,
        connection: &mut Connection,
        index: usize,
        due: Instant,
        epoll: &Epoll,
    ) -> io::Result<()> {
        self.scheduled += 1;
        self.number += 1;
        self.protocol
            .request(index, self.number, self.body_bytes, &mut connection.output);
        connection.sent = due;
        self.result.sent += u64::from(due >= self.window_from);
        connection.write(index, epoll)
    }

    fn receive(
        &mut self,
        connection: &mut Connection,
        index: usize,
        epoll: &Epoll,
    ) -> anyhow::Result<()> {
        let mut is_answered = false;
        while !connection.input.is_empty() {
            let bytes = match self.protocol.answer(&connection.input) {
                Parsed::Partial => break,
                Parsed::Wrong(why) => bail!("a write was refused: {why}"),
                Parsed::Whole(_) if is_answered => bail!("more than one answer to one request"),
                Parsed::Whole(bytes) => {
                    is_answered = true;
                    bytes
                }
                Parsed::Keepalive(bytes, reply) => {
                    connection.output.extend_from_slice(reply);
                    connection.write(index, epoll)?;
                    bytes
                }
            };
            connection.input.drain(..bytes);
        }
        if !is_answered {
            return Ok(());
        }
        let now = Instant::now();
        if connection.sent >= self.window_from {
            let ns = now.duration_since(connection.sent).as_nanos() as u64;
            self.result
                .acked
                .saturating_record(ns.clamp(1, LATENCY_NS_MAX));
        }
        if now >= self.window_from && now < self.window_to {
            self.result.acked_in_window += 1;
        }
        self.idle.push_back(index);
        Ok(())
    }

    fn finish(mut self) -> LoadResult {
        let opened = self.cpu_at_open.unwrap_or_default();
        let closed = self.cpu_at_close.unwrap_or_else(sys::thread_cpu);
        let used = closed.saturating_sub(opened).as_secs_f64();
        self.result.generator_busy = used / self.result.window.as_secs_f64().max(1e-9);
        let acked = Outcome {
            status: 201,
            word: String::new(),
        };
        self.result.outcomes = vec![(acked, self.result.acked.len())];
        while let Some(due) = self.due().filter(|due| *due < self.window_to) {
            self.scheduled += 1;
            self.result.unsent += u64::from(due >= self.window_from);
        }
        self.result
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::io::{BufRead as _, BufReader};
    use std::net::TcpListener;

    use super::super::nats::JetStream;
    use super::*;

    /// The server acknowledges the first request only after a reply to its `PING`, and too late for
    /// the client to send the others.
    #[test]
    fn a_ping_is_answered_and_unsent_requests_are_not_acked() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let duration = Duration::from_millis(100);
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            for line in BufReader::new(stream.try_clone().unwrap()).lines() {
                let reply: &[u8] = match line.unwrap_or_default().as_str() {
                    "PING" => b"PONG\r\n",
                    "PONG" => {
                        std::thread::sleep(duration + CATCH_UP_MAX);
                        b"MSG _INBOX.c0 1 9\r\n{\"seq\":1}\r\n"
                    }
                    body if body.starts_with('{') => b"PING\r\n",
                    _ => continue,
                };
                stream.write_all(reply).unwrap();
            }
        });
        let round = Round {
            number: 1,
            connections: 1,
            body_bytes: 64,
            warmup: Duration::ZERO,
            duration,
            load_core: sys::usable_cores().unwrap()[0],
        };
        let result = run(address, &JetStream, &round, Some(1000)).unwrap();
        assert_eq!((result.sent, result.acked.len(), result.unsent), (1, 1, 99));
    }
}
