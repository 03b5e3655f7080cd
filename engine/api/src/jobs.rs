//! Responses of replay jobs and purges.

use serde_json::{Map, Value};

use super::Names;

responses! {
    pub struct Retried {
        /// The dead letters that are due again.
        pub retried: u64,
    }

    pub struct Replays {
        pub items: Vec<Replay>,
        /// The `cursor` of the next page; null at the end.
        pub next: Option<String>,
    }

    pub struct Replay {
        pub id: String,
        #[schemars(extend("enum" = ["dlq", "quarantine", "archive", "events"]))]
        pub kind: String,
        #[schemars(extend("enum" = ["running", "paused", "done", "cancelled"]))]
        pub state: String,
        /// Why it is paused: `operator`, `deliveries_keep_dying` or `restored`.
        pub reason: Option<String>,
        #[serde(flatten)]
        pub names: Names,
        /// The filters of the request.
        pub filter: Map<String, Value>,
        /// 65535 stands for `auto`.
        pub per_second: u16,
        pub started_at: u64,
        pub updated_at: u64,
        pub finished_at: Option<u64>,
        /// Why the last step failed. The job retries it.
        pub error: Option<String>,
        /// True if the search of the job could not examine some hooks, so that it may have missed matches.
        pub incomplete: bool,
        /// The sum of `moved`, `duplicates` and `skipped`.
        pub scanned: u64,
        /// The hooks that were queued for delivery.
        pub moved: u64,
        /// The hooks that left the quarantine without a delivery, because their event was already accepted.
        pub duplicates: u64,
        pub skipped: u64,
        pub shards: ReplayShards,
    }

    /// The number of shards in each state.
    pub struct ReplayShards {
        pub running: usize,
        pub paused: usize,
        pub done: usize,
        pub cancelled: usize,
    }

    pub struct DryRun {
        pub dry_run: bool,
        #[schemars(extend("enum" = ["dlq", "quarantine", "archive", "events"]))]
        pub kind: String,
        pub matched: u64,
        pub skipped: u64,
        /// The decisions that would go to the sink that decides them, or that `skip_decisions` leaves out.
        pub decisions: u64,
        /// Further dead letters that may be decisions, but could not be read in time.
        pub possible_decisions: u64,
        /// False if counting stopped at its time limit, or could not examine some hooks.
        pub complete: bool,
        /// Text for people, if hooks could reach an ordered sink after newer ones.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub order_warning: Option<String>,
    }

    pub struct DeadLetterPurge {
        /// Dead letters deleted by this request.
        pub purged: u64,
        pub matched: u64,
        pub next: Option<String>,
    }

    pub struct Cancellation {
        /// The waiting deliveries that this request has selected.
        pub matched: u64,
        /// Those that are dead letters now.
        pub cancelled: u64,
        /// Those with a running attempt or a lease. Each becomes a dead letter unless that attempt succeeds or
        /// the node restarts first.
        pub running: u64,
        /// When the newest selected hook was received. As a filter, it excludes hooks that arrive after a dry run.
        pub until: Option<u64>,
        /// In a dry run, up to 20 of each node's selected deliveries.
        pub examples: Vec<super::WaitingDelivery>,
        pub next: Option<String>,
    }

    pub struct QuarantinePurge {
        pub deleted: u64,
        pub bytes: u64,
        pub more: bool,
    }
}
