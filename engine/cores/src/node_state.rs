//! The state that all cores of one node share. The main thread creates it before the cores start.
//!
//! It has only what the cores themselves need. A service, such as the backups, owns its state.

use std::sync::{Arc, OnceLock};

use ankusa_config::Config;
use ankusa_limits::budget::Headroom;
use ankusa_routing::order::NodeOrder;
use ankusa_runtime::gaps::Gaps;
use ankusa_runtime::system::System;

use super::share::NodeLimits;

/// The threads and clocks of a node, its limits, and its record of the periods in which it may have missed events.
pub struct NodeState {
    pub(crate) system: System,
    pub(crate) limits: NodeLimits,
    /// The order of deliveries across shards. It is set when the number of shards is known, to `None` if there is
    /// only one.
    pub(crate) order: OnceLock<Option<Arc<NodeOrder>>>,
    pub(crate) gaps: Arc<Gaps>,
}

impl NodeState {
    /// Creates the state of a node with this many shards.
    pub fn new(system: System, config: &Config, shards: usize, gaps: Arc<Gaps>) -> NodeState {
        NodeState {
            system,
            limits: NodeLimits::new(config, shards),
            order: OnceLock::new(),
            gaps,
        }
    }

    /// Starts threads and tells the time, also in a simulation.
    pub fn system(&self) -> &System {
        &self.system
    }

    /// The periods in which the node may have missed events.
    pub fn gaps(&self) -> &Arc<Gaps> {
        &self.gaps
    }

    /// The limits that the shards share.
    pub fn budgets(&self) -> &Arc<ankusa_limits::budget::Budgets> {
        &self.limits.budgets
    }

    /// Tells background work whether it may use more disk space or memory.
    pub fn headroom(&self) -> &Arc<Headroom> {
        &self.limits.budgets.headroom
    }
}
