//! The callbacks and errors of a load run.

use std::io;

/// Callbacks for the start and end of the measured window. They run on the load thread and must be fast.
pub trait Probe {
    /// The connections are open, and the warm-up begins.
    fn connected(&mut self) {}
    /// The warm-up is over.
    fn window_opens(&mut self) {}
    /// The window is over. Responses to its last requests may still arrive.
    fn window_closes(&mut self) {}
}

/// A probe that does nothing.
pub struct NoProbe;

impl Probe for NoProbe {}

/// Why a run failed.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The plan is invalid.
    #[error("bad load plan: {0}")]
    Plan(String),
    /// The target does not accept connections.
    #[error("cannot connect to {target}: {source}")]
    Connect {
        /// The address tried.
        target: std::net::SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The ledger or the poller failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
}
