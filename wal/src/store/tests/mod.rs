//! Tests the store on the simulated disk: every acked hook must survive every fault.
#![allow(clippy::unwrap_used)]

mod rig;

mod lifecycle;

mod checkpoints;

mod single_checkpoint;

mod damage;

mod faults;

mod full;
mod given_up;

mod pinned;

mod scrub;

mod shared_cache;

mod shrink;

mod sink_names;

mod keyed;

mod marks;

mod tally;

mod reads;

mod unreadable;

mod adversary;

mod replayed;

mod ahead;

mod mutations;

use rig::*;
