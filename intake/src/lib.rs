//! The intake log: a partition of a replicated topic that holds the second durable copy of each
//! hook.
//!
//! This crate has the record format ([`record`]), the interface of every adapter ([`log`]), a log in files
//! ([`memory`]) and the rules for a topic's settings ([`verify`]). It needs no client library. The adapters for Kafka
//! and JetStream are in `intake/brokers`.
//!
//! An adapter makes one attempt per publish. Retries and the breaker belong to the caller. An adapter never
//! interprets a record's value, and never creates, changes or deletes a topic.
//!
//! A [`log::Publisher`] runs on a reactor core and never blocks it. All other requests run on
//! background threads.

pub mod attempts;
pub mod log;
pub mod memory;
pub mod queue;
pub mod record;
pub mod verify;

mod ask;
mod replay;

pub use ask::{Answering, FedReplay, Feed, question, stream, wait_for};
pub use log::{
    Answer, AskError, Asked, Bounds, Chunk, Class, Confirm, Failure, From, IntakeLog, Outgoing,
    PermanentAbout, ProgressRecord, Publisher, Readiness, Replay, ReplayRequest, Replayed,
    SkippedNewer, partition_of,
};
pub use record::sinks::{SinksOf, WantedSinks, write_sinks};
pub use record::{Kind, RecordHead, Skip};
pub use replay::{Chunker, gap_chunk, gap_start};
pub use verify::{Expected, Finding, Verified};
