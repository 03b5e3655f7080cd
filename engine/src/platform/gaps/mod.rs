//! Gaps: the periods in which an event may not have been stored.

mod cause;

pub(crate) use cause::Cause;
