//! The adapters of the intake log for [`jetstream`], and for Kafka behind the `kafka` feature. They implement the
//! interface of [`ankusa_intake::log`]. Every adapter passes the tests in `tests/conformance`.
//!
//! [`producer`] publishes for the broker sinks, with the same client libraries.
//!
//! JetStream may resend a message within one attempt, after a reconnect.

pub mod jetstream;
#[cfg(feature = "kafka")]
pub mod kafka;
pub mod producer;

mod certificate;
mod compression;

pub use compression::Compression;
