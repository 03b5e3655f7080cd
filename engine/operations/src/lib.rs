//! What the admin API, the commands and the node's main thread share: the [`api`]'s response types, the report's
//! [`verdict`], [`reload`]s, [`erasure`], redelivery from GitHub, the kinds of replay jobs, test hooks, and
//! `ankusa recover` ([`offline`]).
//!
//! A reload and `ankusa recover` block, and run on the main thread. The other operations are tasks on the cores.

#![warn(unreachable_pub, clippy::print_stderr)]

pub mod backfill;
pub mod duplicates;
pub mod erasure;
pub mod hidden_store;
pub mod offline;
pub mod reload;
pub mod replayers;
pub mod test_hook;
pub mod tryout;
