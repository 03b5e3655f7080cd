//! A webhook provider: sends events at a set rate and retries each one until it is acked.
//!
//! Every event has a dedupe key. Sending runs on its own threads.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::until;
use crate::client::{Connection, post};
use crate::ledger::{Answer, Ledger, body};

const BODY_BYTES: usize = 500;
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// No new event is created while this many wait for a retry.
const RETRIES_MAX: usize = 500;
/// A provider that falls behind its rate catches up by at most this much.
const CATCH_UP_MAX: Duration = Duration::from_millis(250);

/// What a provider sends.
#[derive(Clone, Debug)]
pub(super) struct Traffic {
    pub(super) to: SocketAddr,
    /// New events per second.
    pub(super) rate: NonZeroU32,
    pub(super) connections: usize,
    /// The numbers of the events.
    pub(super) events: std::ops::Range<u64>,
    /// Sends every tenth event once more after its ack, as if the ack had been lost.
    pub(super) repeats: bool,
}

/// One request and its response.
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    pub(super) event: u64,
    pub(super) sent: Instant,
    pub(super) ended: Instant,
    pub(super) answer: Option<Answer>,
}

impl Attempt {
    /// The error code in the response.
    pub(super) fn error(&self) -> Option<&str> {
        self.answer.as_ref()?.error.as_deref()
    }

    pub(super) fn is_ack(&self) -> bool {
        self.answer.as_ref().is_some_and(Answer::is_ack)
    }
}

/// A running provider. Dropping it stops its threads.
pub(super) struct Provider {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

struct Shared {
    ledger: Ledger,
    state: Mutex<State>,
    /// Held by the one idle thread that waits for the next event to become due.
    scheduling: Mutex<()>,
    stopping: Condvar,
}

struct State {
    traffic: Traffic,
    next_due: Instant,
    retries: VecDeque<(Instant, u64)>,
    /// Events that are in flight or wait for a retry.
    open: BTreeSet<u64>,
    repeated: BTreeSet<u64>,
    attempts: Vec<Attempt>,
    is_stopped: bool,
}

impl Provider {
    /// A provider with 64 connections that sends until [`Provider::finish`].
    pub(super) fn endless(to: SocketAddr, rate: NonZeroU32) -> Provider {
        let traffic = Traffic {
            to,
            rate,
            connections: 64,
            events: 1..u64::MAX,
            repeats: true,
        };
        Provider::start(traffic, Ledger::default())
    }

    pub(super) fn start(traffic: Traffic, ledger: Ledger) -> Provider {
        let (to, connections) = (traffic.to, traffic.connections);
        let state = State {
            traffic,
            next_due: Instant::now(),
            retries: VecDeque::new(),
            open: BTreeSet::new(),
            repeated: BTreeSet::new(),
            attempts: Vec::new(),
            is_stopped: false,
        };
        let shared = Arc::new(Shared {
            ledger,
            state: Mutex::new(state),
            scheduling: Mutex::new(()),
            stopping: Condvar::new(),
        });
        let spawn = |_| {
            let shared = Arc::clone(&shared);
            std::thread::spawn(move || shared.send(to))
        };
        Provider {
            threads: (0..connections).map(spawn).collect(),
            shared,
        }
    }

    pub(super) fn ledger(&self) -> &Ledger {
        &self.shared.ledger
    }

    /// All finished requests.
    pub(super) fn attempts(&self) -> Vec<Attempt> {
        self.shared.lock().attempts.clone()
    }

    /// The finished requests that were sent at or after `start`.
    pub(super) fn attempts_since(&self, start: Instant) -> Vec<Attempt> {
        let state = self.shared.lock();
        state
            .attempts
            .iter()
            .filter(|attempt| attempt.sent >= start)
            .cloned()
            .collect()
    }

    /// The number that the next new event gets.
    pub(super) fn next_event(&self) -> u64 {
        self.shared.lock().traffic.events.start
    }

    /// Waits until `more` events are acked. Returns the achieved rate per second.
    pub(super) fn until_acked(&self, more: usize) -> Result<f64> {
        let (started, before) = (Instant::now(), self.ledger().acked_count());
        let acked = || self.ledger().acked_count() - before;
        self.until("more acks", || acked() >= more)?;
        Ok(acked() as f64 / started.elapsed().as_secs_f64())
    }

    /// Waits until every event below `end` is acked and will not be sent again.
    pub(super) fn until_settled(&self, end: u64) -> Result<()> {
        self.until("retries to be acked", || {
            let state = self.shared.lock();
            *state.open.first().unwrap_or(&state.traffic.events.start) >= end
        })
    }

    /// Stops creating events and waits until the open ones are acked.
    pub(super) fn finish(&self) -> Result<()> {
        self.shared.lock().traffic.events.end = 0;
        self.until_settled(self.next_event())
    }

    fn until(&self, what: &str, holds: impl Fn() -> bool) -> Result<()> {
        until(what, || Ok(holds()))
            .with_context(|| format!("responses so far: {:?}", self.ledger().answers()))
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        self.shared.lock().is_stopped = true;
        self.shared.stopping.notify_all();
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn send(&self, to: SocketAddr) {
        let mut connection: Option<Connection> = None;
        while let Some(event) = self.next() {
            let (key, body) = (format!("key-{event}"), body(event, BODY_BYTES));
            self.ledger.sending(event, &body, Some(&key));
            let sent = Instant::now();
            connection.take_if(|open| open.is_closed());
            let answer = post(&mut connection, to, Some(&key), &body).ok();
            let attempt = Attempt {
                event,
                sent,
                ended: Instant::now(),
                answer,
            };
            // An error response may also close the connection.
            if !attempt.is_ack() {
                connection = None;
            }
            self.ledger.ended(event, attempt.answer.clone());
            self.lock().record(attempt);
        }
    }

    /// Waits for the next event to send. Returns `None` when the provider stops.
    fn next(&self) -> Option<u64> {
        let _turn = self.scheduling.lock();
        loop {
            let mut state = self.lock();
            if state.is_stopped {
                return None;
            }
            if let Some(event) = state.take_due(Instant::now()) {
                return Some(event);
            }
            drop(self.stopping.wait_timeout(state, Duration::from_millis(2)));
        }
    }
}

impl State {
    fn take_due(&mut self, now: Instant) -> Option<u64> {
        if self.retries.front().is_some_and(|(due, _)| *due <= now) {
            return self.retries.pop_front().map(|(_, event)| event);
        }
        if self.next_due > now || self.retries.len() >= RETRIES_MAX {
            return None;
        }
        let event = self.traffic.events.next()?;
        let interval = Duration::from_secs(1) / self.traffic.rate.get();
        self.next_due = self.next_due.max(now - CATCH_UP_MAX) + interval;
        self.open.insert(event);
        Some(event)
    }

    fn record(&mut self, attempt: Attempt) {
        let event = attempt.event;
        let is_repeated = self.traffic.repeats && event.is_multiple_of(10);
        if !attempt.is_ack() || is_repeated && self.repeated.insert(event) {
            self.retries.push_back((attempt.ended + RETRY_DELAY, event));
        } else {
            self.open.remove(&event);
        }
        self.attempts.push(attempt);
    }
}
