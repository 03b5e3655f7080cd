//! What the history knows about one hook, merged from its lines.
//!
//! A *line* is one JSON object of the history, with some facts about one hook. Each batch of a shard adds another, so a
//! [`Trace`] must merge them in any order, and tolerate repeated ones. Its *steps* are the hook's attempts and other
//! ends. This file does no I/O.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ankusa_delivery::history::ReleasedAs;
use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_jobs::scan::history::EventView;
use ankusa_wal::HookId;
use serde::Deserialize;

use super::search::PRECEDENCE;

const QUARANTINE_ENDS: [&str; 2] = ["purged", "expired"];

/// The merged history of one hook. The field names are part of the file format.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Trace {
    /// The id of the hook, which also gives its time of receipt.
    #[serde(skip)]
    pub id: HookId,
    /// Whether a search has found its request in the archive, which shows that it was accepted.
    #[serde(skip)]
    pub is_archived: bool,
    /// Whether a search has found lines of it in the history.
    #[serde(skip)]
    pub has_lines: bool,
    /// Whether a lookup has matched it in the history in memory or in the dedupe table.
    #[serde(skip)]
    pub(crate) is_remembered: bool,
    /// Whether the dedupe table names it as the holder of the key that was searched for.
    #[serde(skip)]
    pub holds_key: bool,
    /// The tenant of its source, if a line names it.
    pub tenant: Option<String>,
    /// The source that received it, if a line names it.
    pub source: Option<String>,
    /// Its dedupe key, if it has one.
    pub key: Option<String>,
    /// Its event type, if it has one.
    #[serde(rename = "type")]
    pub event_type: Option<String>,
    /// The key of the group within which its deliveries are ordered.
    pub group: Option<String>,
    /// The id of the request, for an element of a batch.
    pub batch: Option<String>,
    /// For a request whose provider acts on the answer, the sink that gives that answer.
    pub decided_by: Option<String>,
    /// The size of its body in bytes.
    pub size: Option<u64>,
    /// How many sinks the hook has. Unknown until it is accepted.
    pub sinks: Option<u16>,
    /// How long its commit took. Unknown for a hook that was recovered from the intake log.
    pub commit_ms: Option<u32>,
    /// The reason, if it was put in quarantine.
    pub quarantined: Option<String>,
    /// The reason, if the request was refused.
    pub refused: Option<String>,
    /// The address of the client that sent a refused request.
    pub client: Option<String>,
    /// The path of a refused request.
    pub path: Option<String>,
    pub(crate) erased_at: Option<u64>,
    /// When it was released from the quarantine, in milliseconds since 1970.
    pub released_at: Option<u64>,
    /// How a hook that was not stored under its own id left the quarantine, as a word of [`ReleasedAs::state`].
    pub(crate) released_as: Option<String>,
    /// Its attempts and other ends. They are oldest first after `Trace::sort`.
    pub events: Vec<Step>,
}

/// An attempt or a purge.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Step {
    pub result: String,
    /// The name of the sink. `None` for a purge from quarantine.
    pub sink: Option<String>,
    pub attempt: u16,
    pub status: Option<u16>,
    pub failure: Option<String>,
    pub response: Option<String>,
    pub error: Option<String>,
    /// The hook that superseded this one.
    pub by: Option<String>,
    pub ms: Option<u32>,
    /// From the time in the hook's id to the end of the attempt.
    pub after_ms: i64,
    /// Set if that time is approximate: the end was at most this much earlier.
    pub within_ms: Option<u32>,
}

/// The value of a member. `None` if it is empty.
pub(super) fn lossy(bytes: &[u8]) -> Option<String> {
    (!bytes.is_empty()).then(|| String::from_utf8_lossy(bytes).into())
}

/// The id of a line, which is always its first member.
pub(crate) fn id_of(line: &[u8]) -> Option<HookId> {
    HookId::parse(str::from_utf8(line.strip_prefix(b"{\"id\":\"")?.get(..36)?).ok()?)
}

impl Trace {
    pub(super) fn new(id: HookId) -> Trace {
        Trace {
            id,
            ..Trace::default()
        }
    }

    pub(super) fn parse(line: &[u8]) -> Option<Trace> {
        Some(Trace {
            id: id_of(line)?,
            ..serde_json::from_slice(line).ok()?
        })
    }

    /// The tenant, or an empty string if it is not known.
    pub(super) fn tenant(&self) -> &str {
        self.tenant.as_deref().unwrap_or_default()
    }

    /// The source, or an empty string if it is not known.
    pub(super) fn source(&self) -> &str {
        self.source.as_deref().unwrap_or_default()
    }

    /// Adds another line of the same hook.
    pub(super) fn merge(&mut self, other: Trace) {
        for (own, other) in [
            (&mut self.tenant, other.tenant),
            (&mut self.source, other.source),
            (&mut self.key, other.key),
            (&mut self.event_type, other.event_type),
            (&mut self.group, other.group),
            (&mut self.batch, other.batch),
            (&mut self.decided_by, other.decided_by),
            (&mut self.quarantined, other.quarantined),
            (&mut self.refused, other.refused),
            (&mut self.client, other.client),
            (&mut self.path, other.path),
            (&mut self.released_as, other.released_as),
        ] {
            *own = own.take().or(other);
        }
        self.is_remembered |= other.is_remembered;
        self.holds_key |= other.holds_key;
        self.size = self.size.or(other.size);
        self.sinks = self.sinks.max(other.sinks);
        self.commit_ms = self.commit_ms.or(other.commit_ms);
        self.erased_at = self.erased_at.or(other.erased_at);
        self.released_at = self.released_at.or(other.released_at);
        self.events.extend(other.events);
    }

    /// Sorts the events and removes repeated ones. A crash during a seal stores lines twice.
    pub(super) fn sort(&mut self) {
        let order = |step: &Step| (step.after_ms, step.failure.is_none(), step.attempt);
        self.events
            .sort_by(|a, b| (order(a), &a.sink).cmp(&(order(b), &b.sink)));
        self.events
            .dedup_by(|a, b| (order(a), &a.sink) == (order(b), &b.sink));
    }

    /// Adds an event of the history in memory. Call [`Trace::sort`] afterwards.
    pub(super) fn add(&mut self, event: EventView) {
        if event.result != "skipped" {
            self.events.push(Step {
                result: event.result,
                sink: event.sink,
                attempt: event.attempt,
                status: event.status,
                failure: event.failure,
                response: None,
                error: event.error,
                ms: event.duration_ms,
                within_ms: event.within_ms,
                by: event.superseded_by,
                after_ms: event.at as i64 - received_ms(&self.id.0) as i64,
            });
        }
    }

    /// The earliest and the latest possible time of each successful delivery to `sink`, or to any sink.
    pub fn delivered_at(&self, sink: Option<&str>) -> impl Iterator<Item = RangeInclusive<u64>> {
        let delivered = self.events.iter().filter(|step| step.result == "delivered");
        delivered
            .filter(move |step| sink.is_none() || step.sink.as_deref() == sink)
            .map(|step| {
                let at_ms = received_ms(&self.id.0).saturating_add_signed(step.after_ms);
                at_ms.saturating_sub(step.within_ms.unwrap_or(0).into())..=at_ms
            })
    }

    /// The last event of each sink.
    pub(super) fn last_steps(&self) -> BTreeMap<&str, &Step> {
        let mut last = BTreeMap::<&str, &Step>::new();
        for step in &self.events {
            let Some(sink) = &step.sink else { continue };
            // `handed_over` means that another node has taken over the delivery. A retired node records that only at
            // its next start, possibly after the other node's result. It therefore replaces only a failed attempt, and
            // no other end.
            let own = last.entry(sink).or_insert(step);
            if step.result != "handed_over" || own.failure.is_some() {
                *own = step;
            }
        }
        last
    }

    /// Whether the hook has been released from the quarantine. One that was quarantined and has sinks counts as
    /// released.
    pub fn is_released(&self) -> bool {
        self.released_at.is_some() || (self.quarantined.is_some() && self.sinks.is_some())
    }

    /// The state of a hook that has left the quarantine without being stored under its id.
    pub fn state_after_release(&self) -> Option<&'static str> {
        let mut states = [ReleasedAs::Duplicate, ReleasedAs::Elements]
            .into_iter()
            .filter_map(ReleasedAs::state);
        // If a release from quarantine is repeated after a crash, the hook is recorded as a duplicate of its own first
        // copy. `released_as` is therefore ignored for a hook that is known to have been stored.
        let is_stored = self.sinks.is_some() || self.is_archived;
        states.find(|state| !is_stored && self.released_as.as_deref() == Some(state))
    }

    /// The state of the hook if its events alone show it, and `None` if that depends on the store.
    pub(super) fn final_state(&self) -> Option<&'static str> {
        let last = self.last_steps();
        let has_all = self
            .sinks
            .is_some_and(|sinks| last.len() >= usize::from(sinks));
        let is_finished = has_all && last.values().all(|step| step.failure.is_none());
        let in_events = |end: &&str| self.events.iter().any(|step| step.result == *end);
        if self.refused.is_some() {
            Some("refused")
        } else if let Some(state) = self.state_after_release() {
            Some(state)
        } else if self.sinks.is_none()
            && last.is_empty()
            && let Some(end) = QUARANTINE_ENDS.into_iter().find(in_events)
        {
            Some(end)
        } else if !is_finished {
            None
        } else if last.is_empty() {
            Some("skipped")
        } else {
            PRECEDENCE
                .into_iter()
                .find(|end| last.values().any(|step| step.result == *end))
        }
    }

    /// The events, in the form that the history in memory gives them.
    pub fn views(&self) -> Vec<EventView> {
        let received_ms = received_ms(&self.id.0);
        let base = EventView {
            hook: self.id,
            sinks: self.sinks.unwrap_or(0),
            id: self.id.to_string(),
            tenant: self.tenant.clone(),
            source: self.source.clone(),
            dedupe_key: self.key.clone(),
            size: self.size.and_then(|size| size.try_into().ok()),
            at: received_ms,
            ..EventView::default()
        };
        if self.final_state() == Some("skipped") {
            let result = "skipped".into();
            return vec![EventView { result, ..base }];
        }
        let view = |step: &Step| EventView {
            is_quarantine_purge: self.sinks.is_none()
                && step.sink.is_none()
                && QUARANTINE_ENDS.contains(&step.result.as_str()),
            sink: step.sink.clone(),
            at: received_ms.saturating_add_signed(step.after_ms),
            result: step.result.clone(),
            attempt: step.attempt,
            duration_ms: step.ms,
            within_ms: step.within_ms,
            superseded_by: step.by.clone(),
            status: step.status,
            failure: step.failure.clone(),
            response: step.response.clone(),
            error: step.error.clone(),
            ..base.clone()
        };
        self.events.iter().map(view).collect()
    }
}
