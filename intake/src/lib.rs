//! The intake log: a partition of a replicated topic that holds the second durable copy of each
//! hook.
//!
//! This crate has the record format ([`record`]), the interface of every adapter ([`log`]), the
//! adapters ([`memory`], [`jetstream`], and Kafka behind the `kafka` feature) and the rules for a
//! topic's settings ([`verify`]). Every adapter passes the tests in `tests/conformance`. The crate
//! builds on `ankusa_wal` and `ankusa_net`, and does not depend on the engine.
//!
//! [`producer`] publishes for the broker sinks, with the same client libraries.
//!
//! An adapter makes one attempt per publish, although JetStream may resend the message within that
//! attempt after a reconnect. Retries and the breaker belong to the caller. An adapter never
//! interprets a record's value, and never creates, changes or deletes a topic.
//!
//! A [`log::Publisher`] runs on a reactor core and never blocks it. All other requests run on
//! background threads.

#[doc(hidden)]
pub mod internal;
pub mod jetstream;
#[cfg(feature = "kafka")]
pub mod kafka;
pub mod log;
pub mod memory;
pub mod producer;
pub mod record;
pub mod verify;

mod ask;
mod attempts;
mod certificate;
mod compression;
mod replay;

pub use ask::{Answering, question, wait_for};
pub use log::{
    Answer, AskError, Asked, Bounds, Chunk, Class, Confirm, Failure, From, IntakeLog, Outgoing,
    PermanentAbout, Publisher, Readiness, Replay, ReplayRequest, ReplaySummary, Replayed,
    SkippedNewer, partition_of,
};
pub use record::{Kind, RecordHead, Skip};
pub use verify::{Expected, Finding, Verified};
