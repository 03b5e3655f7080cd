//! Responses about the nodes of a fleet.
//!
//! A *fleet* is the nodes that share a backup store, to which each writes a heartbeat. In a *rescue*, a running node
//! copies the undelivered hooks of a lost one. The *settings log* carries changes of settings to all nodes.

use ankusa_runtime::advice::Advice;
use ankusa_runtime::states::{PeerState, Presence, Reported, RescueState, SettingsState};

responses! {
    /// The nodes of the fleet, as the node that answers sees them.
    pub struct Nodes {
        /// The id of the node that answers.
        pub node: String,
        /// `fleet.shared`.
        pub shared: bool,
        /// The clock of the node that answers, in milliseconds since 1970.
        pub now: u64,
        /// Sorted by id.
        pub items: Vec<FleetNode>,
        /// Why the list may be outdated.
        pub error: Option<String>,
        /// Why this node may still hold hooks that were erased.
        pub erasures_error: Option<String>,
        /// Null if this node has no settings log.
        pub settings: Option<SettingsLog>,
        /// Null unless this node is retiring.
        pub retirement: Option<Retirement>,
    }

    /// The counts are those of the node's last heartbeat, or else of its newest backup.
    pub struct FleetNode {
        /// The node id.
        pub id: String,
        /// Whether the node sends heartbeats, or has left the fleet.
        #[schemars(extend("enum" = ["live", "silent", "rescued", "retired", "no_heartbeat"]))]
        pub state: Reported<PeerState>,
        /// The URL at which other nodes reach it. Null if it is not known.
        pub url: Option<String>,
        /// The release of ankusa that the node runs. Null if it is not known.
        pub version: Option<String>,
        /// How long no heartbeat has arrived, by the clock of the node that answers.
        pub silent_ms: Option<u64>,
        /// For a node without heartbeats that may have undelivered hooks, whether its backups show that it runs:
        /// `running`, `unknown` or `absent`.
        pub presence: Option<Reported<Presence>>,
        /// Whether the node has stopped cleanly.
        pub stopped: bool,
        /// Waiting deliveries, dead letters and quarantined hooks.
        pub undelivered: Option<u64>,
        /// Its deliveries that are neither finished nor dead. Null if the number is not known.
        pub waiting: Option<u64>,
        /// Its dead letters. Null if the number is not known.
        pub dead: Option<u64>,
        /// Its quarantined hooks. Null if the number is not known.
        pub quarantined: Option<u64>,
        /// The time of its newest known backup, in milliseconds since 1970.
        pub backup_at: Option<u64>,
        /// When the intake log may begin to delete records that the backup lacks.
        pub log_covers_until: Option<u64>,
        /// Whether the sources in its configuration file differ from those of most nodes.
        pub sources_differ: bool,
        /// The settings that it lacks, or in which it differs from most live nodes.
        pub settings_differ: Vec<String>,
        /// The sources with an ordered sink, as `tenant/source`, whose hooks it holds or has recently accepted.
        pub ordered_sources: Vec<String>,
        /// What it may have lost in a restore or a repair of the last day.
        pub losses: Vec<ankusa_host_loss::recent_losses::RecentLoss>,
        /// Why an object of this node in the backup store cannot be used.
        pub error: Option<String>,
        /// The rescue of this node's hooks. Null if there is none.
        pub rescue: Option<Rescue>,
    }

    /// The copying of an absent node's undelivered hooks to a running node.
    pub struct Rescue {
        /// How far the rescue has come. With `incomplete`, hooks may be missing; see `faults` and `warnings`.
        #[schemars(extend("enum" = ["waiting", "requested", "running", "complete", "incomplete", "reopened"]))]
        pub state: Reported<RescueState>,
        /// The rescuer.
        pub by: Option<String>,
        /// The hooks that the rescue has processed so far, out of `total`.
        pub copied: u64,
        /// An upper bound until the rescue has ended.
        pub total: u64,
        /// Why the rescue makes no progress.
        pub paused: Option<String>,
        /// Why hooks may be missing.
        pub faults: Vec<String>,
        /// What else may have been lost with the node. Empty once it has been accepted with `allow_gap`.
        pub warnings: Vec<String>,
        /// The hooks that the faults and warnings concern.
        pub loss: Option<ankusa_problems::Loss>,
        /// Whether the node quarantined a hook in the ten minutes before it was last seen.
        pub was_quarantining: bool,
        /// Whether the rescuer cannot read the node's intake log.
        pub lacks_log: bool,
        /// When the rescue was completed, in milliseconds since 1970. Null until then.
        pub completed_at: Option<u64>,
    }

    /// This node's position in the log through which the nodes share changes of settings.
    pub struct SettingsLog {
        /// The number of the last entry that is in effect.
        pub entry: u64,
        /// `current` if the node can read and apply the log, and otherwise the kind of fault.
        #[schemars(extend("enum" = ["current", "unavailable", "invalid", "forked"]))]
        pub state: Reported<SettingsState>,
        /// The fault as text. Null if there is none.
        pub error: Option<String>,
        /// Whether the deliveries of managed sources wait until the log has been read.
        pub deliveries_held: bool,
        /// The settings for which this node has another value than the log.
        pub conflicts: Vec<String>,
        /// The sinks that are paused on this node but not yet in the log.
        pub pending_pauses: Vec<String>,
    }

    /// The progress of a node that is leaving the fleet permanently.
    pub struct Retirement {
        /// The step that the retirement has reached.
        #[schemars(extend("enum" = ["draining", "stopping", "awaiting_rescue", "done", "failed"]))]
        pub state: String,
        /// What keeps the retirement from completing. Null if nothing does.
        pub error: Option<String>,
    }

    /// The nodes that a response with `scope=fleet` covers.
    pub struct Scope {
        /// The ids of the nodes whose answers are included.
        pub answered: Vec<String>,
        /// If this is not empty, the result is partial.
        pub unanswered: Vec<Unanswered>,
    }

    /// A node whose answer is missing from the response.
    pub struct Unanswered {
        /// The node id.
        pub node: String,
        /// Why its answer is missing. The wording can change.
        pub reason: String,
    }

    /// One node's part of the status of a fleet.
    pub struct NodeStatus {
        /// The node id.
        pub node: String,
        /// The release of ankusa that the node runs.
        pub version: String,
        /// Whether the node is ready to accept hooks.
        pub ready: bool,
        /// Ignores the problems that describe other nodes.
        pub healthy: bool,
        /// Also ignores the problems of sources and sinks.
        pub node_healthy: bool,
        /// What the loss of its host would lose, as text for people.
        pub at_risk: String,
        /// Its undelivered hooks.
        pub queue: super::Queue,
    }
}

impl Rescue {
    /// What to do if the rescue of the node `id` is incomplete.
    pub fn advice(&self, id: &str) -> Advice {
        let first = match self.lacks_log {
            true => Advice::new().run(
                "On a node in dual mode that has the same intake log, repeat the rescue",
                format!("ankusa node rescue {id}"),
            ),
            false => "Start that node if its disk is intact.".into(),
        };
        first.run(
            "If that is not possible, ask the providers to resend the events, and accept the gap",
            format!("ankusa node rescue {id} --allow-gap"),
        )
    }
}
