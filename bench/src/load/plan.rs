//! The settings of a load: target, connections, pace, bodies, signatures and duration.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use super::sign::Scheme;

/// When requests are sent.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pace {
    /// Each connection sends its next request as soon as the previous response arrives.
    Closed,
    /// A constant rate over all connections, in requests per second.
    Open {
        /// Requests per second.
        rate: f64,
        /// The rate rises linearly from zero over this time, which is part of the warm-up.
        ramp: Duration,
    },
}

/// When the measurement ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// After this duration, excluding the warm-up.
    After(Duration),
    /// After this many requests, excluding the warm-up.
    Count(u64),
}

/// The bodies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BodyPlan {
    /// Sizes in bytes, used in turn.
    pub sizes: Vec<usize>,
}

/// One run of the generator.
#[derive(Clone, Debug)]
pub struct LoadPlan {
    /// The server's address.
    pub target: SocketAddr,
    /// The request target, such as `/webhooks/demo`.
    pub path: String,
    /// Keep-alive connections.
    pub connections: usize,
    /// When to send.
    pub pace: Pace,
    /// Time before the measurement, not recorded.
    pub warmup: Duration,
    /// When the measurement ends.
    pub stop: Stop,
    /// Ends the run early when it becomes true.
    pub stop_flag: Option<Arc<AtomicBool>>,
    /// Bodies.
    pub body: BodyPlan,
    /// How requests are signed, and the secret.
    pub signature: Option<(Scheme, String)>,
    /// A header that carries a key unique to the request.
    pub key_header: Option<String>,
    /// Additional headers, sent unchanged.
    pub headers: Vec<(String, String)>,
    /// The request timeout. A request that exceeds it fails, and its connection is closed.
    pub timeout: Duration,
    /// The delay before a failed reconnect is retried. With `None`, the connection is abandoned.
    pub reconnect_after: Option<Duration>,
    /// Where to write the ledger of (id, sha256, status, time).
    pub ledger: Option<PathBuf>,
    /// Whether the result gets a [`Timeline`](super::Timeline), which grows with the length of the run.
    pub has_timeline: bool,
    /// The core to pin the thread to.
    pub core: Option<usize>,
    /// A number unique to the run, part of every body and key.
    pub run: u64,
}

impl LoadPlan {
    /// The default plan: a closed loop of unsigned 1 KB posts.
    pub fn new(target: SocketAddr, path: &str) -> LoadPlan {
        LoadPlan {
            target,
            path: path.to_owned(),
            connections: 64,
            pace: Pace::Closed,
            warmup: Duration::from_secs(1),
            stop: Stop::After(Duration::from_secs(5)),
            stop_flag: None,
            body: BodyPlan { sizes: vec![1024] },
            signature: None,
            key_header: None,
            headers: Vec::new(),
            timeout: Duration::from_secs(30),
            reconnect_after: None,
            ledger: None,
            has_timeline: false,
            core: None,
            run: fresh_run(),
        }
    }

    /// Checks the plan, and describes its first error.
    pub fn validate(&self) -> Result<(), String> {
        if self.connections == 0 || self.connections > 60_000 {
            return Err(format!(
                "connections must be 1 to 60000, not {}",
                self.connections
            ));
        }
        if self.body.sizes.is_empty() {
            return Err("at least one body size is needed".to_owned());
        }
        if let Pace::Open { rate, .. } = self.pace
            && !(rate.is_finite() && rate > 0.0 && rate <= 5_000_000.0)
        {
            return Err(format!(
                "the rate must be above 0 and at most 5000000, not {rate}"
            ));
        }
        if !self.path.starts_with('/') || self.path.bytes().any(|b| b <= b' ' || b == 0x7f) {
            return Err(format!(
                "the path must start with / and contain no spaces: {:?}",
                self.path
            ));
        }
        let bad = |text: &str| {
            text.is_empty() || text.bytes().any(|b| b == b'\r' || b == b'\n' || b == 0)
        };
        if self.key_header.as_deref().is_some_and(bad) {
            return Err("the key header's name is not a header name".to_owned());
        }
        if let Some((name, _)) = self
            .headers
            .iter()
            .find(|(name, value)| bad(name) || bad(value))
        {
            return Err(format!("header {name:?} is empty or contains a line break"));
        }
        Ok(())
    }
}

/// A run number derived from the clock and the process id, so that it differs between runs.
fn fresh_run() -> u64 {
    let nanos = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |d| d.as_nanos() as u64);
    nanos.rotate_left(20) ^ u64::from(std::process::id()).rotate_left(48)
}
