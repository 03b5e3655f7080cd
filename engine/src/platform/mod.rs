//! Process-level facilities: executors, the message mesh between cores, node-wide budgets, token
//! buckets, logging, metrics and exit codes.
//!
//! May import: no other module of this crate.

pub(crate) mod advice;
pub(crate) mod backoff;
pub mod budget;
pub(crate) mod build;
pub(crate) mod directory_store;
pub(crate) mod disk;
pub(crate) mod element_id;
pub(crate) mod escape;
pub mod exit;
pub(crate) mod flag_file;
pub(crate) mod gaps;
pub(crate) mod hasher;
pub(crate) mod http_client;
pub(crate) mod io_task;
pub(crate) mod logging;
pub(crate) mod mesh;
pub mod metrics;
mod mounts;
pub(crate) mod names;
pub(crate) mod objects;
mod parallel;
pub(crate) mod pool;
pub(crate) mod random;
pub(crate) mod recent_hooks;
pub mod runtime;
pub(crate) mod share;
pub(crate) mod states;
pub(crate) mod system;
pub(crate) mod tls_errors;
pub(crate) mod token_bucket;
pub(crate) mod trusted_time;
