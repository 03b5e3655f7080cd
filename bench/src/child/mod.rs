//! The child processes of a benchmark: the node, or this program in a server role.
//!
//! In a server role, this program prints `listening <address>` when it is ready. A child dies with the
//! benchmark, and is killed when it is dropped. Its CPU time is read from `/proc/<pid>/stat`.

mod node;
mod process;

pub use node::{IntakePlan, Node, NodePlan, SinkPlan, get};
pub use process::{Child, ChildError, ThreadTimes, cpu_time, thread_times};
