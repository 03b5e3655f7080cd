//! Fuzz targets for the parsers of external input.
//!
//! Each module has a `check` function that panics if an input violates one of its properties. `drills/fuzzing/fuzz`
//! searches for such inputs, and this crate's tests run the saved ones in `corpus/` without a fuzzer.
//! Expected results never come from the code under test. A target either parses the input again with a
//! simpler parser, or builds the input from the expected result.
//!
//! The targets run in one thread, open no socket and write no file.

pub mod config;
pub mod dedupe;
pub mod dedupe_body;
pub mod http;
pub mod jwt;
pub mod manifest;
mod memory;
pub mod provider;
pub mod proxy;
pub mod record;
mod response;
mod screening;
pub mod signature;
pub mod wal_frame;
pub mod wal_open;

/// A fuzz target.
pub struct Target {
    /// The target's name, which is also its directory in `corpus/`.
    pub name: &'static str,
    /// Panics if the input violates a property.
    pub check: fn(&[u8]),
}

/// All targets.
pub const TARGETS: &[Target] = &[
    target("certificate", provider::check_certificate),
    target("config", config::check),
    target("dedupe", dedupe::check),
    target("dedupe_body", dedupe_body::check),
    target("http", http::check),
    target("jwt", jwt::check),
    target("key_set", jwt::check_key_set),
    target("manifest", manifest::check),
    target("proxy", proxy::check),
    target("provider", provider::check),
    target("record", record::check),
    target("response", response::check),
    target("signature", signature::check),
    target("wal_frame", wal_frame::check),
    target("wal_open", wal_open::check),
];

const fn target(name: &'static str, check: fn(&[u8])) -> Target {
    Target { name, check }
}

/// Finds a target by name.
pub fn find(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}

#[cfg(test)]
mod tests;
