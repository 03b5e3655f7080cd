//! The intended differences from earlier releases. Each quotes the changelog.

use super::counts::{Difference, Measure};
use super::scenario::{Failure, Incident, Routine, Scenario};
use super::senders::Sender;

/// The `reply_timeout_ms` that `init` writes for Stripe.
const CHECKOUT_WAIT_MS: u64 = 1_900;

struct Listed {
    /// The releases that differ.
    releases: &'static [&'static str],
    measures: &'static [Measure],
    applies: fn(&Scenario) -> bool,
    allowance: Allowance,
    note: &'static str,
}

/// How much of a difference an entry explains. The rest must be within the usual margin.
#[derive(Clone, Copy)]
enum Allowance {
    All,
    /// Only the exit code 0, or 75 while an event that always fails waits. A missing event is a difference of its own.
    Success,
    /// As long again as the outage, because delays double.
    Outage,
    /// One early retry of each event that always fails.
    RunPerBadEvent,
    /// One failed attempt of each event.
    RequestPerEvent,
    /// An alert and an all-clear for each source that only the new binary names.
    AlertPerNamedSource,
}

/// The comparison in which a difference has appeared.
pub(super) struct Circumstances<'a> {
    /// The output of `ankusa version`.
    pub(super) old_version: &'a str,
    pub(super) scenario: &'a Scenario,
    pub(super) newly_named_sources: u64,
}

const LISTED: &[Listed] = &[
    Listed {
        releases: &["0.9.0"],
        measures: &[Measure::Exit("report --check --strict")],
        applies: |scenario| {
            scenario.is_aged
                && matches!(
                    scenario.incident,
                    Incident::Restart
                        | Incident::Outage {
                            restarts_node: true,
                            ..
                        }
                )
        },
        allowance: Allowance::Success,
        note: "Two short restarts no longer count as one outage",
    },
    Listed {
        releases: &["0.8.0"],
        measures: &[
            Measure::MedianDelaySeconds,
            Measure::LongestDelaySeconds,
            Measure::CheckoutDelaySeconds,
        ],
        applies: has_outage_with_responses,
        allowance: Allowance::All,
        note: "Delivery can resume later after an outage",
    },
    Listed {
        releases: &["0.8.0"],
        measures: &[Measure::ResumeSeconds],
        applies: has_outage_with_responses,
        allowance: Allowance::Outage,
        note: "Delivery can resume later after an outage",
    },
    Listed {
        releases: &["0.8.0"],
        measures: &[Measure::Requests],
        applies: has_outage_with_responses,
        allowance: Allowance::RequestPerEvent,
        note: "An adopted handler gets each new hook once during an outage",
    },
    Listed {
        releases: &["0.8.0"],
        measures: &[
            Measure::Exit("source remove-sink"),
            Measure::Exit("report --check"),
        ],
        applies: removes_failing_sink,
        allowance: Allowance::All,
        note: "`source remove-sink` and `source delete` wait for running deliveries",
    },
    Listed {
        releases: &["0.7.0", "0.8.0"],
        measures: &[Measure::RepeatedRuns],
        applies: |scenario| scenario.handler.bad_events > 1,
        allowance: Allowance::RunPerBadEvent,
        note: "Hooks that got 500 or 502 in a row are retried together",
    },
    Listed {
        releases: &["0.7.0"],
        measures: &[Measure::ChatMessages],
        applies: has_slow_checkouts,
        allowance: Allowance::AlertPerNamedSource,
        note: "If `status` warns that the handler takes longer",
    },
    Listed {
        releases: &["0.7.0", "0.8.0"],
        measures: &[Measure::ChatMessages],
        applies: |scenario| matches!(scenario.incident, Incident::Outage { .. }),
        allowance: Allowance::AlertPerNamedSource,
        note: "A delivery that keeps failing raises the warning `sink_retrying`",
    },
];

fn has_slow_checkouts(scenario: &Scenario) -> bool {
    let is_slow =
        scenario.incident == Incident::Burst || scenario.handler.work_ms >= CHECKOUT_WAIT_MS;
    is_slow
        && (0..scenario.sources).any(|source| scenario.sender_of(source) == Sender::StripeCheckout)
}

fn removes_failing_sink(scenario: &Scenario) -> bool {
    scenario.incident == Incident::Command(Routine::RemoveSink) && scenario.handler.bad_events > 0
}

/// A connection cannot show the end of such an outage.
fn has_outage_with_responses(scenario: &Scenario) -> bool {
    match scenario.incident.failure() {
        Some(Failure::Errors | Failure::Closing) => true,
        Some(Failure::Stopped | Failure::Unreachable) => scenario.handler.has_proxy,
        Some(Failure::WrongCertificate) | None => false,
    }
}

pub(super) fn note(difference: &Difference, seen: &Circumstances<'_>) -> Option<&'static str> {
    let version = seen.old_version.split_whitespace().nth(1)?;
    let is_within = |allowance| match allowance {
        Allowance::All => true,
        Allowance::Success => {
            difference.new == 0 || (difference.new == 75 && seen.scenario.handler.bad_events > 0)
        }
        Allowance::Outage => {
            difference.is_explained_by(seen.scenario.incident.duration().as_secs())
        }
        Allowance::RequestPerEvent => difference.is_explained_by(seen.scenario.events as u64),
        Allowance::RunPerBadEvent => {
            difference.is_explained_by(seen.scenario.handler.bad_events as u64)
        }
        Allowance::AlertPerNamedSource => difference.is_explained_by(2 * seen.newly_named_sources),
    };
    let excuses = |listed: &&Listed| {
        listed.releases.contains(&version.trim_end_matches("-dev"))
            && listed.measures.contains(&difference.measure)
            && (listed.applies)(seen.scenario)
            && is_within(listed.allowance)
    };
    LISTED.iter().find(excuses).map(|listed| listed.note)
}

#[cfg(test)]
mod tests {
    use super::super::scenario::ROWS;
    use super::*;

    #[test]
    fn an_entry_explains_only_its_allowance() {
        for (row, measure, newly_named_sources, highest) in [
            ("shared-application", Measure::ChatMessages, 2, 7),
            ("broken-script", Measure::Requests, 0, 6),
            ("failing-events", Measure::RepeatedRuns, 0, 15),
        ] {
            let seen = Circumstances {
                old_version: "ankusa 0.8.0",
                scenario: &ROWS.iter().find(|(name, _)| *name == row).expect(row).1,
                newly_named_sources,
            };
            let is_listed = |new| {
                note(
                    &Difference {
                        measure,
                        old: 0,
                        new,
                    },
                    &seen,
                )
                .is_some()
            };
            assert!(is_listed(highest) && !is_listed(highest + 1), "{row}");
        }
    }

    #[test]
    fn every_listed_difference_has_its_upgrade_note() {
        let page = ankusa_harness::internal::page("CHANGELOG.md");
        for listed in LISTED {
            assert!(page.contains(listed.note), "{}", listed.note);
        }
    }
}
