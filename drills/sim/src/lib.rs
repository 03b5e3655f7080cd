//! A deterministic simulation of the node's real code on a simulated disk, clock, client and sinks.
//!
//! A run uses one thread, and its seed determines every choice: the requests, the sinks' behavior, the disk
//! faults, the task order, the power cuts and the writes that survive them. The ingest pipeline, claims,
//! commit, shards, stores and dispatch are the production code. The sockets (requests go directly to the
//! pipeline's handler), the channels between cores (`wire`), the sinks (`sinks`), the disk and the
//! scheduler are replaced.
//!
//! [`book`] records responses and deliveries. [`judge`] compares them, and shares no code with the node.
//! [`run`] runs one seed. [`enumerate`] fails every operation in turn and cuts the power at every flush.
//! `ankusa-drills mutations` checks that deliberate bugs are detected.
//!
//! Each seed has its own world on an ordinary thread. A *life* is one run of the node process, from its start
//! to its stop or crash.

pub mod book;
pub mod enumerate;
pub mod judge;
pub mod run;
pub mod sweep;

mod archive;
mod client;
mod damage;
mod dual;
pub mod envelope;
mod faults;
mod finish;
mod lives;
mod log;
mod medium;
mod node;
mod operations;
pub mod requests;
mod rows;
mod sinks;
mod trace;
mod weather;
mod wire;

pub use book::{Kind, Violation};
pub use run::{Plan, Report, run_seed};
