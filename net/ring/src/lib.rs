//! A core's own io_uring for sockets and WAL files, and the tasks that use it.
//!
//! Each turn of glommio's reactor takes several system calls, and a hook needs about six turns. After
//! [`install`], one glommio task runs the tasks that [`spawn`] starts, and submits their I/O with one system
//! call per turn. It returns to glommio only ten times a second, so everything on the core should run in
//! these tasks, with this crate's [`Timer`]. A future that needs glommio goes through [`with_glommio`].
//!
//! Where io_uring is unavailable, an [`EpollCore`] runs the same tasks on epoll and a few disk threads.
//!
//! Without a ring, and in glommio's own tasks, the sockets, timers and task functions use glommio.
//!
//! The crate serves the other crates of this workspace. It can change in any release.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod accept;
mod disk_threads;
mod driver;
mod epoll;
pub mod executor;
mod idle;
mod job_thread;
mod kernel;
mod requests;
mod sockets;
mod stream;
mod tasks;
pub mod testing;
mod timers;
mod uring;

pub use driver::{EpollCore, Ring, install, is_epoll, probe_ring, reactor_turn, with_glommio};
pub use job_thread::{JobThread, NotQueued};
pub use kernel::{ClockId, Unavailable, clock_us};
pub use stream::TcpStream;
pub use tasks::{Class, lock, must_yield, run_detached, spawn, yield_if_needed};
pub use timers::{Timer, sleep};
pub use uring::probe_io_uring;

#[cfg(test)]
mod tests;
