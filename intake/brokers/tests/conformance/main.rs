//! The cases that every adapter must pass, and the tests of each adapter against its servers.
//!
//! Tests that need servers are ignored by default. Select them with `--ignored` and a module name:
//! `with_kafka` needs `drills/kafka up separate`, and `with_nats` needs `nats-server` on `PATH`.
//! Tests in a `slow` module kill and pause servers.
#![allow(clippy::unwrap_used, missing_docs)]

mod cases;
mod driver;
mod memory;
#[cfg(feature = "kafka")]
mod mock_kafka;
#[cfg(feature = "kafka")]
mod with_kafka;
mod with_nats;
