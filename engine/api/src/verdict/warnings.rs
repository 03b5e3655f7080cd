//! Builds the warning in the status for a gap that no other problem shows. Pure.
//!
//! A *gap* is a period in which an event may not have been stored. It fails the *daily check*, which is `ankusa report
//! --check --strict` on the last 24 hours, so the status must show it too. Any client can cause a gap, so this warning
//! sends no notification.

use std::collections::BTreeMap;

use ankusa_problems::{Code, Effect, Problem, Subject};
use ankusa_runtime::advice::Advice;
use ankusa_runtime::gaps::Cause;
use ankusa_runtime::names::SourceId;
use ankusa_runtime::text::time;

use super::advice::{explain_all, settle};
use crate::MissedEvents;

/// The causes of gaps that other problems in the status already show, by the subject of those problems.
pub struct Shown(BTreeMap<Subject, Vec<Cause>>);

impl Shown {
    /// Collects the causes that `problems` show. `intended` gives the source that an unknown path was meant for.
    pub fn by<'a>(
        problems: impl Iterator<Item = &'a Problem>,
        intended: impl Fn(&str) -> Option<SourceId>,
    ) -> Shown {
        let mut shown = BTreeMap::<_, Vec<_>>::new();
        for problem in problems {
            let causes = match (problem.code, problem.code.effect()) {
                (Code::HooksRateLimited, Effect::Gap(cause))
                | (_, Effect::Gap(cause @ Cause::Unready)) => vec![cause, Cause::Refused],
                (Code::SourceQuarantining, _) => vec![Cause::Verification],
                (_, Effect::Gap(cause)) => vec![cause],
                _ => continue,
            };
            let subject = match &problem.subject {
                Subject::Path(path) => intended(path).map_or(Subject::Node, Subject::Source),
                Subject::Certificate(_) => Subject::Node,
                subject => subject.clone(),
            };
            shown.entry(subject).or_default().extend(causes);
        }
        Shown(shown)
    }

    /// Whether a problem of the source, its tenant or the node already shows gaps with this cause.
    pub fn has(&self, names: &SourceId, cause: Cause) -> bool {
        let subjects = [
            Subject::Node,
            Subject::Tenant(names.tenant.clone()),
            Subject::Source(names.clone()),
        ];
        subjects
            .iter()
            .filter_map(|subject| self.0.get(subject))
            .any(|causes| causes.contains(&cause))
    }
}

/// The warning for the gaps of one source. `since_ms` is the start of the daily check's period.
pub fn of_source(missed: &MissedEvents, since_ms: u64) -> Problem {
    let mut advice = missed.advice.clone();
    if let Some(last) = missed.periods.last().filter(|_| !missed.continues) {
        advice = advice.then(settle(missed, since_ms, last.until));
    }
    let subject = Subject::Source(SourceId::owned(&missed.tenant, &missed.source));
    warning(subject, &missed.subject(), missed, advice)
}

/// One warning for the gaps that affect every source. `worst` has the most serious of them.
pub fn of_node(worst: &MissedEvents) -> Problem {
    let text = match worst.needs_no_action() {
        true => {
            "The events should arrive by themselves. To pass the daily check now, find the gaps to settle"
        }
        false => "Find the next step for each source",
    };
    warning(
        Subject::Node,
        "The node",
        worst,
        Advice::new().run(text, "ankusa report"),
    )
}

/// The warning for a node that has no record of its gaps before `until_ms`.
pub fn unrecorded(until_ms: u64) -> Problem {
    Problem::warning(
        Code::HooksGap,
        Subject::Outage(until_ms / 1000),
        format!(
            "The node has no record of its gaps before {}, so the daily check cannot pass for a day.",
            time(until_ms)
        ),
        "Look for failed deliveries at each provider, and resend them.",
    )
}

fn warning(subject: Subject, name: &str, missed: &MissedEvents, advice: Advice) -> Problem {
    let from = time(missed.periods.first().map_or(0, |period| period.from));
    let until = time(missed.periods.last().map_or(0, |period| period.until));
    let period = match from == until {
        true => format!("at {from}"),
        false => format!("between {from} and {until}"),
    };
    let causes = explain_all(&missed.causes);
    let message = format!("{name} may have missed events {period}: {causes}.");
    Problem {
        is_note: missed.needs_no_action(),
        ..Problem::warning(Code::HooksGap, subject, message, advice)
    }
}
