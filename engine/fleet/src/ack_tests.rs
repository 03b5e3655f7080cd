//! Tests a shard's dual commit as providers and consumers see it. The real pipeline, claims,
//! committer, store and dispatcher run on a simulated disk and a scripted log.

#![allow(clippy::unwrap_used)]

mod ack;
mod fleet;
mod given_up;
mod kept;
mod log_lost;
mod long_outage;
mod marks;
mod random;
mod reconcile;
mod refused;
mod republish;
mod rig;
mod script;
mod with_valkey;
