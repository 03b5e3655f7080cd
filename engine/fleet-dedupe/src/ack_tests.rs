//! Tests the responses that providers get when a half of the dual commit fails, with dedupe keys on the node and in Redis.
//! The real pipeline, engine and dispatcher run on a simulated disk and a scripted log.

#![allow(clippy::unwrap_used)]

mod ack;
mod fleet;
mod kept;
mod reconcile;
mod refused;
mod rig;
mod with_valkey;
