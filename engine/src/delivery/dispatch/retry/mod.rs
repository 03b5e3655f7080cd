//! What becomes of a hook after a failed attempt: when it is retried, or why it is a dead letter. Pure.

pub mod backoff;
pub(crate) mod dead_code;
pub(crate) mod decide;
pub(crate) mod outage;
pub mod verdict;
