//! Tests the recovery driver with simulated disks and an in-memory log: startups, restarts,
//! restores and crashes.
#![allow(clippy::unwrap_used)]

mod rig;

mod log;

mod replay;

mod copies;

mod doubtful;

mod quarantine;

mod refusals;

mod resume;

mod killed;

#[cfg(feature = "mutations")]
mod mutations;

use std::rc::Rc;

use ankusa_wal::{HookId, Host, Seq};

use crate::apply::{Applied, Batch};
use crate::boot::{Options, Refusal};
pub(crate) use rig::draft;
use rig::*;
