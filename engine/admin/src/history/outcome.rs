//! Derives the outcome of each delivery, and the state of the hook, from the store and the history.
//!
//! The store does not distinguish a delivered hook from a purged one. A delivery is therefore
//! `delivered` only if the history has the sink's confirmation. Pure.

use ankusa_api::{Delivery, HookHistory, LastAttempt};
use ankusa_events::history::PRECEDENCE;
use ankusa_jobs::scan::history::EventView;

/// Completes `deliveries` and `state` in the view of a hook. `events` are sorted, oldest first.
pub(super) fn resolve(view: &mut HookHistory, events: &[EventView]) {
    let (skipped, events): (Vec<_>, Vec<_>) =
        events.iter().partition(|event| event.result == "skipped");
    let (purged_from_quarantine, events): (Vec<_>, Vec<_>) =
        (events.into_iter()).partition(|event| event.is_quarantine_purge);
    let finished = |sink| Delivery {
        sink,
        state: "finished".into(),
        ..Delivery::default()
    };
    let deliveries = &mut view.deliveries;
    for event in &events {
        if !deliveries
            .iter()
            .any(|delivery| delivery.sink == event.sink)
        {
            deliveries.push(finished(event.sink.clone()));
        }
    }
    let sinks = events
        .iter()
        .map(|event| usize::from(event.sinks))
        .fold(deliveries.len(), usize::max);
    deliveries.resize(sinks, finished(None));
    for delivery in deliveries.iter_mut() {
        resolve_delivery(delivery, &events);
    }
    let has = |outcome: &&str| {
        deliveries
            .iter()
            .any(|d| d.outcome.as_deref() == Some(outcome))
    };
    if view.state.is_empty() {
        let state = match PRECEDENCE.into_iter().find(has) {
            Some(state) => state,
            None if view.is_durable == Some(false) => "waiting",
            None if !skipped.is_empty() => "skipped",
            None => purged_from_quarantine
                .last()
                .map_or("unknown", |end| &end.result),
        };
        view.state = state.into();
    }
}

fn resolve_delivery(delivery: &mut Delivery, events: &[&EventView]) {
    let own = || {
        events
            .iter()
            .rev()
            .filter(|event| event.sink == delivery.sink)
    };
    let requests = || own().filter(|event| matches!(event.result.as_str(), "delivered" | "failed"));
    let attempt = requests().next();
    // Prefer a delivery result to a *handover*, the record that another node has taken the hook. The handover can
    // be the newer event, because a retired node records it only at its next start.
    let result = own().find(|event| event.result != "handed_over");
    let last = result
        .filter(|event| event.failure.is_none())
        .or(own().next());
    let outcome = match (delivery.state.as_str(), last) {
        ("due", _) => "waiting",
        ("dead", _) => "dead",
        (_, Some(end)) if end.failure.is_none() => {
            delivery.attempts = Some(end.attempt);
            delivery.finished_at = Some(end.at);
            delivery.finished_within_ms = end.within_ms;
            delivery.superseded_by.clone_from(&end.superseded_by);
            end.result.as_str()
        }
        _ => "unknown",
    };
    delivery.outcome = Some(outcome.into());
    // The history may have dropped some of the HTTP requests to the sink, so their count is raised to the number of
    // attempts.
    delivery.requests =
        (delivery.attempts).map(|used| (requests().count() as u32).max(used.into()));
    if delivery
        .last
        .as_ref()
        .is_none_or(|last| last.last_failure.is_none())
    {
        // If the outcome is unknown, later attempts may have been dropped from the history, so the last known one
        // is not shown.
        let attempt = attempt.filter(|_| outcome != "unknown");
        delivery.last = Some(LastAttempt {
            last_status: attempt.and_then(|event| event.status),
            last_failure: attempt.and_then(|event| event.failure.clone()),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_include_those_that_have_used_no_attempt() {
        for (attempts, failures, requests) in [(0, 2, 2), (5, 2, 5), (0, 0, 0)] {
            let failure = EventView {
                result: "failed".into(),
                failure: Some("status:503".into()),
                ..EventView::default()
            };
            let mut delivery = Delivery {
                state: "due".into(),
                attempts: Some(attempts),
                ..Delivery::default()
            };
            resolve_delivery(&mut delivery, &vec![&failure; failures]);
            assert_eq!(
                (delivery.attempts, delivery.requests),
                (Some(attempts), Some(requests))
            );
        }
    }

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
                result: result.into(),
                failure: (result == "failed").then(|| "timeout".into()),
                ..EventView::default()
            });
            let mut view = HookHistory::default();
            resolve(&mut view, &events.collect::<Vec<_>>());
            assert_eq!(view.state, state, "{results:?}");
        }
    }
}
