//! What reads bytes from outside, and what must hold whatever they are.
//!
//! One module for each reader, with one function over an input: it panics when a promise is broken.
//! `drills/fuzz` lets a fuzzer look for such an input; the tests of this crate run the kept ones
//! (`corpus/`), without any fuzzer. The properties never ask the code under test whether it is right:
//! they read the input once more in a plainer way, or make the input from what must come out.
//!
//! Runs offline, in one thread; opens no socket and writes no file.

pub mod config;
pub mod dedupe;
pub mod dedupe_body;
pub mod http;
pub mod manifest;
mod memory;
pub mod provider;
pub mod proxy;
pub mod record;
pub mod signature;
pub mod wal_frame;
pub mod wal_open;

/// A reader under test.
pub struct Target {
    /// Its name, and that of its folder in `corpus/`.
    pub name: &'static str,
    /// Panics when the input breaks a promise.
    pub check: fn(&[u8]),
}

/// Every one.
pub const TARGETS: &[Target] = &[
    target("certificate", provider::check_certificate),
    target("config", config::check),
    target("dedupe", dedupe::check),
    target("dedupe_body", dedupe_body::check),
    target("http", http::check),
    target("manifest", manifest::check),
    target("proxy", proxy::check),
    target("provider", provider::check),
    target("record", record::check),
    target("signature", signature::check),
    target("wal_frame", wal_frame::check),
    target("wal_open", wal_open::check),
];

const fn target(name: &'static str, check: fn(&[u8])) -> Target {
    Target { name, check }
}

/// The target of this name.
pub fn find(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}

#[cfg(test)]
mod tests;
