//! Formats the history of one hook for a terminal. Pure.

use ankusa_api::{Delivery, HookHistory};
use ankusa_jobs::scan::history::EventView as HistoryEvent;
use ankusa_routing::dedupe::Chunks;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::output::{block, date, fields, last_result, path, table, text};

const EVENTS_SHOWN: usize = 10;

pub(super) fn body(hook: &HookHistory) -> Option<Vec<u8>> {
    STANDARD.decode(hook.body_base64.as_ref()?).ok()
}

/// `None` unless the body is valid gzip within the limits of [`Chunks`].
fn decompressed(body: &[u8]) -> Option<Vec<u8>> {
    let mut chunks @ Chunks::Gzip(_) = Chunks::of(body) else {
        return None;
    };
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.next_chunk().ok()? {
        bytes.extend_from_slice(chunk);
    }
    Some(bytes)
}

/// `json` is the hook as the node sent it.
pub(super) fn render(hook: &HookHistory, json: &serde_json::Value) -> String {
    let halves = hook.halves.as_ref();
    let mut sections = vec![fields([
        ("Hook", text(&hook.id)),
        ("Node", text(&json["node"])),
        ("State", text(&hook.state)),
        (
            "Reason",
            text(
                hook.refusal_reason
                    .as_ref()
                    .or(hook.quarantine_reason.as_ref()),
            ),
        ),
        ("Source", path([&hook.tenant, &hook.source])),
        ("Event type", text(&hook.event_type)),
        ("Group", text(&hook.group)),
        ("Batch", text(&hook.batch_id)),
        ("Key", text(&hook.dedupe_key)),
        ("Received", date(hook.received_at)),
        (
            "Released",
            date(hook.release.as_ref().and_then(|release| release.at)),
        ),
        ("Client", text(&hook.client)),
        ("Path", text(&hook.target)),
        (
            "Content type",
            text(hook.content_type.as_ref().filter(|name| !name.is_empty())),
        ),
        ("Body bytes", text(hook.size)),
        ("Verification", text(&hook.verification)),
        ("On disk", text(halves.map(|halves| &halves.local))),
        ("In intake log", text(halves.map(|halves| &halves.log))),
        ("Found in", text(&hook.found_in)),
        ("Read error", text(&hook.read_error)),
        ("History error", text(&hook.history_error)),
    ])];
    let (deliveries, events) = (&hook.deliveries, &hook.events);
    if !deliveries.is_empty() {
        sections.push(table(
            ["SINK", "OUTCOME", "ATTEMPTS", "LAST RESULT", "DETAIL"],
            deliveries.iter().map(delivery_row),
        ));
    }
    if !events.is_empty() {
        let newest = &events[events.len().saturating_sub(EVENTS_SHOWN)..];
        sections.push(table(
            ["TIME", "SINK", "RESULT", "STATUS", "MS", "RESPONSE"],
            newest.iter().map(event_row),
        ));
    }
    if hook.state == "unknown"
        || deliveries
            .iter()
            .any(|delivery| delivery.outcome.as_deref() == Some("unknown"))
    {
        let history = match hook.kept_since.or(hook.history_since) {
            None => "is disabled".into(),
            since => format!("starts at {}", date(since)),
        };
        sections.push(format!("Unknown means that the node has no record of a delivery or a purge.\nIts history {history}."));
    }
    if let Some(body) = body(hook) {
        let headers = hook
            .headers
            .iter()
            .flatten()
            .map(|[name, value]| format!("  {}: {}", text(name), text(value)));
        sections.push(format!(
            "Headers:\n{}",
            headers.collect::<Vec<_>>().join("\n")
        ));
        sections.push(match decompressed(&body) {
            Some(body) => format!("Body, decompressed from gzip:\n{}", block(&body)),
            None => format!("Body:\n{}", block(&body)),
        });
    }
    sections.join("\n\n")
}

fn delivery_row(delivery: &Delivery) -> [String; 5] {
    let detail = match (delivery.outcome.as_deref(), delivery.waits_for.as_deref()) {
        (_, Some("paused_sink")) => "the sink is paused".into(),
        (_, Some("failing_sink")) => "the sink's breaker is open".into(),
        (_, Some("next_attempt")) => format!("next attempt at {}", date(delivery.due_at)),
        (_, Some("debounce")) => "held by debounce".into(),
        (_, Some("earlier_hook")) => "behind an earlier hook of its group".into(),
        (_, Some("dead_letter")) => "blocked by a dead letter of its group".into(),
        (_, Some(_)) => "queued or in progress".into(),
        (Some("superseded"), _) => format!("by {}", text(&delivery.superseded_by)),
        (Some("dead"), _) => {
            let dead = delivery.dead.clone().unwrap_or_default();
            format!("{}, {}", date(dead.died_at), text(dead.reason))
        }
        _ => marked(date(delivery.finished_at), delivery.finished_within_ms),
    };
    [
        text(&delivery.sink),
        text(&delivery.outcome),
        text(delivery.requests.or(delivery.attempts.map(u32::from))),
        last_result(&delivery.last),
        detail,
    ]
}

/// Marks a time that is approximate.
fn marked(time: String, within_ms: Option<u32>) -> String {
    match within_ms {
        Some(_) => format!("about {time}"),
        None => time,
    }
}

fn event_row(event: &HistoryEvent) -> [String; 6] {
    [
        marked(date(event.at), event.within_ms),
        text(&event.sink),
        text(&event.result),
        event.status.map_or_else(|| text(&event.failure), text),
        text(event.duration_ms),
        text(event.response.as_ref().or(event.error.as_ref())),
    ]
}
