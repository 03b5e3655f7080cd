//! Derives the outcome of each delivery, and the state of the hook, from the store and the history.
//!
//! The store does not distinguish a delivered hook from a purged one. A delivery is therefore
//! `delivered` only if the history has the sink's confirmation. Pure.

use serde_json::{Value, json};

use crate::services::scan::history::EventView;

/// The state of a hook is the first of these outcomes that any of its deliveries has.
const PRECEDENCE: [&str; 5] = ["dead", "waiting", "purged", "unknown", "delivered"];

pub(super) fn is_unfinished(stored: &Value) -> bool {
    stored["deliveries"]
        .as_array()
        .into_iter()
        .flatten()
        .any(|delivery| delivery["state"] != "finished")
}

/// Completes `deliveries` and `state` in the view of a hook. `events` are sorted, oldest first.
pub(super) fn resolve(view: &mut Value, events: &[EventView]) {
    let (purged_from_quarantine, events): (Vec<_>, Vec<_>) =
        events.iter().partition(|event| event.is_quarantine_purge);
    let finished =
        |sink: Option<&str>| json!({ "sink": sink, "attempts": null, "state": "finished" });
    let mut deliveries = view["deliveries"].as_array().cloned().unwrap_or_default();
    for sink in events.iter().map(|event| event.sink.as_deref()) {
        if !deliveries
            .iter()
            .any(|delivery| delivery["sink"].as_str() == sink)
        {
            deliveries.push(finished(sink));
        }
    }
    let sinks = events
        .iter()
        .map(|event| usize::from(event.sinks))
        .fold(deliveries.len(), usize::max);
    deliveries.resize(sinks, finished(None));
    for delivery in &mut deliveries {
        resolve_delivery(delivery, &events);
    }
    let state = PRECEDENCE.into_iter().find(|word| {
        deliveries
            .iter()
            .any(|delivery| delivery["outcome"] == *word)
    });
    if view["state"].is_null() {
        let state = match state {
            Some(state) => state,
            None if view["is_durable"] == false => "waiting",
            None if !purged_from_quarantine.is_empty() => "purged",
            None => "unknown",
        };
        view["state"] = json!(state);
    }
    view["deliveries"] = deliveries.into();
}

fn resolve_delivery(delivery: &mut Value, events: &[&EventView]) {
    let own = || {
        events
            .iter()
            .rev()
            .filter(|event| event.sink.as_deref() == delivery["sink"].as_str())
    };
    let (last, attempt) = (own().next(), own().find(|event| event.result != "purged"));
    let outcome = match (delivery["state"].as_str(), last) {
        (Some("due"), _) => "waiting",
        (Some("dead"), _) => "dead",
        (_, Some(end)) if end.failure.is_none() => {
            delivery["attempts"] = json!(end.attempt);
            delivery["finished_at"] = json!(end.at);
            end.result
        }
        _ => "unknown",
    };
    delivery["outcome"] = json!(outcome);
    if delivery["last_failure"].is_null() {
        // If the outcome is unknown, later attempts may have been evicted.
        let attempt = attempt.filter(|_| outcome != "unknown");
        delivery["last_status"] = json!(attempt.and_then(|event| event.status));
        delivery["last_failure"] = json!(attempt.and_then(|event| event.failure.as_ref()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hook_is_delivered_only_if_every_sink_confirmed_it() {
        let cases: [(&[(&str, &str)], &str); 6] = [
            (&[], "unknown"),
            (&[("a", "delivered")], "unknown"),
            (&[("a", "delivered"), ("b", "failed")], "unknown"),
            (&[("a", "purged"), ("b", "delivered")], "purged"),
            (&[("a", "failed"), ("a", "purged")], "purged"),
            (
                &[("a", "failed"), ("b", "delivered"), ("a", "delivered")],
                "delivered",
            ),
        ];
        for (results, state) in cases {
            let events = results.iter().map(|&(sink, result)| EventView {
                sink: Some(sink.into()),
                sinks: 2,
                result,
                failure: (result == "failed").then(|| "timeout".into()),
                ..EventView::default()
            });
            let mut view = json!({});
            resolve(&mut view, &events.collect::<Vec<_>>());
            assert_eq!(view["state"], state, "{results:?}");
        }
    }
}
