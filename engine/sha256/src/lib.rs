//! Computes the SHA-256 and HMAC-SHA256 of several messages at once.
//!
//! One SHA-256 cannot use vector instructions, but independent messages can: each takes one *lane* of the
//! registers. A *kernel* advances all its lanes by one block per *step*. A [`Batch`] collects messages, and the
//! [`Method`] that [`Method::fastest`] has measured decides which of them aws-lc hashes faster.
//!
//! No branch and no memory address depends on the content of a message or a secret, only on their lengths.
//!
//! The crate serves the other crates of this workspace. It can change in any release.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod batch;
mod kernel;
mod method;
mod scheduler;

pub use batch::{Batch, Input};
pub use method::Method;

/// A SHA-256 or an HMAC-SHA256.
pub type Digest = [u8; 32];

const BLOCK_BYTES: usize = 64;

type Block = [u8; BLOCK_BYTES];

#[cfg(test)]
mod tests;
