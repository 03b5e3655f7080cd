//! The counts of each source and sink for the minutes of the last hours. Pure.

use std::collections::BTreeMap;

const MINUTE_MS: u64 = 60_000;
const WINDOW_MS: u64 = 180 * MINUTE_MS;
/// A source or sink has a row for each minute in which it is active.
const ROWS_MAX: usize = 50_000;

/// What happened in one minute. A count can be up to 10 seconds late.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    serde::Serialize,
    serde::Deserialize,
    schemars::JsonSchema,
)]
#[serde(default)]
pub struct Minute {
    /// The start of the minute.
    pub at: u64,
    /// New hooks and duplicates.
    pub accepted: u64,
    pub quarantined: u64,
    pub refused: u64,
    pub delivered: u64,
    /// Failed delivery attempts.
    pub failed: u64,
    /// The sum of the largest sampled backlog of each sink.
    pub waiting: u64,
    /// The age of the oldest hook that was delivered or waiting.
    pub delay_ms: u64,
}

impl Minute {
    /// Adds the counts of another sink or shard.
    pub fn include(&mut self, other: &Minute) {
        self.accepted += other.accepted;
        self.quarantined += other.quarantined;
        self.refused += other.refused;
        self.delivered += other.delivered;
        self.failed += other.failed;
        self.waiting += other.waiting;
        self.delay_ms = self.delay_ms.max(other.delay_ms);
    }
}

#[derive(Default)]
pub struct Minutes {
    /// By time, and `TENANT/SOURCE` or `TENANT/SOURCE/SINK`.
    rows: BTreeMap<(u64, String), Minute>,
}

impl Minutes {
    pub fn record(&mut self, now_ms: u64, name: String, sample: &Minute) {
        let at = now_ms - now_ms % MINUTE_MS;
        let row = self.rows.entry((at, name)).or_default();
        let peak = row.waiting.max(sample.waiting);
        row.include(sample);
        row.waiting = peak;
        // After the clock was set back, the rows of the future must not displace new ones.
        if let Some(last) = self.rows.last_entry().filter(|last| last.key().0 > at) {
            last.remove();
        }
        if self.rows.len() > ROWS_MAX || self.oldest_ms() + WINDOW_MS <= at {
            self.rows.pop_first();
        }
    }

    fn oldest_ms(&self) -> u64 {
        self.rows.first_key_value().map_or(0, |((at, _), _)| *at)
    }

    /// The start of each minute whose counts are kept, oldest first.
    pub fn kept(&self, started_ms: u64, now_ms: u64) -> Vec<u64> {
        let mut since = started_ms.max((now_ms + MINUTE_MS).saturating_sub(WINDOW_MS));
        if self.rows.len() == ROWS_MAX {
            since = since.max(self.oldest_ms() + MINUTE_MS);
        }
        let minutes = since.min(now_ms) / MINUTE_MS..=now_ms / MINUTE_MS;
        minutes.map(|minute| minute * MINUTE_MS).collect()
    }

    /// The total of the tenant, source and sink in `wanted`. The sink does not restrict the requests.
    pub fn total(&self, at: u64, wanted: [&Option<String>; 3]) -> Minute {
        let mut sum = Minute::default();
        let rows = (at, String::new())..(at + 1, String::new());
        for ((_, name), row) in self.rows.range(rows) {
            let mut parts = name.split('/').zip(wanted);
            if parts.all(|(part, wanted)| wanted.as_ref().is_none_or(|own| own == part)) {
                sum.include(row);
            }
        }
        Minute { at, ..sum }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_add_up_backlogs_do_not_and_the_oldest_minutes_are_dropped() {
        let sample = Minute {
            failed: 1,
            waiting: 5,
            ..Minute::default()
        };
        let mut minutes = Minutes::default();
        for name in ["a/pay/app", "a/pay/app", "a/pay/log", "b/pay/app"] {
            minutes.record(1, name.into(), &sample);
        }
        let total = minutes.total(0, [&Some("a".into()), &None, &None]);
        assert_eq!((total.failed, total.waiting), (3, 10));
        assert_eq!(minutes.kept(0, MINUTE_MS), [0, MINUTE_MS]);
        assert_eq!(minutes.kept(0, 2 * WINDOW_MS).len(), 180);
        for sink in 1..ROWS_MAX {
            minutes.record(MINUTE_MS, format!("a/pay/{sink}"), &sample);
        }
        assert_eq!(minutes.rows.len(), ROWS_MAX);
        assert_eq!(minutes.kept(0, MINUTE_MS), [MINUTE_MS]);
    }
}
