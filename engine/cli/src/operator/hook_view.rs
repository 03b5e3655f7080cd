//! Formats the history of one hook for a terminal. Pure.

use ankusa_api::{Delivery, HookHistory};
use ankusa_jobs::scan::history::EventView as HistoryEvent;
use ankusa_routing::dedupe::Chunks;
use ankusa_runtime::text::precise_time;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::output::{block, fields, last_result, path, table, text};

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
        ("Commit", text(hook.commit_ms.map(|ms| format!("{ms} ms")))),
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
        let newest = events.len().saturating_sub(EVENTS_SHOWN)..events.len();
        sections.push(table(
            [
                "TIME", "SINK", "RESULT", "STATUS", "WAIT MS", "MS", "RESPONSE",
            ],
            newest.map(|at| event_row(&events[at], wait_ms(hook, at))),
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

/// A time in UTC, with its milliseconds.
fn date(ms: impl Into<Option<u64>>) -> String {
    text(ms.into().map(precise_time))
}

/// How long the attempt `hook.events[at]` waited to start: since the sink's previous event, or since the commit if it
/// is the first attempt. `None` for an event that is not an attempt, and if one of these times is not known.
fn wait_ms(hook: &HookHistory, at: usize) -> Option<u64> {
    let event = &hook.events[at];
    let began_ms = event.at.saturating_sub(event.duration_ms?.into());
    let previous = hook.events[..at].iter().rfind(|e| e.sink == event.sink);
    let since_ms = match (previous, &hook.release) {
        (Some(previous), _) => previous.within_ms.is_none().then_some(previous.at)?,
        // The earlier attempts have left the history.
        (None, _) if event.attempt > 1 => return None,
        (None, Some(release)) => release.at?,
        (None, None) => hook.received_at? + u64::from(hook.commit_ms.unwrap_or(0)),
    };
    // In `dual` mode, a delivery can start before the intake log has confirmed the hook.
    Some(began_ms.saturating_sub(since_ms))
}

fn event_row(event: &HistoryEvent, wait_ms: Option<u64>) -> [String; 7] {
    [
        marked(date(event.at), event.within_ms),
        text(&event.sink),
        text(&event.result),
        event.status.map_or_else(|| text(&event.failure), text),
        text(wait_ms),
        text(event.duration_ms),
        text(event.response.as_ref().or(event.error.as_ref())),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_times_of_a_hook_add_up_in_milliseconds() {
        const RECEIVED_MS: u64 = 1_800_000_000_007;
        let attempt = |sink: &str, attempt, after_ms, duration_ms| HistoryEvent {
            sink: Some(sink.into()),
            result: "failed".into(),
            status: Some(503),
            attempt,
            at: RECEIVED_MS + after_ms,
            duration_ms: Some(duration_ms),
            ..HistoryEvent::default()
        };
        let hook = HookHistory {
            received_at: Some(RECEIVED_MS),
            commit_ms: Some(521),
            events: vec![
                attempt("early", 1, 30, 10),
                attempt("app", 1, 2_561, 40),
                attempt("old", 7, 3_000, 5),
                attempt("app", 2, 3_600, 39),
            ],
            ..HookHistory::default()
        };
        let shown = render(&hook, &serde_json::Value::Null);
        let words = |line: &str| Vec::from_iter(line.split_whitespace()).join(" ");
        let lines = Vec::from_iter(shown.lines().map(words));
        for end in [
            "2027-01-15T08:00:00.007Z",
            "521 ms",
            "2027-01-15T08:00:00.037Z early failed 503 0 10",
            "2027-01-15T08:00:02.568Z app failed 503 2000 40",
            "2027-01-15T08:00:03.007Z old failed 503 - 5",
            "2027-01-15T08:00:03.607Z app failed 503 1000 39",
        ] {
            assert!(lines.iter().any(|l| l.ends_with(end)), "{end}\n{shown}");
        }
    }
}
