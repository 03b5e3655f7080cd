//! Tests the dual commit through [`Engine`](crate::Engine) alone, on a simulated disk and a scripted log.

#![allow(clippy::unwrap_used)]

mod clients;
mod given_up;
mod log_lost;
mod long_outage;
mod marks;
mod random;
mod republish;
mod rig;
