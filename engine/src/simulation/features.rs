//! The features that a seed can have.
//!
//! Each choice depends only on the seed and its own name, so switching one feature leaves the others as they
//! were. `ANKUSA_SIM_WITH` and `ANKUSA_SIM_WITHOUT` list names that are switched on or off in every seed.

use std::sync::LazyLock;

use siphasher::sip::SipHasher13;

/// Each feature, and how often it is drawn, in percent.
const FEATURES: &[(&str, u64)] = &[
    // Of the fleet
    ("third_node", 50),
    ("dual", 50),
    ("bucket_log", 40),
    ("fleet_dedupe", 50),
    ("archive", 35),
    ("history", 35),
    ("searches", 100),
    ("damaged_index", 50),
    ("cores", 30),
    ("quota", 20),
    ("rate_limit", 10),
    ("small_queue", 15),
    ("small_groups", 15),
    ("large_hooks", 15),
    ("small_quarantine", 15),
    ("frequent_backups", 20),
    ("slow_backups", 20),
    ("outage_ms", 30),
    ("probes", 70),
    ("skew", 35),
    ("old_hooks", 50),
    ("managed", 30),
    ("encrypted", 30),
    ("second_source", 30),
    ("rollout", 60),
    ("report", 100),
    // Of a source
    ("quarantine", 50),
    ("flag", 15),
    ("dedupe", 70),
    ("reused_keys", 40),
    ("split", 55),
    ("nested_split", 25),
    ("envelope", 25),
    ("groups", 65),
    ("index", 70),
    ("few_attempts", 20),
    ("wrong_shapes", 50),
    ("retries", 50),
    ("on_duplicate", 40),
    ("reply", 60),
    ("keep", 40),
    // Of a sink
    ("pull", 20),
    ("discard", 70),
    ("late_deletes", 70),
    ("filter", 40),
    ("transform", 15),
    ("debounce", 30),
    ("ordered", 45),
    ("block", 60),
    ("pacing", 30),
    ("statuses", 25),
    ("sign_as", 30),
    ("adopted", 25),
    // Of the history. A run without some kinds of action has more of the others.
    ("downtime", 88),
    ("mistake", 60),
    ("spare", 20),
    ("unmounted_store", 50),
    ("lose", 85),
    ("replacements", 50),
    ("kill", 70),
    ("power_cut", 70),
    ("disk_errors", 60),
    ("stop", 70),
    ("retire", 70),
    ("takeover", 50),
    ("two_replacements", 30),
    ("small_volume", 15),
    ("late_requests", 50),
    ("stall", 60),
    ("maintenance", 30),
    ("cut", 70),
    ("redis_reset", 30),
    ("erase", 60),
    ("purge", 30),
    ("cancel", 50),
    ("replay", 70),
    ("resend", 50),
    ("release", 85),
    ("reload", 70),
    ("pause", 40),
    ("backup", 70),
    ("consumers", 80),
];

/// The features that a seed has only with `downtime`, like wrong secrets. Each fails the strict report by itself.
const DOWNTIME: [&str; 11] = [
    "erase",
    "purge",
    "mistake",
    "lose",
    "kill",
    "power_cut",
    "stop",
    "retire",
    "takeover",
    "two_replacements",
    "maintenance",
];

fn percent(feature: &str) -> u64 {
    let found = FEATURES.iter().find(|(name, _)| *name == feature);
    found
        .unwrap_or_else(|| panic!("{feature} is not one of {FEATURES:?}"))
        .1
}

/// Whether the environment switches a feature on or off.
static SWITCHES: LazyLock<Vec<(String, bool)>> = LazyLock::new(|| {
    let mut switches = Vec::new();
    for (variable, is_on) in [("ANKUSA_SIM_WITHOUT", false), ("ANKUSA_SIM_WITH", true)] {
        for name in std::env::var(variable)
            .unwrap_or_default()
            .split_terminator(',')
        {
            percent(name);
            switches.push((name.into(), is_on));
        }
    }
    switches
});

pub(super) fn are_switched() -> bool {
    !SWITCHES.is_empty()
}

/// The choices for the fleet, a source or a sink.
#[derive(Clone, Copy, Default)]
pub(super) struct Choices(pub(super) u64);

impl Choices {
    /// The choices for a part.
    pub(super) fn of(self, name: &str) -> Choices {
        Choices(SipHasher13::new_with_keys(self.0, 0).hash(name.as_bytes()))
    }

    pub(super) fn has(self, feature: &str) -> bool {
        match SWITCHES.iter().find(|(name, _)| name == feature) {
            Some((_, is_on)) => *is_on,
            None if DOWNTIME.contains(&feature) && !self.has("downtime") => false,
            None => super::mistakes::required(self.0, feature)
                .unwrap_or_else(|| self.of(feature).0 % 100 < percent(feature)),
        }
    }

    pub(super) fn pick<T: Clone>(self, name: &str, items: &[T]) -> T {
        items[(self.of(name).0 >> 32) as usize % items.len()].clone()
    }
}
