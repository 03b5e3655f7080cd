//! Duplicate detection: extracts the provider's event key from a request, hashes it, and tracks
//! which hook holds each key ([`claims`]).
//!
//! A request without a usable key has no key and becomes a new hook. It never gets an empty or
//! shared key, because the second of two events under one key would be lost. A key that is too
//! long, or that a header cannot carry unchanged, is replaced by its SHA-256. The hash is stored on
//! disk, so its definition never changes.
//!
//! May import: `config` and the modules below it.

mod body;
pub mod claims;
mod computed;
mod extract;
pub(crate) mod fleet;
mod hash;
mod hashed;
mod plan;
#[cfg(test)]
mod tests;
pub(crate) mod window;

pub(crate) use body::{Chunks, expansion_limit, is_gzip};
pub use extract::MissingKey;
pub use hash::{DEDUPE_HASH_BYTES, dedupe_hash};
pub(crate) use hashed::HashedKeys;
pub use plan::{DedupeKey, Extraction, KeyPlan, idempotency_key, write_idempotency_key};
pub(crate) use window::WindowMonitor;
