//! Reads events from the history that one shard keeps in memory. Runs on the shard's core.
//!
//! An *event* is a delivery attempt, or another end of a delivery or a quarantined hook. The shard keeps the most
//! recent ones in *rings*, which overwrite their oldest entries. The history on disk is in `ankusa-events`.

use ankusa_cores::shard::Shard;
use ankusa_delivery::history::{Entry, EventKind};
use ankusa_wal::{Disk, HookId, Host, SinkName};
use serde::{Deserialize, Serialize};

use crate::replay::Wanted;

/// A delivery attempt or a purge.
#[derive(Clone, Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[schemars(rename = "HistoryEvent")]
#[serde(default)]
pub struct EventView {
    /// The value of `id`, in binary form.
    #[serde(skip)]
    pub hook: HookId,
    /// How many sinks the hook has.
    #[serde(skip)]
    pub sinks: u16,
    /// Whether the hook left the quarantine by a purge or by expiry.
    #[serde(skip)]
    pub is_quarantine_purge: bool,
    /// The ID of the hook.
    pub id: String,
    /// The tenant that owns the source. Null if it is no longer known.
    pub tenant: Option<String>,
    /// The source that received the hook. Null if it is no longer known.
    pub source: Option<String>,
    /// The sink of the delivery. Null if the event concerns no sink, or if the name is no longer known.
    pub sink: Option<String>,
    /// The key by which retries of the hook are recognized. Null if none is recorded.
    pub dedupe_key: Option<String>,
    /// The size of the hook's body in bytes. Null if the event does not record it.
    pub size: Option<u32>,
    /// When the event occurred, in milliseconds since 1970.
    pub at: u64,
    /// Set if `at` is approximate, because the event occurred on a host that was lost. It was at most this much earlier.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub within_ms: Option<u32>,
    /// The result of the attempt, or how the hook or its delivery ended without one.
    #[schemars(extend("enum" = ["delivered", "failed", "purged", "skipped", "superseded", "discarded", "expired", "handed_over"]))]
    pub result: String,
    /// The number of the delivery attempt.
    pub attempt: u16,
    /// How long the attempt took, in milliseconds. Null if that is not known.
    pub duration_ms: Option<u32>,
    /// The status code of the sink's response. Null if there was no response.
    pub status: Option<u16>,
    /// The cause of the failure, if the attempt failed.
    pub failure: Option<String>,
    /// The first 256 bytes of the response body. Null for the read-only token.
    pub response: Option<String>,
    /// The error message of an attempt that got no response.
    pub error: Option<String>,
    /// The newer hook that `debounce` delivers in place of this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub superseded_by: Option<String>,
}

impl EventView {
    fn new(entry: &Entry<'_>, name: Option<&SinkName>) -> EventView {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let event = entry.event;
        let result = event.kind.word();
        let failure = match event.kind {
            EventKind::Failed(cause) => Some(cause.to_string()),
            _ => None,
        };
        let is_attempt = matches!(event.kind, EventKind::Delivered | EventKind::Failed(_));
        let has_response = event.status > 0;
        EventView {
            hook: event.id,
            sinks: event.sinks,
            is_quarantine_purge: matches!(event.kind, EventKind::LeftQuarantine(_)),
            id: event.id.to_string(),
            tenant: name.map(|name| text(&name.tenant)),
            source: name.map(|name| text(&name.source)),
            sink: name
                .map(|name| text(&name.name))
                .filter(|name| !name.is_empty()),
            dedupe_key: (!entry.key.is_empty()).then(|| text(entry.key)),
            size: (is_attempt || result == "skipped").then_some(event.body_bytes),
            at: event.at_ms,
            within_ms: event.within_ms.map(u32::from),
            result: result.into(),
            attempt: event.attempt,
            duration_ms: event.known_duration_ms(),
            status: has_response.then_some(event.status),
            failure,
            superseded_by: (result == "superseded").then(|| text(entry.text)),
            response: has_response.then(|| text(entry.text)),
            error: (is_attempt && !has_response && !entry.text.is_empty())
                .then(|| text(entry.text)),
        }
    }

    /// The key that sorts events by time. Within one millisecond, failed attempts precede the end of a delivery.
    pub fn order(&self) -> (u64, bool, u16) {
        (self.at, self.failure.is_none(), self.attempt)
    }
}

/// The source of a hook that was skipped or purged from quarantine, with an empty sink name.
fn source_without_sink(entry: &Entry<'_>) -> Option<SinkName> {
    if !matches!(
        entry.event.kind,
        EventKind::LeftQuarantine(_) | EventKind::Skipped
    ) {
        return None;
    }
    let mut parts = entry.text.split(|byte| *byte == b'/');
    Some(SinkName {
        sink: entry.event.sink,
        tenant: parts.next()?.into(),
        source: parts.next()?.into(),
        name: Box::default(),
    })
}

/// The events from `since_ms` on whose hook `select` accepts.
pub async fn events_since<D: Disk>(
    host: &dyn Host,
    shard: &Shard<D>,
    since_ms: u64,
    select: impl Fn(HookId) -> bool,
) -> Vec<EventView> {
    let rings = shard.dispatch.history().borrow().snapshot();
    let mut found = Vec::new();
    for ring in rings {
        for chunk in ring {
            let is_recent = |entry: &Entry<'_>| entry.event.at_ms >= since_ms;
            for entry in chunk
                .entries()
                .take_while(is_recent)
                .filter(|entry| select(entry.event.id))
            {
                let (state, source) = (shard.store.state(), source_without_sink(&entry));
                found.push(EventView::new(
                    &entry,
                    source.as_ref().or(state.names().get(entry.event.sink)),
                ));
            }
            if !chunk.entries().all(|entry| is_recent(&entry)) {
                break;
            }
            if host.must_yield() {
                host.yield_now().await;
            }
        }
    }
    found
}

/// The newest `limit` finished deliveries and the newest `limit` failed attempts that `select`
/// accepts.
pub async fn events<D: Disk>(
    host: &dyn Host,
    shard: &Shard<D>,
    wanted: &Wanted,
    limit: usize,
    mut select: impl FnMut(&Entry<'_>) -> bool,
) -> Vec<EventView> {
    let rings = shard.dispatch.history().borrow().snapshot();
    let mut found = Vec::new();
    for ring in rings {
        let end = found.len() + limit;
        for chunk in ring {
            let views = chunk.entries().filter(&mut select).filter_map(|entry| {
                let state = shard.store.state();
                let source = source_without_sink(&entry);
                let name = source.as_ref().or(state.names().get(entry.event.sink));
                name.map_or(wanted.is_all(), |name| wanted.is(name))
                    .then(|| EventView::new(&entry, name))
            });
            found.extend(views.take(end - found.len()));
            if found.len() == end {
                break;
            }
            if host.must_yield() {
                host.yield_now().await;
            }
        }
    }
    found
}
