//! The response of `GET /v1/report`, which says whether every event of a period has arrived.
//!
//! A *gap* is a period in which an event may not have been stored, for example an outage. A *silence* is a gap in which
//! a source received no hook for longer than `expect_every_ms`. An operator *settles* a gap after dealing with it, and
//! until then it is *open*. A *stray* request has no mark of its source, such as a signature or an event type.
//! [`crate::verdict`] computes the verdicts.

use std::collections::BTreeMap;
use std::ops::Range;

use ankusa_jobs::scan::unfinished::Unfinished;
use ankusa_problems::Loss;
use ankusa_runtime::advice::Advice;
use ankusa_runtime::gaps::Cause;
use ankusa_runtime::states::Reported;

/// `delivered`: every hook has arrived. `pending`: some wait, or a part is not known. `failed`: some are dead,
/// deleted, lost or possibly lost.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    serde::Serialize,
    serde::Deserialize,
    schemars::JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[allow(
    missing_docs,
    reason = "a doc comment on a variant would turn the schema's `enum` into a `oneOf`"
)]
pub enum Verdict {
    Delivered,
    #[default]
    Pending,
    Failed,
}

/// How the events arrive that the node could not take. `provider`: its retries last long enough. `backfill`: the
/// node asks for them. `peer`: another node was running. `unknown`: the provider's retries are not known.
/// `manual`: an operator must have them resent.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    serde::Serialize,
    serde::Deserialize,
    schemars::JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[allow(
    missing_docs,
    reason = "a doc comment on a variant would turn the schema's `enum` into a `oneOf`"
)]
pub enum Resend {
    Provider,
    Backfill,
    Peer,
    Unknown,
    #[default]
    #[serde(other)]
    Manual,
}

responses! {
    /// What became of the hooks that were received in a period of whole hours.
    pub struct Report {
        /// The first millisecond of the period.
        pub since: u64,
        /// The last millisecond of the period.
        pub until: u64,
        /// When the report was begun, by the latest clock of the nodes.
        pub now: u64,
        /// The parameter of that name.
        pub before: Option<u64>,
        /// Counts before this time have been deleted.
        pub kept_since: u64,
        /// The total of all pages.
        pub requests: RequestCounts,
        /// The total of all pages.
        pub deliveries: DeliveryCounts,
        /// The periods whose counts may be wrong.
        pub inexact: Vec<InexactPeriod>,
        /// The periods in which a node accepted no hooks. Beyond 200, close ones are merged. They do not change `verdict`.
        pub down: Vec<DownPeriod>,
        /// Down periods and other gaps before this time are unknown.
        pub down_kept_since: u64,
        /// The sources that may have missed events. At most 200, the most serious first.
        pub missed: Vec<MissedEvents>,
        /// The same for the gaps that an operator has settled. They change no verdict.
        pub settled: Vec<MissedEvents>,
        /// For the sources with `expect_every_ms`. At most 1,000 for each node, the silent ones first.
        pub watched: Vec<WatchedSource>,
        /// Null if a node has too many hooks to examine.
        pub unfinished: Option<Unfinished>,
        /// The unfinished deliveries of hooks from before the period.
        pub older: OlderCounts,
        /// Requests that were dropped before they could be verified.
        pub unverified: UnverifiedCounts,
        /// Whether the hooks that were accepted in the period have been delivered.
        pub verdict: Verdict,
        /// Also covers older hooks, and the events that may have been missed. It ignores stray requests, and
        /// what has happened since `before`.
        pub strict_verdict: Option<Verdict>,
        /// What `strict_verdict` becomes if the running deliveries succeed.
        pub expected_verdict: Option<Verdict>,
        /// The main reason for `expected_verdict`, in one sentence. The wording can change.
        pub headline: String,
        /// The verdict as text. The wording can change.
        pub summary: String,
        /// At most 200, the most serious first.
        pub findings: Vec<Finding>,
        /// With `hourly`, the totals of each hour that has counts, oldest first.
        pub hours: Vec<ReportHour>,
        /// The sources that have counts, sorted by name.
        pub items: Vec<ReportSource>,
        /// The `cursor` of the next page; null at the end.
        pub next: Option<String>,
    }

    /// The gaps of one source, which are the periods in which its events may not have been stored.
    pub struct MissedEvents {
        /// `TENANT/SOURCE`.
        pub name: String,
        /// The tenant that owns the source.
        pub tenant: String,
        /// The name of the source, unique within its tenant.
        pub source: String,
        /// The verified requests that were refused and not kept.
        pub refused: u64,
        /// The gaps, oldest first. At most 10; the last can span several.
        pub periods: Vec<MissedPeriod>,
        /// How the missed events arrive, for the most serious gap.
        pub resend: Resend,
        /// What the operator should do. Empty for settled gaps. The wording can change.
        pub next_step: String,
        /// `next_step` as separate steps.
        pub advice: Advice,
        /// The causes of the gaps, each listed once.
        pub causes: Vec<Cause>,
        /// When a report of the last 24 hours no longer includes these periods.
        pub daily_until: u64,
        /// Whether a cause is known to continue. The gaps cannot be settled until it has ended.
        pub continues: bool,
        /// What a settlement would cover. Empty for settled gaps.
        pub listed: Vec<ListedGaps>,
    }

    /// The open gaps of one node and cause, or one silence.
    pub struct ListedGaps {
        /// Null for a node without backups, and for a silence.
        pub node: Option<String>,
        /// The cause that these gaps share.
        pub cause: Cause,
        /// The start of the first gap, in milliseconds since 1970.
        pub from: u64,
        /// The end of the last gap, in milliseconds since 1970.
        pub until: u64,
        /// A gap that the node records later has a higher number. Null for a silence.
        pub stamp: Option<u64>,
    }

    /// The result of recording that an operator has dealt with gaps.
    pub struct Settled {
        /// The sources whose gaps were settled.
        pub items: Vec<MissedEvents>,
        /// The sources that were left out, because a cause continues.
        pub continuing: Vec<MissedEvents>,
    }

    /// When one node has received the hooks of a source.
    pub struct WatchedSource {
        /// The tenant that owns the source.
        pub tenant: String,
        /// The name of the source, unique within its tenant.
        pub source: String,
        /// The source's setting: the longest time without a hook that is normal.
        pub expect_every_ms: u64,
        /// The periods without a hook that were longer than `expect_every_ms`.
        pub silent: Vec<MissedPeriod>,
        /// The other periods in which the node had the source, and the gaps that explain a silence.
        pub active: Vec<MissedPeriod>,
        /// `active` without those gaps.
        pub receiving: Option<Vec<MissedPeriod>>,
        /// The periods that an operator has settled.
        pub settled: Vec<MissedPeriod>,
        /// Whether the source is silent now. Null for a node that has left.
        pub is_silent: Option<bool>,
    }

    /// A period of time, such as a gap.
    pub struct MissedPeriod {
        /// The start of the period, in milliseconds since 1970.
        pub from: u64,
        /// The end of the period, in milliseconds since 1970.
        pub until: u64,
    }

    /// The unfinished deliveries of hooks from before the period.
    pub struct OlderCounts {
        /// Deliveries that are still to be made.
        pub waiting: u64,
        /// Dead letters.
        pub dead: u64,
    }

    /// Counts of the whole node, and 0 for a tenant.
    pub struct UnverifiedCounts {
        /// Unverified requests that were dropped at a limit on connections or memory, or whose handshake expired.
        pub dropped: u64,
        /// Those whose address had recently sent a verified request. They make `strict_verdict` fail.
        pub dropped_of_verified_clients: u64,
        /// TLS handshakes that failed.
        pub failed_handshakes: u64,
    }

    /// A problem that concerns hooks which the counts do not show.
    pub struct Finding {
        /// The best verdict that it allows. With `delivered`, it is only a note.
        pub verdict: Verdict,
        /// Whether it makes `strict_verdict` fail although it is a note.
        pub fails_strict: bool,
        /// Whether it keeps `strict_verdict` pending although it is a note.
        pub holds_strict: bool,
        /// The code and the subject, as in the status.
        pub id: String,
        /// Set if a node reports this about itself.
        pub node: Option<String>,
        /// The problem as text. The wording can change.
        pub message: String,
        /// Can be empty.
        pub next_step: String,
        /// `next_step` as separate steps.
        pub advice: Advice,
        /// Set if acknowledged hooks are or may be lost.
        pub loss: Option<Loss>,
    }

    /// The counts of one source in the period.
    pub struct ReportSource {
        /// `TENANT/SOURCE`.
        pub name: String,
        /// The tenant that owns the source.
        pub tenant: String,
        /// The name of the source, unique within its tenant.
        pub source: String,
        /// What became of the source's requests.
        pub requests: RequestCounts,
        /// For each count above 0 whose hooks the history has, the query of `GET /v1/events` that lists them.
        pub filters: BTreeMap<String, String>,
        /// The counts of each of its sinks.
        pub sinks: Vec<ReportSink>,
    }

    /// The counts of one sink in the period.
    pub struct ReportSink {
        /// The name of the sink, unique within its source.
        pub sink: String,
        /// What became of the deliveries to the sink.
        pub deliveries: DeliveryCounts,
        /// As for a source.
        pub filters: BTreeMap<String, String>,
    }

    /// The totals of one hour.
    pub struct ReportHour {
        /// The start of the hour.
        pub at: u64,
        /// The delivery attempts that failed in this hour, whenever their hooks were received.
        pub failed_attempts: u64,
        /// What became of the requests of this hour.
        pub requests: RequestCounts,
        /// What became of the deliveries of the hooks that were received in this hour.
        pub deliveries: DeliveryCounts,
    }

    /// The requests of a period, counted by what became of them.
    pub struct RequestCounts {
        /// New hooks, including released ones. Each element of a batch is one hook.
        pub accepted: u64,
        /// The accepted hooks that every sink's filter has skipped.
        pub skipped: u64,
        /// Requests that were recognized as a retry of an accepted event.
        pub duplicates: u64,
        /// Requests that got an error, for any reason.
        pub refused: u64,
        /// The refused requests that had passed verification. Counts that releases up to 0.6.0 have stored lack it.
        pub refused_verified: u64,
        /// The refused requests that lacked the provider's signature.
        pub refused_unsigned: u64,
        /// The other refused requests, which the provider or a stranger has sent.
        pub refused_unverified: u64,
        /// The refused requests that had no mark of their source, such as a signature or an event type.
        pub refused_stray: u64,
        /// The refused requests whose hook `on_intake_down: keep` has stored.
        pub refused_kept: u64,
        /// Requests that were put in quarantine.
        pub quarantined: u64,
        /// Quarantined requests that a rescue has copied from another node.
        pub taken_over: u64,
        /// Requests that are still in quarantine.
        pub in_quarantine: u64,
        /// Quarantined requests that were released.
        pub released: u64,
        /// Quarantined requests that were deleted after `quarantine.retention_days`.
        pub expired: u64,
        /// Those of them that had no mark of their source.
        pub expired_stray: u64,
        /// Quarantined requests that an operator has purged.
        pub purged: u64,
        /// Quarantined requests that an operator has erased.
        pub erased: u64,
        /// Quarantined requests that a retired or rescued node has left to another.
        pub handed_over: u64,
        /// Acknowledged hooks of which the store has no record. It must be 0.
        pub difference: u64,
    }

    /// `accepted`, `replayed` and `taken_over` add up to the other counts.
    pub struct DeliveryCounts {
        /// The hooks that the source accepted while it had this sink.
        pub accepted: u64,
        /// Copies from a resend, an archive replay, or a replay to another sink.
        pub replayed: u64,
        /// Copies from a rescue of another node.
        pub taken_over: u64,
        /// Confirmed by the sink.
        pub delivered: u64,
        /// Still to be made.
        pub waiting: u64,
        /// Dead letters that the node still has.
        pub dead: u64,
        /// Skipped by the sink's filter.
        pub filtered: u64,
        /// Replaced by a newer hook under `debounce`.
        pub superseded: u64,
        /// Dropped by a pull queue after `discard_after_ms`.
        pub discarded: u64,
        /// Dead letters that an operator has deleted.
        pub purged: u64,
        /// Those of `purged` that an operator had cancelled, or that were mismatches. They fail no check.
        pub purged_cancelled: u64,
        /// Those of `filtered` that are test hooks, which the handler has rejected.
        pub rejected_tests: u64,
        /// Removed by an erasure before they were delivered.
        pub erased: u64,
        /// Left to another node by a retired or rescued one.
        pub handed_over: u64,
        /// Dead letters that a replay has replaced by copies.
        pub moved: u64,
        /// Removed from the store by a repair.
        pub damaged: u64,
        /// By how much the counts do not add up. It must be 0.
        pub difference: u64,
    }

    /// A period in which a node accepted no hooks.
    pub struct DownPeriod {
        /// Null for a node without backups.
        pub node: Option<String>,
        /// The start of the period, in milliseconds since 1970.
        pub from: u64,
        /// The end of the period, in milliseconds since 1970.
        pub until: u64,
        /// After a `restart`, the node has answered the requests that waited. A `crash` starts up to a minute
        /// early. A `restore` is the time since the restored backup, of which the node has no record. With
        /// `certificate`, it had no valid TLS certificate. In a `stall`, the process or its host was suspended.
        #[schemars(with = "String", extend("enum" = ["restart", "crash", "restore", "certificate", "stall", "stop"]))]
        pub cause: Cause,
    }

    /// A period in which the counts of a node may be wrong.
    pub struct InexactPeriod {
        /// Null for a node without backups.
        pub node: Option<String>,
        /// The start of the period, in milliseconds since 1970.
        pub from: u64,
        /// The end of the period, in milliseconds since 1970.
        pub until: u64,
        /// After a `crash`, which includes a host loss with a complete recovery, only the counts of duplicates,
        /// refusals, filtered hooks and quarantined requests can be too low. With another cause, any count can be wrong.
        #[schemars(extend("enum" = ["crash", "host_loss", "data_loss", "not_counted"]))]
        pub cause: Reported<ankusa_health::counts::Cause>,
    }
}

impl From<Range<u64>> for MissedPeriod {
    fn from(period: Range<u64>) -> MissedPeriod {
        MissedPeriod {
            from: period.start,
            until: period.end,
        }
    }
}

impl MissedPeriod {
    /// The period in milliseconds since 1970, excluding its end.
    pub fn range(&self) -> Range<u64> {
        self.from..self.until
    }
}
