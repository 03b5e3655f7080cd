//! The responses of the backfill routes. A *backfill* asks GitHub to send again the deliveries that never succeeded.

responses! {
    /// The state of a source's backfill, which asks GitHub to send failed deliveries again.
    pub struct Backfill {
        /// Whether the source has `backfill`.
        pub enabled: bool,
        /// The time from which the next automatic run looks for failed deliveries. Null for the whole window.
        pub position: Option<u64>,
        /// The GUIDs of the events that reached `max_attempts`, at most 1000.
        pub given_up: Vec<String>,
        /// The rest of a pause that GitHub asked for, or 0.
        pub paused_ms: u64,
        /// The last automatic run that ended since the node started.
        pub last: Option<BackfillRun>,
        /// The last run that was started through this API.
        pub manual: Option<BackfillRun>,
    }

    /// One search for failed deliveries at GitHub, and the redeliveries that it requested.
    pub struct BackfillRun {
        /// When the run began, in milliseconds since 1970.
        pub began_at: u64,
        /// The start of the period that the run examines, in milliseconds since 1970.
        pub since: u64,
        /// Whether the run only lists the failed events, and requests no redelivery.
        pub dry_run: bool,
        /// False while the run is in progress.
        pub ended: bool,
        /// Delivery attempts in the period.
        pub examined: u64,
        /// Whether the period has more attempts than one run examines.
        pub truncated: bool,
        /// Events without a successful attempt.
        pub failed: u64,
        /// The oldest 100 of them.
        pub events: Vec<BackfillEvent>,
        /// Redeliveries that GitHub accepted.
        pub requested: u64,
        /// Redeliveries that GitHub refused.
        pub refused: u64,
        /// Why the run ended early.
        pub error: Option<String>,
    }

    /// An event that GitHub has never delivered successfully.
    pub struct BackfillEvent {
        /// The value of `X-GitHub-Delivery`.
        pub guid: String,
        /// GitHub's ID of the attempt. It is a string because it can exceed 2^53.
        pub delivery_id: String,
        /// The time of the oldest attempt that the run found, in milliseconds since 1970.
        pub attempted_at: u64,
    }
}
