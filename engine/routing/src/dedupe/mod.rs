//! Extracts the provider's event key from a request. `ankusa_commit::claims` tracks which hook holds each key.
//!
//! A request without a usable key has no key and becomes a new hook. It never gets an empty or
//! shared key, because the second of two events under one key would be lost. A key that is too
//! long, or that a header cannot carry unchanged, is replaced by its SHA-256.

mod body;
mod computed;
mod extract;
mod hashed;
mod plan;
#[cfg(test)]
mod tests;

pub(crate) use body::expansion_limit;
pub use body::{Chunks, is_gzip};
pub use extract::MissingKey;
pub use hashed::HashedKeys;
pub(crate) use plan::Extraction;
pub use plan::{DedupeKey, KeyPlan, MISMATCH_PART, idempotency_key, write_idempotency_key};
