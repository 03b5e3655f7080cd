//! The dual commit of a shard as its providers and its consumers see it: the real pipeline, desk,
//! committer, store and dispatch on a simulated disk, over a log that does what the test says.

#![allow(clippy::unwrap_used)]

mod ack;
mod fed;
mod fleet;
mod given_up;
mod log_lost;
mod marks;
mod outlasting;
mod random;
mod reconcile;
mod refused;
mod rig;
mod script;
mod with_valkey;
