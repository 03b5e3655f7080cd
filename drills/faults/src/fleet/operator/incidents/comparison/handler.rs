//! A careless application with a few workers and a queue. It runs a request even if its client has left.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use ankusa_harness::free_address;
use ankusa_harness::http::Message;

use super::scenario::{Failure, Scenario};
use super::senders::event_in;

pub(super) const REPLY: &str = r#"{"method":"sendMessage"}"#;

pub(super) struct State {
    scenario: Scenario,
    failure: Option<Failure>,
    /// When each worker will have finished the requests that it has been given.
    free_at: Vec<Instant>,
    /// The start of the rate limiter's second, and the requests in it.
    window_began: Instant,
    window_requests: u32,
    has_run: BTreeSet<usize>,
    pub(super) open: u64,
    pub(super) open_max: u64,
    pub(super) requests: u64,
    pub(super) repeated_runs: u64,
    /// When each event first succeeded.
    pub(super) processed: BTreeMap<usize, Instant>,
}

impl State {
    /// Returns the status of the response, and when it is sent.
    fn receive(&mut self, request: &Message, now: Instant) -> (u16, Instant) {
        let habits = self.scenario.handler;
        self.requests += 1;
        self.open += 1;
        self.open_max = self.open_max.max(self.open);
        if now >= self.window_began + Duration::from_secs(1) {
            self.window_began = now;
            self.window_requests = 0;
        }
        self.window_requests += 1;
        if habits
            .rate_max
            .is_some_and(|max| self.window_requests > max)
        {
            return (429, now);
        }
        if self.failure == Some(Failure::Errors) {
            return (500, now);
        }
        if !habits.ignores_method && !request.head.starts_with("POST ") {
            return (405, now);
        }
        let worker = self.free_at.iter_mut().min().expect("there is a worker");
        *worker = now.max(*worker) + Duration::from_millis(habits.work_ms);
        let done = *worker;
        let event = event_in(&request.body);
        self.repeated_runs += u64::from(!event.is_some_and(|event| self.has_run.insert(event)));
        // The code also fails if it finds no event.
        let Some(event) = event.filter(|event| !self.scenario.always_fails(*event)) else {
            return (habits.bad_status, done);
        };
        self.processed.entry(event).or_insert(done);
        (200, done)
    }
}

pub(super) struct Handler {
    pub(super) address: SocketAddr,
    state: Arc<Mutex<State>>,
    /// `None` while the port is closed.
    acceptor: Option<JoinHandle<()>>,
    blackhole: Option<Blackhole>,
}

/// A listener whose queue is full. Linux drops the packets of further connections.
struct Blackhole {
    _listener: TcpListener,
    _queued: Vec<TcpStream>,
}

impl Blackhole {
    fn at(address: SocketAddr) -> io::Result<Blackhole> {
        let listener = TcpListener::bind(address)?;
        socket2::SockRef::from(&listener).listen(0)?;
        let connect = || TcpStream::connect_timeout(&address, Duration::from_millis(100)).ok();
        Ok(Blackhole {
            _queued: std::iter::from_fn(connect).collect(),
            _listener: listener,
        })
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Handler {
    pub(super) fn start(scenario: &Scenario) -> io::Result<Handler> {
        let state = State {
            scenario: *scenario,
            failure: None,
            free_at: vec![Instant::now(); scenario.handler.workers as usize],
            window_began: Instant::now(),
            window_requests: 0,
            has_run: BTreeSet::new(),
            open: 0,
            open_max: 0,
            requests: 0,
            repeated_runs: 0,
            processed: BTreeMap::new(),
        };
        let mut handler = Handler {
            address: free_address()?,
            state: Arc::new(Mutex::new(state)),
            acceptor: None,
            blackhole: None,
        };
        handler.repair()?;
        Ok(handler)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    pub(super) fn fail(&mut self, failure: Failure) -> io::Result<()> {
        self.state().failure = Some(failure);
        if let Some(acceptor) = self.acceptor.take_if(|_| closes_port(Some(failure))) {
            // The connection wakes the thread.
            let _ = TcpStream::connect(self.address);
            let _ = acceptor.join();
        }
        if failure == Failure::Unreachable {
            self.blackhole = Some(Blackhole::at(self.address)?);
        }
        Ok(())
    }

    pub(super) fn repair(&mut self) -> io::Result<()> {
        self.state().failure = None;
        self.blackhole = None;
        if self.acceptor.is_none() {
            let listener = TcpListener::bind(self.address)?;
            let state = Arc::clone(&self.state);
            self.acceptor = Some(thread::spawn(move || accept(&listener, &state)));
        }
        Ok(())
    }
}

impl Drop for Handler {
    fn drop(&mut self) {
        let _ = self.fail(Failure::Stopped);
    }
}

fn closes_port(failure: Option<Failure>) -> bool {
    matches!(failure, Some(Failure::Stopped | Failure::Unreachable))
}

fn accept(listener: &TcpListener, state: &Arc<Mutex<State>>) {
    let streams = listener.incoming().flatten();
    for stream in streams.take_while(|_| !closes_port(lock(state).failure)) {
        if lock(state).failure != Some(Failure::Closing) {
            let state = Arc::clone(state);
            thread::spawn(move || serve(&stream, &state));
        }
    }
}

fn serve(mut stream: &TcpStream, state: &Mutex<State>) -> io::Result<()> {
    let request = Message::read(&mut BufReader::new(stream))?;
    let (status, at) = lock(state).receive(&request, Instant::now());
    thread::sleep(at.saturating_duration_since(Instant::now()));
    lock(state).open -= 1;
    let pause = if status == 429 {
        "retry-after: 1\r\n"
    } else {
        ""
    };
    let body = if status == 200 { REPLY } else { "{}" };
    let response = format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\n{pause}content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(response.as_bytes())
}
