//! Decides which node of a fleet tells a sink about a problem that several nodes have.
//!
//! The node with the lowest ID that has the problem raises it, and the others adopt that event. It is
//! cleared when none of them has it any more. A node that does not answer counts as having raised
//! nothing, and delays the clearing for about a minute.
//!
//! To *adopt* an event is to record it as sent, without sending it. This file does no I/O, and runs on core 0.

use serde::{Deserialize, Serialize};

/// What a node has told a sink about a problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Notification {
    /// How far the node is with telling the sink about the problem.
    pub stage: NotificationStage,
    /// True if the problem is an error, and false if it is a warning.
    pub is_error: bool,
    /// The `data.node` of its events.
    pub node: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NotificationStage {
    Pending,
    Sending,
    Raised,
    Clearing,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Turn {
    Send,
    Wait,
    /// Send nothing, because the node with this name has already raised the problem.
    Adopt(String),
    /// Send nothing, because another node will clear the problem.
    Forget,
}

/// Decides what this node does with its pending event `own`. `others` are the notifications of other nodes about
/// the same problem, each with whether that node has a lower ID. `was_raised` is set if the sink already knows the
/// problem, perhaps with another severity.
pub(super) fn turn(own: &Notification, was_raised: bool, others: &[(bool, &Notification)]) -> Turn {
    use NotificationStage::{Clearing, Pending, Raised, Sending};
    // A paging service matches an all-clear to its alert by `data.node`. Once this node has raised the problem, only
    // the notifications with the same `data.node` therefore concern the same alert.
    let related = others
        .iter()
        .filter(|(_, other)| !was_raised || other.node == own.node);
    if own.stage == Clearing {
        // The holders are the other nodes that have the alert open with at least this severity. This node leaves the
        // all-clear to a holder with a lower ID or a higher severity, and waits for any other holder.
        let holders = Vec::from_iter(
            related.filter(|(_, other)| other.stage != Pending && other.is_error >= own.is_error),
        );
        return match holders
            .iter()
            .any(|(is_lower, other)| *is_lower || other.is_error != own.is_error)
        {
            true => Turn::Forget,
            false if holders.is_empty() => Turn::Send,
            false => Turn::Wait,
        };
    }
    let mut turn = Turn::Send;
    for (is_lower, other) in related.filter(|(_, other)| other.is_error == own.is_error) {
        match (other.stage, is_lower) {
            (Raised, _) => return Turn::Adopt(other.node.clone()),
            (Sending, _) | (Pending, true) => turn = Turn::Wait,
            (Pending, false) | (Clearing, _) => {}
        }
    }
    turn
}

#[cfg(test)]
mod tests {
    use super::NotificationStage::{Clearing, Pending, Raised, Sending};
    use super::*;

    #[test]
    fn a_node_is_silent_only_if_another_sends_the_same_event() {
        for (stage, is_lower, other, expected) in [
            (Pending, true, (Pending, true, "a"), Turn::Wait),
            (Pending, false, (Pending, true, "c"), Turn::Send),
            (Pending, false, (Sending, true, "c"), Turn::Wait),
            (Pending, false, (Raised, true, "c"), Turn::Adopt("c".into())),
            (Pending, true, (Raised, false, "a"), Turn::Send),
            (Pending, true, (Clearing, true, "a"), Turn::Send),
            (Clearing, true, (Clearing, true, "b"), Turn::Forget),
            (Clearing, false, (Raised, true, "b"), Turn::Wait),
            (Clearing, true, (Raised, false, "b"), Turn::Send),
            (Clearing, true, (Raised, true, "a"), Turn::Send),
        ] {
            let [own, other] =
                [(stage, true, "b"), other].map(|(stage, is_error, node)| Notification {
                    stage,
                    is_error,
                    node: node.into(),
                });
            assert_eq!(
                turn(&own, stage == Clearing, &[(is_lower, &other)]),
                expected,
                "{own:?} {other:?}"
            );
        }
    }
}
