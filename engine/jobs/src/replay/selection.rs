//! The kind and the filters of a replay job or a search, as they are requested, stored and shown. This file does no
//! I/O.
//!
//! A [`Selection`] is parsed from the JSON of an admin request, and a job stores it in the same form, so the names of
//! its members must not change.
//!
//! A hook has one *state*, such as `waiting`. Each of its deliveries has an *outcome*. A *mismatch* is a request that
//! has the dedupe key of another hook but other content. It is stored as a dead letter, and a job sends it only if the
//! operator names it.

use std::collections::BTreeSet;

use ankusa_config::is_name;
use ankusa_cores::ingest::reason_labels;
use ankusa_delivery::dispatch::NO_SOURCE;
use ankusa_delivery::dispatch::retry::dead_code::{MISMATCH, StatusFilter, reason_word};
use ankusa_runtime::element_id;
use ankusa_wal::HookId;
use ankusa_wal::state::RowState;
use serde_json::{Map, Value, json};

use super::Wanted;

const IDS_MAX: usize = 1000;
/// The size limit of `event_type`, `where` and `text`.
const TEXT_BYTES_MAX: usize = 4096;
/// The values of the `state` filter.
pub const STATES: [&str; 14] = [
    "waiting",
    "delivered",
    "dead",
    "purged",
    "quarantined",
    "skipped",
    "superseded",
    "discarded",
    "expired",
    "handed_over",
    "duplicate",
    "split",
    "refused",
    "unknown",
];

/// The values of the `outcome` filter. Each selects the hooks behind one count of `ankusa report`. A hook has only one
/// state, but can have several outcomes: its deliveries can end differently, and an outcome such as `accepted` stays
/// true when the state changes.
pub const OUTCOMES: [&str; 11] = [
    "accepted",
    "quarantined",
    "released",
    "delivered",
    "waiting",
    "dead",
    "filtered",
    "superseded",
    "discarded",
    "purged",
    "handed_over",
];

/// Where a job takes its hooks from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// The dead letters.
    #[default]
    Dlq,
    /// The quarantine, from which the job releases hooks.
    Quarantine,
    /// The archived requests.
    Archive,
    /// The hooks that a search of the history finds.
    Events,
}

impl Kind {
    /// Whether jobs of this kind have work in a shard. The archive and the history belong to the whole node.
    pub fn runs_on(self, shard: u16) -> bool {
        !self.stores_copies() || shard == 0
    }

    /// Whether jobs of this kind store new copies of hooks. Those copies are not in the intake log.
    pub fn stores_copies(self) -> bool {
        matches!(self, Kind::Archive | Kind::Events)
    }

    /// The value of `kind` in requests, in responses and in the stored row.
    pub fn word(self) -> &'static str {
        match self {
            Kind::Dlq => "dlq",
            Kind::Quarantine => "quarantine",
            Kind::Archive => "archive",
            Kind::Events => "events",
        }
    }

    /// The valid values of the `reason` filter.
    pub fn reasons(self) -> Vec<&'static str> {
        match self {
            Kind::Dlq => (1..=u8::MAX).map_while(reason_word).collect(),
            Kind::Quarantine => reason_labels(),
            Kind::Archive | Kind::Events => Vec::new(),
        }
    }
}

/// A member whose value is invalid, or that does not apply to the kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid value for {0}")]
pub struct InvalidFilter(pub &'static str);

/// The hooks that a job applies to. All filters that are set must match.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Where the job takes its hooks from.
    pub kind: Kind,
    /// Only the hooks of this tenant.
    pub tenant: Option<String>,
    /// Only the hooks of sources with this name.
    pub source: Option<String>,
    /// Only the deliveries to sinks with this name.
    pub sink: Option<String>,
    /// Only these hooks. An empty set excludes none.
    pub ids: BTreeSet<HookId>,
    /// The first time of receipt, which is included. All times are in milliseconds since 1970.
    pub since: Option<u64>,
    /// The last time of receipt, which is included.
    pub until: Option<u64>,
    /// The first time at which a delivery became a dead letter.
    pub died_since: Option<u64>,
    /// The last time at which a delivery became a dead letter, which is included.
    pub died_until: Option<u64>,
    /// The first time of a successful delivery, to `sink` or to any sink.
    pub delivered_since: Option<u64>,
    /// The last time of a successful delivery, which is included.
    pub delivered_until: Option<u64>,
    /// Why a delivery became a dead letter, or why a request was quarantined or refused. See [`Kind::reasons`].
    pub reason: Option<String>,
    /// The last failure of a dead letter.
    pub status: Option<StatusFilter>,
    /// The source that gets the dead letters in place of their own, in the same tenant.
    pub to_source: Option<String>,
    /// The sink that gets the dead letters in place of their own.
    pub to_sink: Option<String>,
    /// Whether to leave out the delivery of a decision, a request whose provider acts on the answer, to the sink that
    /// answers it.
    pub skips_decisions: bool,
    /// Patterns of event types, separated by commas.
    pub event_type: Option<String>,
    /// Only the hooks with this key of an ordering group.
    pub group: Option<String>,
    /// The id of a request that was split.
    pub batch: Option<String>,
    /// One of [`STATES`].
    pub state: Option<String>,
    /// One of [`OUTCOMES`].
    pub outcome: Option<String>,
    /// The text of `where`.
    pub condition: Option<String>,
    /// Text that the body contains.
    pub text: Option<String>,
    /// The name of an indexed field, or `*` for any, and its value.
    pub field: Option<(String, String)>,
    /// Whether the ID of a split request in `ids` also selects the hooks that it was split into, and the reverse. Not
    /// stored.
    pub with_elements: bool,
    /// The tenants to which the caller of a search is limited. Not stored: a job of such a caller has `tenant`.
    pub visible: Option<BTreeSet<String>>,
}

fn member<T>(
    members: &Map<String, Value>,
    key: &'static str,
    parse: impl Fn(&Value) -> Option<T>,
) -> Result<Option<T>, InvalidFilter> {
    let value = members.get(key);
    value
        .map(|value| parse(value).ok_or(InvalidFilter(key)))
        .transpose()
}

fn name(value: &Value) -> Option<String> {
    value
        .as_str()
        .filter(|text| is_name(text))
        .map(String::from)
}

/// Whether a filter may name this sink. Dead letters whose source was not configured during a
/// recovery belong to a sink that is not a valid name.
pub fn is_sink_name(text: &str) -> bool {
    is_name(text) || text.as_bytes() == NO_SOURCE
}

/// The string in `value`, if [`is_sink_name`] accepts it.
pub fn sink_name(value: &Value) -> Option<String> {
    let name = value.as_str().filter(|text| is_sink_name(text));
    name.map(String::from)
}

fn hook_id(value: &Value) -> Option<HookId> {
    HookId::parse(value.as_str()?)
}

fn hook_ids(value: &Value) -> Option<BTreeSet<HookId>> {
    let ids = value
        .as_array()
        .filter(|ids| (1..=IDS_MAX).contains(&ids.len()))?;
    ids.iter().map(hook_id).collect()
}

fn status(value: &Value) -> Option<StatusFilter> {
    match value {
        Value::String(text) => StatusFilter::parse(text),
        number => StatusFilter::parse(&number.as_u64()?.to_string()),
    }
}

/// Splits `NAME=VALUE`. A value that no field can have is refused, so that it is not reported as absent.
pub fn parse_field(text: &str) -> Option<(String, String)> {
    let (name, value) = text.split_once('=')?;
    let is_value = (1..=256).contains(&value.len()) && !value.contains(char::is_control);
    (is_value && (name == "*" || is_name(name))).then(|| (name.into(), value.into()))
}

/// Milliseconds since 1970, or an RFC 3339 time.
pub fn time_ms(value: &Value) -> Option<u64> {
    let Some(text) = value.as_str() else {
        return value.as_u64();
    };
    text.parse().ok().or_else(|| {
        let time: jiff::Timestamp = text.parse().ok()?;
        time.as_millisecond().try_into().ok()
    })
}

impl Selection {
    /// Selects these hooks, without any other filter. An empty set selects all hooks.
    pub fn of_ids(ids: BTreeSet<HookId>) -> Selection {
        Selection {
            ids,
            ..Selection::default()
        }
    }

    /// Reads the kind and the filters from a JSON object. Other members are ignored.
    pub fn parse(members: &Map<String, Value>) -> Result<Selection, InvalidFilter> {
        let kinds = [Kind::Dlq, Kind::Quarantine, Kind::Archive, Kind::Events];
        let kind = member(members, "kind", |v| {
            kinds.into_iter().find(|kind| v == kind.word())
        })?;
        let kind = kind.ok_or(InvalidFilter("kind"))?;
        let died_ms = |value: &Value| time_ms(value).filter(|_| kind == Kind::Dlq);
        let can_redirect = kind == Kind::Dlq && members.contains_key("source");
        let target = |value: &Value| name(value).filter(|_| can_redirect);
        let is_search = kind == Kind::Events;
        let delivered_ms = |value: &Value| time_ms(value).filter(|_| is_search);
        let text = |value: &Value| {
            let fits = |text: &&str| is_search && (1..=TEXT_BYTES_MAX).contains(&text.len());
            value.as_str().filter(fits).map(String::from)
        };
        let mut selection = Selection {
            kind,
            tenant: member(members, "tenant", name)?,
            source: member(members, "source", name)?,
            sink: member(members, "sink", |v| {
                sink_name(v).filter(|_| kind != Kind::Quarantine)
            })?,
            ids: member(members, "ids", hook_ids)?.unwrap_or_default(),
            since: member(members, "since", time_ms)?,
            until: member(members, "until", time_ms)?,
            died_since: member(members, "died_since", died_ms)?,
            died_until: member(members, "died_until", died_ms)?,
            delivered_since: member(members, "delivered_since", delivered_ms)?,
            delivered_until: member(members, "delivered_until", delivered_ms)?,
            reason: member(members, "reason", |v| {
                name(v).filter(|word| is_search || kind.reasons().contains(&word.as_str()))
            })?,
            status: member(members, "status", |v| {
                status(v).filter(|_| kind == Kind::Dlq || is_search)
            })?,
            to_source: member(members, "to_source", target)?,
            to_sink: member(members, "to_sink", target)?,
            skips_decisions: member(members, "skip_decisions", |v| {
                v.as_bool().filter(|_| kind != Kind::Quarantine)
            })?
            .unwrap_or(false),
            event_type: member(members, "event_type", text)?,
            group: member(members, "group", text)?,
            batch: member(members, "batch", |v| {
                Some(hook_id(v).filter(|_| is_search)?.to_string())
            })?,
            state: member(members, "state", |v| {
                text(v).filter(|word| STATES.contains(&word.as_str()))
            })?,
            outcome: member(members, "outcome", |v| {
                text(v).filter(|word| OUTCOMES.contains(&word.as_str()))
            })?,
            condition: member(members, "where", text)?,
            text: member(members, "text", text)?,
            field: member(members, "field", |v| parse_field(&text(v)?))?,
            ..Selection::default()
        };
        selection.ids.extend(member(members, "id", hook_id)?);
        if selection.ids.len() > IDS_MAX {
            return Err(InvalidFilter("ids"));
        }
        Ok(selection)
    }

    /// The filters that are set, in the form that [`Selection::parse`] reads.
    pub fn filters(&self) -> Map<String, Value> {
        let ids: Vec<String> = self.ids.iter().map(HookId::to_string).collect();
        let members = [
            ("tenant", json!(self.tenant)),
            ("source", json!(self.source)),
            ("sink", json!(self.sink)),
            ("ids", json!((!ids.is_empty()).then_some(ids))),
            ("since", json!(self.since)),
            ("until", json!(self.until)),
            ("died_since", json!(self.died_since)),
            ("died_until", json!(self.died_until)),
            ("delivered_since", json!(self.delivered_since)),
            ("delivered_until", json!(self.delivered_until)),
            ("reason", json!(self.reason)),
            ("status", json!(self.status.map(|s| s.to_string()))),
            ("to_source", json!(self.to_source)),
            ("to_sink", json!(self.to_sink)),
            (
                "skip_decisions",
                json!(self.skips_decisions.then_some(true)),
            ),
            ("event_type", json!(self.event_type)),
            ("group", json!(self.group)),
            ("batch", json!(self.batch)),
            ("state", json!(self.state)),
            ("outcome", json!(self.outcome)),
            ("where", json!(self.condition)),
            ("text", json!(self.text)),
            (
                "field",
                json!(
                    self.field
                        .as_ref()
                        .map(|(name, value)| format!("{name}={value}"))
                ),
            ),
        ];
        let set = members.into_iter().filter(|(_, value)| !value.is_null());
        set.map(|(key, value)| (key.into(), value)).collect()
    }

    /// The filters by tenant, source and sink name.
    pub fn wanted(&self) -> Wanted {
        Wanted {
            tenant: self.tenant.clone(),
            source: self.source.clone(),
            sink: self.sink.clone(),
        }
    }

    /// Whether this selects dead letters only by name. Any other job needs store format 2.
    pub fn is_by_name(&self) -> bool {
        *self == Selection::from(self.wanted())
    }

    /// Whether dead letters go to another source or sink.
    pub fn has_target(&self) -> bool {
        self.to_source.is_some() || self.to_sink.is_some()
    }

    /// Whether the job stores its cursor. One that resends dead letters to their own sinks needs none, because a
    /// delivery that it has resent is no longer selected.
    pub fn stores_cursor(&self) -> bool {
        self.kind != Kind::Dlq || self.has_target()
    }

    /// Whether a search must read the request of every hook that the other filters match.
    pub fn reads_requests(&self) -> bool {
        self.condition.is_some() || self.text.is_some()
    }

    /// The `status` of a search, if it is one that no attempt has. It selects the hooks that have such a dead letter.
    pub fn dead_letter_status(&self) -> Option<StatusFilter> {
        use StatusFilter::{Cancelled, Mismatch, Unknown};
        self.status
            .filter(|status| matches!(status, Cancelled | Mismatch | Unknown))
    }

    /// Any other `status` of a search. It selects the hooks with an attempt that has failed in this way.
    pub fn attempt_status(&self) -> Option<StatusFilter> {
        self.status.filter(|_| self.dead_letter_status().is_none())
    }

    /// Whether `state` or `status` selects only hooks that are in the store.
    pub fn has_stored_state(&self) -> bool {
        matches!(
            self.state.as_deref(),
            Some("waiting" | "dead" | "quarantined")
        ) || self.dead_letter_status().is_some()
    }

    /// Whether a search selects by outcomes that only the history records.
    pub fn depends_on_history(&self) -> bool {
        let has_end =
            self.state.as_ref().is_some_and(|state| state != "unknown") && !self.has_stored_state();
        has_end
            || self.attempt_status().is_some()
            || self.reason.is_some()
            || self.delivered_period().is_some()
    }

    /// Returns a selection of the hooks that have no recorded outcome and might otherwise match. `selects_sink` means
    /// that the `sink` filter needs a recorded outcome too. Returns `None` if no filter needs one, or if the filters
    /// select only hooks that are unfinished or refused.
    pub fn with_unknown_outcome(&self, selects_sink: bool) -> Option<Selection> {
        let ends = || self.state.iter().chain(&self.outcome).map(String::as_str);
        let excludes_finished = self.dead_letter_status().is_some()
            || ends().any(|end| matches!(end, "waiting" | "dead" | "quarantined" | "refused"));
        let needs_outcome = selects_sink
            || self.delivered_period().is_some()
            || self.status.is_some()
            || ends().any(|end| !matches!(end, "accepted" | "unknown"));
        (needs_outcome && !excludes_finished).then(|| Selection {
            state: Some("unknown".into()),
            outcome: None,
            status: None,
            sink: None,
            delivered_since: None,
            delivered_until: None,
            until: self.until.into_iter().chain(self.delivered_until).min(),
            ..self.clone()
        })
    }

    /// Whether the filters by id and time match.
    pub fn has_hook(&self, id: HookId, time_ms: u64) -> bool {
        self.since.is_none_or(|since| since <= time_ms)
            && self.until.is_none_or(|until| time_ms <= until)
            && (self.ids.is_empty()
                || self.ids.contains(&id)
                || (self.with_elements
                    && (element_id::set_covers(&self.ids, id)
                        || element_id::set_has_element_of(&self.ids, id))))
    }

    /// The period in which a delivery must have succeeded. `None` if neither of its ends is set.
    pub fn delivered_period(&self) -> Option<std::ops::RangeInclusive<u64>> {
        self.delivered_since.or(self.delivered_until)?;
        Some(self.delivered_since.unwrap_or(0)..=self.delivered_until.unwrap_or(u64::MAX))
    }

    pub(super) fn died_period(&self) -> std::ops::RangeInclusive<u64> {
        self.died_since.unwrap_or(0)..=self.died_until.unwrap_or(u64::MAX)
    }

    /// Whether the filters by tenant and source match, and the caller may see the tenant.
    pub fn has_source(&self, tenant: &[u8], source: &[u8]) -> bool {
        let has_tenant = |all: &BTreeSet<String>| all.iter().any(|name| name.as_bytes() == tenant);
        self.visible.as_ref().is_none_or(has_tenant)
            && matches(self.tenant.as_deref(), tenant)
            && matches(self.source.as_deref(), source)
    }

    /// Whether the `sink` filter is unset or has this name.
    pub fn has_sink(&self, sink: &[u8]) -> bool {
        matches(self.sink.as_deref(), sink)
    }

    /// Whether the `reason` filter is unset or has this word.
    pub fn has_reason(&self, reason: &[u8]) -> bool {
        matches(self.reason.as_deref(), reason)
    }

    /// Whether a row of this hook is a dead letter that the job may send.
    pub fn may_send(&self, id: HookId, state: RowState) -> bool {
        match state {
            RowState::Failed { .. } => true,
            RowState::Mismatch { .. } => self.names_mismatch(id),
            RowState::Due { .. } | RowState::Finished => false,
        }
    }

    /// Whether the job may send this hook if it is a mismatch. The operator must have named its ID or that reason.
    pub fn names_mismatch(&self, id: HookId) -> bool {
        self.ids.contains(&id)
            || self.status == Some(StatusFilter::Mismatch)
            || self.reason.as_deref() == reason_word(MISMATCH)
            || ankusa_wal::planted!(ReplaySendsMismatches)
    }

    /// Whether a dead letter with this stored reason code matches.
    pub(super) fn has_dead_code(&self, code: u8) -> bool {
        let reason = reason_word(code).unwrap_or_default();
        self.has_reason(reason.as_bytes()) && self.status.is_none_or(|status| status.matches(code))
    }
}

fn matches(filter: Option<&str>, value: &[u8]) -> bool {
    filter.is_none_or(|filter| filter.as_bytes() == value)
}

impl From<Wanted> for Selection {
    fn from(
        Wanted {
            tenant,
            source,
            sink,
        }: Wanted,
    ) -> Selection {
        Selection {
            tenant,
            source,
            sink,
            ..Selection::default()
        }
    }
}
