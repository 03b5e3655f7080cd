//! Responses of replay jobs and purges.
//!
//! A *replay job* queues hooks for delivery again at a limited rate, and continues in the background. A *purge* deletes
//! dead letters or quarantined hooks, and a *cancellation* turns waiting deliveries into dead letters.

use serde_json::{Map, Value};

use super::Names;

responses! {
    /// The result of retrying dead letters.
    pub struct Retried {
        /// The dead letters that are due again.
        pub retried: u64,
    }

    /// One page of the replay jobs.
    pub struct Replays {
        /// Newest first.
        pub items: Vec<Replay>,
        /// The `cursor` of the next page; null at the end.
        pub next: Option<String>,
    }

    /// A job that queues hooks for delivery again, at a limited rate.
    pub struct Replay {
        /// The job id.
        pub id: String,
        /// Where the job takes its hooks from: the dead letters, the quarantine, the archive, or a search in the
        /// history.
        #[schemars(extend("enum" = ["dlq", "quarantine", "archive", "events"]))]
        pub kind: String,
        /// `running` if the job runs in any shard, or else `paused` if it is paused in any. Otherwise it has ended.
        #[schemars(extend("enum" = ["running", "paused", "done", "cancelled"]))]
        pub state: String,
        /// Why it is paused: `operator`, `deliveries_keep_dying` or `restored`.
        pub reason: Option<String>,
        /// The tenant, source and sink.
        #[serde(flatten)]
        pub names: Names,
        /// The filters of the request.
        pub filter: Map<String, Value>,
        /// 65535 stands for `auto`.
        pub per_second: u16,
        /// When the job was started, in milliseconds since 1970.
        pub started_at: u64,
        /// When its state or progress last changed, in milliseconds since 1970.
        pub updated_at: u64,
        /// When the job ended, in milliseconds since 1970. Null until then.
        pub finished_at: Option<u64>,
        /// Why the last step failed. The job retries it.
        pub error: Option<String>,
        /// True if the search of the job could not examine some hooks, so that it may have missed matches.
        pub incomplete: bool,
        /// The sum of `moved`, `duplicates`, `mismatches` and `skipped`.
        pub scanned: u64,
        /// The hooks that were queued for delivery.
        pub moved: u64,
        /// The hooks that left the quarantine without a delivery, because their event was already accepted.
        pub duplicates: u64,
        /// The hooks that were not queued because they are mismatches. A release keeps them as dead letters. For the
        /// kind `dlq`, only a dry run counts them.
        pub mismatches: u64,
        /// The selected hooks that the job has left where they are, for example because their sink is no longer
        /// configured.
        pub skipped: u64,
        /// The states of the job's parts. Each part runs in one shard.
        pub shards: ReplayShards,
    }

    /// The number of shards in each state.
    pub struct ReplayShards {
        /// Shards in which the job is running.
        pub running: usize,
        /// Shards in which the job is paused.
        pub paused: usize,
        /// Shards in which the job has reached its end.
        pub done: usize,
        /// Shards in which the job was cancelled before its end.
        pub cancelled: usize,
    }

    /// What a replay job would do. No job was started.
    pub struct DryRun {
        /// Always true.
        pub dry_run: bool,
        /// Where the job would take its hooks from.
        #[schemars(extend("enum" = ["dlq", "quarantine", "archive", "events"]))]
        pub kind: String,
        /// The hooks that the job would queue for delivery.
        pub matched: u64,
        /// The selected hooks that the job would leave where they are.
        pub skipped: u64,
        /// The mismatches that the job would leave out, because the request names neither their IDs nor their status.
        /// They are in no other count. A release finds its mismatches only when it runs.
        pub mismatches: u64,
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

    /// The result of one request to delete dead letters.
    pub struct DeadLetterPurge {
        /// Dead letters deleted by this request.
        pub purged: u64,
        /// The dead letters that this request has selected. It equals `purged`, except in a dry run.
        pub matched: u64,
        /// The mismatches that were left out, because the request has neither `ids` nor the `status` `mismatch`.
        pub mismatches: u64,
        /// The `cursor` with which to continue; null at the end.
        pub next: Option<String>,
    }

    /// The result of one request to turn waiting deliveries into dead letters.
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
        /// The `cursor` with which to continue; null at the end.
        pub next: Option<String>,
    }

    /// The result of one request to delete quarantined hooks.
    pub struct QuarantinePurge {
        /// The hooks that this request has deleted.
        pub deleted: u64,
        /// Their stored size.
        pub bytes: u64,
        /// True if further hooks may match. Repeat the request to delete them.
        pub more: bool,
    }
}
