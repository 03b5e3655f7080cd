//! Lets one alert name all sinks that cannot reach the same server.
//!
//! An *alert* is the event that raises a problem, and it is sent to a *lifecycle sink*. *Neighbors* are failing
//! delivery sinks that share a server. The first alert about one of them names the others.
//!
//! Each neighbor still gets its own alert. If an open alert has named the neighbor, its own is marked as *redundant*,
//! so that the lifecycle sink's filter can skip it. A neighbor that fails later, or that still fails after the first
//! alert is cleared, gets a normal alert. This file does no I/O, and runs on core 0.

use std::collections::BTreeMap;

use super::{Change, Ledger, Notice};

/// The limit on the names in one alert, because chats cut long messages. The next alert names the rest.
const NAMES_BYTES_MAX: usize = 800;

impl Ledger {
    /// The alerts that the lifecycle sink has confirmed, except redundant ones and those with a pending change.
    pub(super) fn open_alerts(&self) -> impl Iterator<Item = (&String, &Notice)> {
        self.known
            .iter()
            .filter_map(|(id, (notice, is_confirmed))| {
                (*is_confirmed && notice.was_alerted() && !self.changes.contains_key(id))
                    .then_some((id, notice))
            })
    }

    /// Returns `change` marked as redundant if an open alert has already named its sink. Otherwise adds to it the names
    /// of the neighbors whose alerts are still to be sent.
    pub(super) fn with_neighbors(&self, mut change: Change) -> Change {
        if !change.is_raised || change.notice.server.is_none() {
            return change;
        }
        let is_error = change.notice.is_error;
        let alerts = self
            .open_alerts()
            .filter(|(_, alert)| alert.is_error == is_error);
        let named_by = BTreeMap::from_iter(
            alerts.flat_map(|(id, alert)| alert.named.keys().map(move |named| (named, id))),
        );
        // A problem that has already had a normal alert is never marked as redundant, because the filter would then
        // skip its all-clear too.
        let has_own_alert = self
            .known
            .get(&change.id)
            .is_some_and(|(old, _)| old.was_alerted());
        if let Some(alert) = named_by.get(&change.id).filter(|_| !has_own_alert) {
            change.notice.data["follows"] = alert.as_str().into();
            change.notice.data["redundant"] = true.into();
            return change;
        }
        let mut bytes = 0;
        for (id, other) in &self.changes {
            let is_neighbor = other.is_raised
                && other.notice.server == change.notice.server
                && other.notice.is_error == is_error;
            if is_neighbor && *id != change.id && !named_by.contains_key(id) {
                bytes += other.notice.name().len() + ", ".len();
                if bytes > NAMES_BYTES_MAX {
                    break;
                }
                change
                    .notice
                    .named
                    .insert(id.clone(), other.notice.name().into());
            }
        }
        change
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Lets the sinks of one server fail for a while; `a?` is a warning, and `a!` has another cause.
    /// Returns what a chat without redundant events shows.
    fn chat(ledger: &mut Ledger, failing: &str) -> Vec<String> {
        let notice = |id: &str| {
            let name = id.trim_end_matches(['?', '!']);
            let is_error = !id.ends_with('?');
            let code = if is_error {
                "sink_failing"
            } else {
                "sink_retrying"
            };
            Notice {
                is_error,
                server: (!id.ends_with('!')).then(|| "app".into()),
                data: json!({
                    "code": code, "message": format!("{id} fails."),
                    "subject": { "kind": "sink", "source": name, "name": name },
                }),
                ..Notice::default()
            }
        };
        let current = failing
            .split_whitespace()
            .map(|name| (name.replace('!', ""), notice(name)))
            .collect();
        let mut shown = Vec::new();
        for now_ms in 0..4 {
            ledger.observe(&current, now_ms, now_ms + 1);
            while let Some(mut change) = ledger.next(now_ms) {
                change.notice.is_skipped = change.notice.is_redundant();
                if !change.notice.is_skipped {
                    shown.extend(change.data()["summary"].as_str().map(String::from));
                }
                ledger.done(&change);
            }
        }
        shown
    }

    #[test]
    fn every_failing_sink_is_named_and_no_all_clear_hides_one() {
        let ledger = &mut Ledger::default();
        assert_eq!(
            chat(ledger, "a b c"),
            ["a fails. Also failing at the same server: b, c."]
        );
        assert_eq!(chat(ledger, "a b c d"), ["d fails."]);
        assert_eq!(
            chat(ledger, "c d"),
            [
                "Sink a is no longer failing. Also recovered: b. These sinks still have problems: c.",
                "c fails."
            ]
        );
        assert_eq!(
            chat(ledger, ""),
            [
                "Sink c is no longer failing.",
                "Sink d is no longer failing."
            ]
        );
    }

    #[test]
    fn an_outage_that_becomes_worse_sends_no_all_clear() {
        let ledger = &mut Ledger::default();
        assert_eq!(chat(ledger, "a?"), ["a? fails."]);
        assert_eq!(chat(ledger, "a"), ["a fails."]);
        assert_eq!(chat(ledger, "").len(), 2);
    }

    #[test]
    fn an_alert_is_repeated_once_if_its_sink_is_left_with_another_cause() {
        let ledger = &mut Ledger::default();
        chat(ledger, "a b c");
        assert!(chat(ledger, "a").is_empty());
        assert_eq!(
            chat(ledger, "a!"),
            ["a! fails. These sinks have recovered: b, c."]
        );
        assert_eq!(chat(ledger, ""), ["Sink a is no longer failing."]);
    }

    #[test]
    fn many_sinks_are_named_once_in_few_alerts() {
        let names = Vec::from_iter((100..400).map(|n| format!("sink-{n}")));
        let shown = chat(&mut Ledger::default(), &names.join(" "));
        assert_eq!(shown.len(), 4);
        assert!(
            names
                .iter()
                .all(|name| shown.concat().matches(name.as_str()).count() == 1)
        );
    }
}
