//! Operations that combine the layers below: the kinds of replay jobs, and `ankusa recover`.
//!
//! May import: `fleet` and the modules below it.

pub mod offline;
pub(crate) mod replayers;
