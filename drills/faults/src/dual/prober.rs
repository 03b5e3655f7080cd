//! Sends one hook at a time, and records the time, status and latency of each response.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::client::{Connection, post};
use crate::ledger::{Ledger, body};

/// The pause between hooks.
const PACE: Duration = Duration::from_millis(15);

/// A sample of the machine's CPU time counters.
#[derive(Clone, Copy, Debug, Default)]
pub struct BusyMark {
    idle: u64,
    all: u64,
}

impl BusyMark {
    /// Samples the counters.
    pub fn now() -> BusyMark {
        let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
        let line = stat.lines().next().unwrap_or_default();
        let ticks = line.split_ascii_whitespace().skip(1).take(8);
        let ticks: Vec<u64> = ticks.filter_map(|t| t.parse().ok()).collect();
        BusyMark {
            // The idle and iowait columns.
            idle: ticks.iter().skip(3).take(2).sum(),
            all: ticks.iter().sum(),
        }
    }

    /// The fraction of CPU time that was idle since this sample.
    pub fn idle_since(&self) -> f64 {
        let now = BusyMark::now();
        let all = now.all.saturating_sub(self.all).max(1);
        now.idle.saturating_sub(self.idle) as f64 / all as f64
    }
}

/// One response.
#[derive(Clone, Debug)]
pub struct Sample {
    /// When the hook was sent.
    pub sent: Instant,
    /// The response's latency.
    pub took: Duration,
    /// The HTTP status.
    pub status: u16,
    /// The error code.
    pub word: Option<String>,
    /// Whether the response had `Retry-After`.
    pub retry_after: bool,
}

/// Sends hooks until it is dropped, and also records them in the ledger.
pub struct Prober {
    stop: Arc<AtomicBool>,
    samples: Arc<Mutex<Vec<Sample>>>,
    thread: Option<JoinHandle<()>>,
}

impl Prober {
    /// Starts the sending thread.
    pub fn start(to: SocketAddr, ledger: Ledger, numbers: Arc<AtomicU64>) -> Prober {
        let (stop, samples) = (Arc::new(AtomicBool::new(false)), Arc::default());
        let thread = std::thread::spawn({
            let (stop, samples) = (Arc::clone(&stop), Arc::clone(&samples));
            move || {
                let mut connection = None;
                while !stop.load(Ordering::Relaxed) {
                    probe(&mut connection, to, &ledger, &numbers, &samples);
                    std::thread::sleep(PACE);
                }
            }
        });
        Prober {
            stop,
            samples,
            thread: Some(thread),
        }
    }

    /// The responses to hooks sent at or after `from`.
    pub fn since(&self, from: Instant) -> Vec<Sample> {
        let samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        let samples = samples.iter().filter(|s| s.sent >= from);
        samples.cloned().collect()
    }
}

impl Drop for Prober {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn probe(
    connection: &mut Option<Connection>,
    to: SocketAddr,
    ledger: &Ledger,
    numbers: &AtomicU64,
    samples: &Mutex<Vec<Sample>>,
) {
    let number = numbers.fetch_add(1, Ordering::Relaxed);
    let body = body(number, 600);
    ledger.sending(number, &body, None);
    let sent = Instant::now();
    let answer = post(connection, to, None, &body);
    let took = sent.elapsed();
    match answer {
        Ok(answer) => {
            let sample = Sample {
                sent,
                took,
                status: answer.status,
                word: answer.error.clone(),
                retry_after: answer.retry_after.is_some(),
            };
            ledger.ended(number, Some(answer));
            let mut samples = samples.lock().unwrap_or_else(PoisonError::into_inner);
            samples.push(sample);
        }
        Err(_) => {
            *connection = None;
            ledger.ended(number, None);
        }
    }
}
