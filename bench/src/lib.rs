//! The load generator and the benchmarks behind the figures in `docs/internals/benchmarks.md`.
//!
//! `sizing` is the command `report`, and each other benchmark is a module named after its command.
//! They share the HTTP client (`load`), minimal servers
//! (`bare`, `sink`), child processes (`child`), the host description (`hostfacts`) and the output
//! (`report`, `plot`).
//!
//! Load and server never share a core unless the report says so. Ratios come from interleaved rounds of one
//! run, and a report contains only what that run measured. Checking correctness is left to the drills,
//! except that `host-loss` fails if a hook is missing. None of this code runs inside the node.

#![allow(
    clippy::disallowed_methods,
    reason = "the node runs in another process"
)]

mod args;
pub mod bare;
pub mod child;
pub mod cli;
mod concurrency;
pub mod device;
mod engines;
pub mod gate;
pub mod hostfacts;
pub mod ingest;
pub mod intake;
pub mod load;
pub mod lone;
pub mod measure;
pub mod memory;
pub mod peers;
mod pipeline;
pub mod plot;
pub mod report;
pub mod sink;
mod sizing;
pub mod sys;
pub mod wal;

// Not called. With the same features as the node, one release build serves both.
use ankusa_engine as _;
