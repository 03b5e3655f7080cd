//! Starts and observes an `ankusa` process for the node tests, the drills and the benchmarks.
//!
//! This crate depends on no product crate, so a fault in the product cannot hide itself here.
//! Callers write their own configuration and judge their own results. Every function blocks.

pub mod azurite;
pub mod backend;
pub mod elasticmq;
pub mod http;
pub mod manual;
pub mod nats;
pub mod node;
mod ports;
pub mod process;
pub mod programs;
pub mod stopped_thread;
pub mod store_proxy;
#[cfg(test)]
mod tests;
pub mod valkey;

use std::time::{Duration, Instant};

pub use ports::free_address;

/// Calls `probe` until it returns a value. Returns `None` after `timeout`.
pub fn poll<T>(timeout: Duration, mut probe: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + timeout;
    loop {
        let found = probe();
        if found.is_some() || Instant::now() >= deadline {
            return found;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}
