//! Operations that combine the layers below: reloads, erasure, redelivery from GitHub, the kinds of replay jobs,
//! test hooks, and `ankusa recover`.
//!
//! May import: `fleet` and the modules below it.

pub(crate) mod backfill;
pub(crate) mod duplicates;
pub(crate) mod erasure;
pub(crate) mod offline;
pub(crate) mod reload;
pub(crate) mod replayers;
pub(crate) mod test_hook;
