//! Connects the storage engine to the sockets, on one thread for each core.
//!
//! A *core* is a thread with its own executor, listener and shards. A *shard* is a WAL with its committer, and with
//! the dispatcher that schedules its deliveries. [`ingest`] turns a request into a commit and a response. [`shard`]
//! assembles a shard. [`log`] opens the node's intake log, which has the second copy of each hook in `dual` mode.
//!
//! A *service*, such as the backups or the archive, sees a core through [`Core`], and cannot start, stop or
//! reconfigure it. Only the code that runs the core has its [`Control`]. A core knows no service. Each service owns
//! its state, keeps what belongs to one core in a [`PerCore`], and gets the handles of other services as arguments.
//!
//! # Threads
//!
//! Another thread reaches a core by sending it a [`Message`], and [`ask`] also waits for the answers. [`NodeState`]
//! has the limits that the cores share. Blocking work runs on other threads: the requests of the intake log's client,
//! and the writes of the store's node-wide metadata.

#![warn(unreachable_pub, clippy::print_stderr)]

pub mod ask;
mod context;
mod control;
mod direct;
mod fetch;
mod flag;
pub mod ingest;
pub mod log;
mod message;
mod node_state;
mod outside;
mod per_core;
mod reload;
pub mod shard;
mod share;

pub use context::Core;
pub use control::{Control, CoreParts};
pub use direct::Direct;
pub use fetch::{FetchError, Outbound};
pub use flag::Flag;
pub use message::{Event, Message};
pub use node_state::NodeState;
pub use outside::Outside;
pub use per_core::PerCore;
pub use reload::{Place, Prepared, ReloadNo, Round};
pub use share::body_bytes_held_max;
