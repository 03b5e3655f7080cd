//! Tests of dispatch: each component alone, and the scheduler against a naive model.
#![allow(clippy::unwrap_used)]

mod auto;
mod catching_up;
mod consumers;
mod driving;
mod failures;
mod failures_rig;
mod fairness;
mod layers;
mod limited;
mod model;
mod node_limits;
mod pacing;
mod pacing_rig;
mod parts;
mod stalls;
mod stored;

use std::cell::RefCell;
use std::collections::HashMap;

use ankusa_wal::SinkNo;
use ankusa_wal::state::RowId;

use super::{LaneState, RetryPolicy};
use crate::dispatch::scheduler::RowFacts;
use crate::dispatch::scheduler::Rows;
use crate::dispatch::scheduler::lanes::LaneConfig;
use crate::dispatch::scheduler::lanes::TenantNo;

/// A fake store that returns the row facts that a test has put in it.
#[derive(Default)]
pub(super) struct Table(pub(super) RefCell<HashMap<u32, RowFacts>>);

impl Table {
    pub(super) fn put(&self, row: u32, sink: u16, bytes: u32) {
        let facts = RowFacts {
            sink: SinkNo(sink),
            bytes,
            attempts: 0,
        };
        self.0.borrow_mut().insert(row, facts);
    }
}

impl Rows for Table {
    fn facts(&self, row: RowId) -> Option<RowFacts> {
        self.0.borrow().get(&row.0).copied()
    }
}

pub(super) fn live(tenant: u32) -> LaneState {
    LaneState::Live(LaneConfig {
        tenant: TenantNo(tenant),
        concurrency: 32,
        retry: RetryPolicy::default(),
        paused: false,
    })
}
