//! Operations that span several of a node's services, and that the admin API, the commands or the main thread start.
//!
//! Tasks on the cores run four of them. [`erasure`] permanently removes hooks and their bytes. [`backfill`] asks GitHub
//! to send failed deliveries again. [`duplicates`] retries the dead letters of a hook that its provider has resent.
//! [`replayers`] connects each kind of replay job to its implementation.
//!
//! The others block. [`reload`] reads a changed configuration on the main thread, and prepares it on each core.
//! [`offline`] recovers a stopped store. [`test_hook`] builds and sends a test request. Before a node starts,
//! [`hidden_store`] and [`tryout`] check that it is about to use the intended data directory.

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
