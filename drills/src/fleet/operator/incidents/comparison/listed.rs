//! The intended differences from earlier releases. Each quotes its upgrade note.

use super::counts::Measure;
use super::scenario::{Failure, Incident, Routine, Scenario};
use super::senders::Sender;

/// The `reply_timeout_ms` that `init` writes for Stripe.
const CHECKOUT_WAIT_MS: u64 = 1_900;

struct Listed {
    /// The releases that were better.
    releases: &'static [&'static str],
    measures: &'static [Measure],
    applies: fn(&Scenario) -> bool,
    note: &'static str,
}

const LISTED: &[Listed] = &[
    Listed {
        releases: &["0.8.0"],
        measures: &[
            Measure::MedianDelaySeconds,
            Measure::LongestDelaySeconds,
            Measure::CheckoutDelaySeconds,
        ],
        applies: has_outage_with_responses,
        note: "Delivery can resume later after an outage",
    },
    Listed {
        releases: &["0.8.0"],
        measures: &[
            Measure::Exit("source remove-sink"),
            Measure::Exit("report --check"),
        ],
        applies: removes_failing_sink,
        note: "`source remove-sink` and `source delete` wait for running deliveries",
    },
    Listed {
        releases: &["0.7.0", "0.8.0"],
        measures: &[Measure::RepeatedRuns],
        applies: |scenario| scenario.handler.bad_events > 1,
        note: "Hooks that got 500 in a row are retried together",
    },
    Listed {
        releases: &["0.7.0"],
        measures: &[Measure::ChatMessages],
        applies: has_slow_checkouts,
        note: "If `status` warns that the handler takes longer",
    },
    Listed {
        releases: &["0.7.0", "0.8.0"],
        measures: &[Measure::ChatMessages],
        applies: has_outage_of_quiet_sources,
        note: "A delivery that keeps failing raises the warning `sink_retrying`",
    },
];

/// Their breakers stay closed, so those releases name none of them.
fn has_outage_of_quiet_sources(scenario: &Scenario) -> bool {
    matches!(scenario.incident, Incident::Outage { .. }) && scenario.events < 2 * scenario.sources
}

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
    match scenario.incident {
        Incident::Outage { failure, .. } => {
            failure == Failure::Errors || scenario.handler.has_proxy
        }
        _ => false,
    }
}

/// `old_version` is the output of `ankusa version`.
pub(super) fn note(
    old_version: &str,
    measure: Measure,
    scenario: &Scenario,
) -> Option<&'static str> {
    let version = old_version.split_whitespace().nth(1)?;
    let excuses = |listed: &&Listed| {
        listed.releases.contains(&version.trim_end_matches("-dev"))
            && listed.measures.contains(&measure)
            && (listed.applies)(scenario)
    };
    LISTED.iter().find(excuses).map(|listed| listed.note)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_listed_difference_has_its_upgrade_note() {
        let page = include_str!("../../../../../../docs/operate/upgrading.md");
        for listed in LISTED {
            assert!(page.contains(listed.note), "{}", listed.note);
        }
    }
}
