//! The text with which a problem is cleared: what works again, and what does not.
//!
//! The event that clears a problem is its *all-clear*. It must not suggest that all is well while the same source or
//! sink, its *owner*, has other open problems. This file does no I/O, and runs on core 0.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{Notice, Notices};

/// The most problems that an all-clear quotes as still open for the same owner.
const QUOTED_MAX: usize = 3;

/// The problem codes of a sink whose deliveries fail. `RETRYING` is the mildest. If the failures become worse, it ends
/// and one of the other codes appears.
const FAILING: [&str; 5] = [
    RETRYING,
    "sink_failing",
    "sink_rejecting",
    "sink_timing_out",
    "sink_event_types_failing",
];
const RETRYING: &str = "sink_retrying";

/// The problems that are still open.
pub(super) struct Open<'a> {
    by_id: &'a Notices,
    by_owner: BTreeMap<Owner<'a>, Vec<&'a Notice>>,
}

/// The kind and the name of a source or sink.
type Owner<'a> = (&'a str, &'a str);

fn owner(notice: &Notice) -> Option<Owner<'_>> {
    let subject = &notice.data["subject"];
    subject["source"].as_str()?;
    Some((subject["kind"].as_str()?, notice.name()))
}

impl<'a> Open<'a> {
    pub(super) fn new(by_id: &'a Notices) -> Open<'a> {
        let mut by_owner = BTreeMap::<_, Vec<_>>::new();
        for notice in by_id.values() {
            if let Some(owner) = owner(notice) {
                by_owner.entry(owner).or_default().push(notice);
            }
        }
        Open { by_id, by_owner }
    }

    /// Whether the sink has an open problem with its deliveries. A paused sink counts as failing, because it has
    /// not shown that it works again.
    fn is_failing(&self, sink: &str) -> bool {
        let problems = self.by_owner.get(&("sink", sink)).into_iter().flatten();
        problems
            .filter_map(|own| own.data["code"].as_str())
            .any(|code| FAILING.contains(&code) || code == "sink_paused")
    }

    /// Whether `old` is a `RETRYING` problem that has ended while its sink still fails or is paused. No all-clear is
    /// sent in that case, because nothing has been repaired.
    pub(super) fn replaces(&self, old: &Notice) -> bool {
        old.data["code"] == RETRYING && self.is_failing(old.name())
    }

    /// One alert can name further sinks that cannot reach the same server. Returns those named by `alert` that work
    /// again.
    pub(super) fn recovered<'n>(&self, alert: &'n Notice) -> Vec<&'n str> {
        let names = alert.named.values().map(String::as_str);
        names.filter(|sink| !self.is_failing(sink)).collect()
    }

    /// The summary of the event that clears `old`.
    pub(super) fn summary(&self, id: &str, old: &Notice) -> String {
        let remaining = owner(old).and_then(|owner| self.by_owner.get(&owner));
        let mut text = match (self.by_id.get(id), remaining) {
            (Some(warning), _) => format!("The error has become a warning: {}", warning.message()),
            (None, None) => good_news(id, &old.data),
            (None, Some(others)) => {
                let quoted =
                    Vec::from_iter(others.iter().take(QUOTED_MAX).map(|other| other.message()));
                format!(
                    "The problem {id} has ended. Still open: {}",
                    quoted.join(" ")
                )
            }
        };
        let (open, ended): (Vec<&str>, Vec<&str>) = (old.named.values().map(String::as_str))
            .partition(|name| self.by_owner.contains_key(&("sink", *name)));
        for (label, names) in [
            ("Also recovered", ended),
            ("These sinks still have problems", open),
        ] {
            if !names.is_empty() {
                text += &format!(" {label}: {}.", names.join(", "));
            }
        }
        text
    }
}

/// Returns the sentence that says what works again after the problem `id`. The problem's code is matched as text,
/// because another release may have stored the notice.
fn good_news(id: &str, data: &Value) -> String {
    let name = data["subject"]["name"].as_str().unwrap_or_default();
    match data["code"].as_str().unwrap_or_default() {
        // A problem that reports missed or lost events ends only because it expires. The events have not come back, so
        // the text must not suggest a repair.
        code if code == "events_may_be_missed" || !data["loss"].is_null() => {
            format!("The notice {id} is no longer shown.")
        }
        RETRYING => format!("Sink {name} has no more failing deliveries."),
        code if FAILING.contains(&code) => {
            format!("Sink {name} is no longer failing.")
        }
        "sink_paused" => format!("Sink {name} is no longer paused."),
        "dead_letters" => format!("Sink {name} has no more dead letters."),
        "verification_failing" | "source_quarantining" => {
            format!("The requests of source {name} no longer fail verification.")
        }
        "intake_unavailable" => "The intake log works again.".into(),
        "store_full" => "The store has room again.".into(),
        "fleet_dedupe_down" => "Redis works again.".into(),
        "archive_failing" => "The archive works again.".into(),
        _ => format!("The problem {id} has ended."),
    }
}

/// Builds the `data` of an all-clear from the `data` of its alert. The summary is also put in `message`, because
/// older transforms show only that member.
pub(super) fn data(mut data: Value, summary: &str) -> Value {
    let alert = data["message"].as_str().unwrap_or_default();
    data["message"] = format!("{summary} The alert was: {alert}").into();
    data["summary"] = summary.into();
    data
}
