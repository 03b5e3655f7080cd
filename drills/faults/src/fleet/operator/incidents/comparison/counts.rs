//! What is counted for each binary, and when a difference is clear. Pure.

use std::collections::BTreeMap;
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Measure {
    /// Events without a 2xx.
    Refused,
    /// Acknowledged events that the handler has not processed.
    Missing,
    /// Responses of the handler that have reached the provider.
    Replies,
    /// The longest time that a provider has waited for a response.
    LongestWaitSeconds,
    /// From the sending of an event until the handler has processed it.
    MedianDelaySeconds,
    LongestDelaySeconds,
    /// The longest of an event for which a buyer waits.
    CheckoutDelaySeconds,
    /// From the end of an outage until the handler has processed the last event.
    ResumeSeconds,
    Requests,
    /// Runs of the handler's code other than the first of each event.
    RepeatedRuns,
    /// The most requests that the handler has had at once, including those in its queue.
    Concurrency,
    DeadLetters,
    PeakMemoryMib,
    ReadMib,
    ChatMessages,
    SourcesInChat,
    /// All-clears in the chat while the outage lasts.
    EarlyAllClears,
    /// The exit code of this command.
    Exit(&'static str),
}

impl Measure {
    /// The margins cover the differences between two runs of one binary.
    fn is_clearly_worse(self, old: u64, new: u64) -> bool {
        let exceeds = |high: u64, low: u64, percent: u64, margin: u64| {
            100 * high > (100 + percent) * low + 100 * margin
        };
        match self {
            Measure::Missing | Measure::DeadLetters | Measure::EarlyAllClears => new > old,
            Measure::Refused => exceeds(new, old, 50, 0),
            Measure::Replies => exceeds(old, new, 25, 3),
            Measure::SourcesInChat => exceeds(old, new, 50, 1),
            // One more failed attempt doubles a delay.
            Measure::LongestWaitSeconds
            | Measure::CheckoutDelaySeconds
            | Measure::ResumeSeconds
            | Measure::MedianDelaySeconds
            | Measure::LongestDelaySeconds => exceeds(new, old, 100, 4),
            Measure::Requests => exceeds(new, old, 50, 5),
            Measure::RepeatedRuns | Measure::ChatMessages => exceeds(new, old, 100, 3),
            // The default limit of a sink is 32.
            Measure::Concurrency => exceeds(new, old, 50, 32),
            Measure::PeakMemoryMib => exceeds(new, old, 25, 16),
            Measure::ReadMib => exceeds(new, old, 50, 32),
            Measure::Exit(_) => new != old,
        }
    }
}

pub(super) struct Difference {
    pub(super) measure: Measure,
    pub(super) old: u64,
    pub(super) new: u64,
}

impl Difference {
    /// Whether the new count is within the margin, apart from an intended `increase`.
    pub(super) fn is_explained_by(&self, increase: u64) -> bool {
        let rest = self.new.saturating_sub(increase);
        !self.measure.is_clearly_worse(self.old, rest)
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}={}/{}", self.measure, self.old, self.new)
    }
}

#[derive(Default)]
pub(super) struct Counts(BTreeMap<Measure, u64>);

impl Counts {
    pub(super) fn add(&mut self, measure: Measure, value: u64) {
        *self.0.entry(measure).or_default() += value;
    }

    pub(super) fn raise(&mut self, measure: Measure, value: u64) {
        let highest = self.0.entry(measure).or_default();
        *highest = value.max(*highest);
    }

    fn differences<'a>(&'a self, new: &'a Counts) -> impl Iterator<Item = Difference> + 'a {
        assert!(self.0.keys().eq(new.0.keys()), "the sides count alike");
        self.0.iter().map(|(&measure, &old)| Difference {
            measure,
            old,
            new: new.0[&measure],
        })
    }

    pub(super) fn beside(&self, new: &Counts) -> String {
        Vec::from_iter(self.differences(new).map(|pair| pair.to_string())).join(" ")
    }

    pub(super) fn regressions_from(&self, old: &Counts) -> Vec<Difference> {
        old.differences(self)
            .filter(|pair| pair.measure.is_clearly_worse(pair.old, pair.new))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::Measure::*;

    #[test]
    fn a_loss_is_always_clear_and_an_improvement_is_no_regression() {
        for (measure, better, worse) in [
            (Missing, 0, 1),
            (Refused, 0, 1),
            (DeadLetters, 7, 8),
            (RepeatedRuns, 0, 6),
            (SourcesInChat, 3, 1),
            (Replies, 100, 70),
            (PeakMemoryMib, 70, 256),
        ] {
            assert!(measure.is_clearly_worse(better, worse), "{measure:?}");
            assert!(!measure.is_clearly_worse(worse, better), "{measure:?}");
            assert!(!measure.is_clearly_worse(worse, worse), "{measure:?}");
        }
    }
}
