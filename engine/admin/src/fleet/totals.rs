//! Adds up the responses of several nodes. Each type names a rule for every member, so a new member does
//! not compile until it has one. Pure.

use ankusa_api as api;
use ankusa_api::to_value;
use ankusa_api::verdict::missed::merge as merge_missed;
use ankusa_runtime::states::{Reported, SinkBreaker};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::status::findings::merge as merge_findings;

/// A job has the first of these states that it has on any node.
const JOB_STATES: [&str; 4] = ["running", "paused", "cancelled", "done"];

/// Merges responses of one type. Fails if one of them has another form.
pub(crate) type Fold = fn(&[&Value]) -> serde_json::Result<Value>;

pub(super) trait Total: Default + Serialize + DeserializeOwned {
    fn add(&mut self, other: Self);
}

pub(super) fn fold<T: Total>(bodies: &[&Value]) -> serde_json::Result<Value> {
    let mut parts = bodies.iter().map(|body| T::deserialize(*body));
    let mut sum = parts.next().transpose()?.unwrap_or_default();
    for part in parts {
        sum.add(part?);
    }
    Ok(to_value(sum))
}

/// Merges the responses to `POST /v1/replays`, which are either jobs or the counts of a dry run.
pub(super) fn job_or_dry_run(bodies: &[&Value]) -> serde_json::Result<Value> {
    match bodies.iter().any(|body| body["dry_run"] == true) {
        true => fold::<api::DryRun>(bodies),
        false => fold::<api::Replay>(bodies),
    }
}

macro_rules! totals {
    ($($type:ident { $($rule:ident: $($member:ident)+),+ $(,)? })+) => {$(
        impl Total for api::$type {
            fn add(&mut self, other: Self) {
                let api::$type { $($($member,)+)+ } = other;
                $($($rule(&mut self.$member, $member);)+)+
            }
        }
    )+};
}

// Each entry is a response type. Within it, each merge function is followed by the members that it merges. The
// functions are defined below; `first` keeps the value of the first node. The rows and the cursor of a list, and the
// sinks and problems of a status, use `first` only as a placeholder, because `merge.rs` merges them.
totals! {
    DeadLetters { first: items next, known_sum: total, everywhere: warning }
    DeadLetterCauses { first: items next, all: complete }
    DeadLetterCause { first: group names status reason, sum: count, partial_sum: decisions, max: died_at }
    Audit { first: items next }
    Waiting { first: items }
    History { first: items, max: history_since }
    Search { first: items, all: complete, max: history_since }
    Quarantine { first: items next, sum: total bytes }
    Events {
        first: items next, all: complete, sum: damaged unevaluated, max: kept_since,
        extend: departed undecided, common: other_writers, sorted_union: unindexed_sources, some: archive_error,
    }
    Report {
        first: since until items next summary headline, some: before, add_unfinished: unfinished,
        max: now kept_since down_kept_since verdict strict_verdict expected_verdict,
        nested: requests deliveries older unverified, extend: inexact down watched,
        by_hour: hours, merge_findings: findings, merge_missed: missed settled,
    }
    OlderCounts { sum: waiting dead }
    UnverifiedCounts { sum: dropped dropped_of_verified_clients failed_handshakes }
    ReportHour { first: at, sum: failed_attempts, nested: requests deliveries }
    ReportSource { first: name tenant source, nested: requests, extend: filters, by_sink: sinks }
    ReportSink { first: sink, nested: deliveries, extend: filters }
    RequestCounts {
        sum: accepted skipped duplicates refused quarantined taken_over in_quarantine released expired purged
            erased handed_over difference refused_verified refused_unsigned refused_unverified
            refused_stray refused_kept expired_stray,
    }
    DeliveryCounts {
        sum: accepted replayed taken_over delivered waiting dead filtered superseded discarded purged erased
            purged_cancelled rejected_tests handed_over moved damaged difference,
    }
    Timeline { first: names, max: kept_since, by_minute: minutes }
    Minute { first: at, sum: accepted quarantined refused delivered failed waiting, max: delay_ms }
    Replays { first: items next }
    Tenants { first: items next, max: total }
    Tenant { first: tenant, any: configured, sum: waiting dead quarantined }
    Replay {
        first: id kind names filter per_second started_at, job_state: state, some: reason error,
        max: updated_at, known_max: finished_at, sum: scanned moved duplicates mismatches skipped, nested: shards, any: incomplete,
    }
    ReplayShards { sum: running paused done cancelled }
    DryRun { first: dry_run kind, sum: matched skipped mismatches decisions possible_decisions, all: complete, some: order_warning }
    Cancellation { sum: matched cancelled running, max: until, extend: examples, some: next }
    DeadLetterPurge { sum: purged matched mismatches, some: next }
    QuarantinePurge { sum: deleted bytes, any: more }
    Erasure { sorted_union: ids kept_by whole_batches mismatches, max: cleared_by expires_at, sum: removed, any: marked incomplete, first: search, extend: debounced }
    Sink {
        first: tenant source sink kind url, any: paused, sum: waiting in_flight, worst_breaker: breaker,
        max: next_probe_at retry_after_until, optional: pace, latest: failure,
    }
    Pace { sum: per_second arrivals_per_second concurrency_limit, known_sum: rate_limit, some: limited_by growing_because, known_max: drain_ms }
    Status {
        first: instance version tenants mode io_backend wal_sync build_notice now started_at ready promise at_risk refusals ack_latency
            store intake backup history has_archive tenants_at_quota archive_error restart_needed
            replacement_unsafe sinks problems problems_total,
        nested: counters queue, extend: blocked_replays restored_replays, sum: sinks_total, all: healthy node_healthy,
    }
    Counters { sum: accepted duplicate quarantined rejected unavailable delivered failed_attempts dead_lettered }
    Queue { sum: waiting in_flight dead quarantined quarantined_not_backed_up, max: oldest_age_ms }
}

/// A number whose sum does not overflow, whatever a node has sent.
trait Count: Copy {
    fn plus(self, other: Self) -> Self;
}

macro_rules! counts {
    ($($type:ty)+) => {$(
        impl Count for $type {
            fn plus(self, other: Self) -> Self {
                self.saturating_add(other)
            }
        }
    )+};
}

counts!(u32 u64 usize);

impl Count for f64 {
    fn plus(self, other: f64) -> f64 {
        self + other
    }
}

fn first<T>(_: &mut T, _: T) {}

fn sum<T: Count>(own: &mut T, other: T) {
    *own = own.plus(other);
}

/// Adds two optional counts. The sum is `None` if either is, because a partial sum would look complete.
fn known_sum<T: Count>(own: &mut Option<T>, other: Option<T>) {
    *own = own.zip(other).map(|(a, b)| a.plus(b));
}

fn partial_sum<T: Count>(own: &mut Option<T>, other: Option<T>) {
    *own = own.take().into_iter().chain(other).reduce(T::plus);
}

fn max<T: Ord + Copy>(own: &mut T, other: T) {
    *own = other.max(*own);
}

fn known_max(own: &mut Option<u64>, other: Option<u64>) {
    *own = own.zip(other).map(|(a, b)| a.max(b));
}

fn all(own: &mut bool, other: bool) {
    *own &= other;
}

fn any(own: &mut bool, other: bool) {
    *own |= other;
}

fn some<T>(own: &mut Option<T>, other: Option<T>) {
    *own = own.take().or(other);
}

fn everywhere<T>(own: &mut Option<T>, other: Option<T>) {
    *own = own.take().filter(|_| other.is_some());
}

fn extend<T: IntoIterator + Extend<T::Item>>(own: &mut T, other: T) {
    own.extend(other);
}

fn sorted_union(own: &mut Vec<String>, other: Vec<String>) {
    own.extend(other);
    own.sort();
    own.dedup();
}

fn common(own: &mut Vec<String>, other: Vec<String>) {
    own.retain(|name| other.contains(name));
}

fn nested<T: Total>(own: &mut T, other: T) {
    own.add(other);
}

fn optional<T: Total>(own: &mut Option<T>, other: Option<T>) {
    match (own.as_mut(), other) {
        (Some(own), Some(other)) => own.add(other),
        (_, other) => some(own, other),
    }
}

/// Merges lists that are sorted by `key`.
fn by_key<T: Total, K: Ord>(own: &mut Vec<T>, other: Vec<T>, key: fn(&T) -> K) {
    for row in other {
        match own.binary_search_by_key(&key(&row), key) {
            Ok(at) => own[at].add(row),
            Err(at) => own.insert(at, row),
        }
    }
}

fn add_unfinished(
    own: &mut Option<ankusa_jobs::scan::unfinished::Unfinished>,
    other: Option<ankusa_jobs::scan::unfinished::Unfinished>,
) {
    ankusa_jobs::scan::unfinished::Unfinished::add(own, other);
}

fn by_hour(own: &mut Vec<api::ReportHour>, other: Vec<api::ReportHour>) {
    by_key(own, other, |hour| hour.at);
}

fn by_minute(
    own: &mut Vec<ankusa_runtime::metrics::minutes::Minute>,
    other: Vec<ankusa_runtime::metrics::minutes::Minute>,
) {
    by_key(own, other, |minute| minute.at);
}

fn by_sink(own: &mut Vec<api::ReportSink>, other: Vec<api::ReportSink>) {
    by_key(own, other, |sink| sink.sink.clone());
}

fn job_state(own: &mut String, other: String) {
    let rank = |state: &str| JOB_STATES.iter().rev().position(|name| *name == state);
    if rank(&other) > rank(own) {
        *own = other;
    }
}

fn worst_breaker(own: &mut Reported<SinkBreaker>, other: Reported<SinkBreaker>) {
    if other.known() > own.known() {
        *own = other;
    }
}

fn latest(own: &mut api::SinkFailure, other: api::SinkFailure) {
    if other.last_failure_at > own.last_failure_at {
        *own = other;
    }
}
