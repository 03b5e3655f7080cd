//! Fault-injection tests (drills) of the real binary, and a deterministic simulation of the node.
//!
//! Every live drill has the same parts: a client that records its requests and responses ([`ledger`]), a sink
//! that records deliveries ([`sink`]), a node under faults ([`node`]), and an oracle that compares the
//! records ([`oracle`]). The oracle shares no code with the node. Most drills have a negative control: a run
//! with a deliberate bug that must fail, to show that the drill can detect it.
//!
//! Nothing here runs on a reactor core. The drills use ordinary threads and blocking sockets.

#![allow(
    clippy::disallowed_methods,
    reason = "the node runs in another process"
)]

pub mod again;
pub mod all;
pub mod client;
pub mod cores;
pub mod disk;
pub mod dm;
pub mod dual;
pub mod fleet;
pub mod held;
pub mod kill;
pub mod ledger;
pub mod mutations;
pub mod node;
pub mod oracle;
pub mod power;
mod relay;
pub mod rng;
pub mod shutdown;
pub mod sink;
pub mod sync_mode;

pub use ankusa_sim as sim;
pub use ankusa_sim::envelope;

// Not called. The feature `mutations` builds the node with its deliberate bugs.
use ankusa_engine as _;
