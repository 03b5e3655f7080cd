//! The node-wide facts of a store, as recovery reads and changes them.

use ankusa_recovery::port::{NodeState, PortError, Stamp};
use ankusa_wal::data_dir::StoreFacts;
use ankusa_wal::host::LocalFuture;

/// Storage for the node-wide facts of a store. A change is durable when its future completes.
pub trait Facts {
    /// The current facts.
    fn state(&self) -> NodeState;

    /// Persists the fields that are set in `stamp`.
    fn stamp(&self, stamp: Stamp) -> LocalFuture<Result<(), PortError>>;

    /// Adds empty shards until there are `shards`.
    fn grow(&self, shards: u16) -> LocalFuture<Result<(), PortError>>;
}

/// Converts the metadata to the form that the recovery driver uses.
pub fn node_state(facts: &StoreFacts) -> NodeState {
    NodeState {
        node: facts.intake_node.clone(),
        partition: facts.intake_partition,
        log: facts.intake_log.clone(),
        origin: facts.origin,
        incarnation: facts.incarnation,
        gave_up: !facts.gave_up.is_empty(),
    }
}

/// Sets the facts that `stamp` has a value for.
pub fn apply_stamp(facts: &mut StoreFacts, stamp: &Stamp) {
    let Stamp {
        node,
        partition,
        log,
        incarnation,
        origin,
        healed,
    } = stamp.clone();
    facts.intake_node = node.or(facts.intake_node.take());
    facts.intake_partition = partition.or(facts.intake_partition);
    facts.intake_log = log.or(facts.intake_log.take());
    facts.incarnation = incarnation.unwrap_or(facts.incarnation);
    facts.origin = origin.unwrap_or(facts.origin);
    if healed {
        facts.gave_up.clear();
    }
}
