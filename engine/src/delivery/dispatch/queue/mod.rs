//! Where a row waits: behind its group, for its due time, for its turn, or for the end of its lease.

pub(crate) mod demand;
pub(crate) mod lease;
pub(crate) mod links;
pub(crate) mod ready;
pub(crate) mod row_key;
pub(crate) mod sequence;
pub(crate) mod shared_order;
pub(crate) mod turns;
pub(crate) mod wheel;
