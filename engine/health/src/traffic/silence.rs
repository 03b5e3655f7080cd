//! Detects sources that have received no hook for longer than their `expect_every_ms`.
//!
//! A restart must not reset the silence, so a time is stored for each watched source. To avoid a write for every hook,
//! that time is later than the last hook by a tenth of `expect_every_ms`, and is rewritten only when a hook arrives
//! after it.
//!
//! A source is *watched* if it has that setting. This file does no I/O. The traffic monitor on core 0 reads and writes
//! the stored times.

use std::collections::BTreeMap;

use ankusa_runtime::names::SourceId;

/// The stored time of a source is rewritten at most this often.
const STEP_MS_MIN: u64 = 10_000;

/// A source that has been silent for too long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Silent {
    /// The tenant and the name of the source.
    pub name: SourceId,
    /// The time since its last hook, or since it has been watched.
    pub silent_ms: u64,
    /// The longest silence that its configuration allows.
    pub expect_every_ms: u64,
}

/// The watched sources.
#[derive(Debug, Default)]
pub(super) struct Watches {
    /// The time of the last hook, or else the time at which the watch began.
    last_hook_ms: BTreeMap<SourceId, u64>,
}

impl Watches {
    pub(super) fn record_hook(&mut self, name: &SourceId, now_ms: u64) {
        if let Some(last_hook_ms) = self.last_hook_ms.get_mut(name) {
            *last_hook_ms = now_ms;
        }
    }

    /// Watches exactly the `expected` sources, and returns those that are silent.
    pub(super) fn check(
        &mut self,
        now_ms: u64,
        expected: &BTreeMap<SourceId, u64>,
        stored_ms: impl Fn(&SourceId) -> Option<u64>,
    ) -> Vec<Silent> {
        self.last_hook_ms
            .retain(|name, _| expected.contains_key(name));
        let mut silent = Vec::new();
        for (name, &expect_every_ms) in expected {
            if !self.last_hook_ms.contains_key(name) {
                let last_hook_ms = stored_ms(name).map_or(now_ms, |stored| stored.min(now_ms));
                self.last_hook_ms.insert(name.clone(), last_hook_ms);
            }
            let silent_ms = now_ms.saturating_sub(self.last_hook_ms[name]);
            if silent_ms > expect_every_ms {
                silent.push(Silent {
                    name: name.clone(),
                    silent_ms,
                    expect_every_ms,
                });
            }
        }
        silent
    }

    /// The time to store for a source, if the stored one is missing or before its last hook.
    pub(super) fn to_store(
        &self,
        name: &SourceId,
        every_ms: u64,
        stored: Option<u64>,
    ) -> Option<u64> {
        let last_hook_ms = *self.last_hook_ms.get(name)?;
        match stored {
            None => Some(last_hook_ms),
            Some(stored) if stored < last_hook_ms => {
                Some(last_hook_ms + STEP_MS_MIN.max(every_ms / 10))
            }
            Some(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn a_restart_neither_resets_a_silence_nor_reports_one_early() {
        let name = SourceId::owned("default", "payments");
        let expected = BTreeMap::from([(name.clone(), HOUR_MS)]);
        let (mut watches, mut stored, mut writes) = (Watches::default(), None, 0);
        for now_ms in (0..=HOUR_MS).step_by(1000) {
            watches.record_hook(&name, now_ms);
            assert_eq!(watches.check(now_ms, &expected, |_| stored), []);
            if let Some(time_ms) = watches.to_store(&name, HOUR_MS, stored) {
                (stored, writes) = (Some(time_ms), writes + 1);
            }
        }
        assert_eq!(writes, 11);
        assert_eq!(watches.check(2 * HOUR_MS, &expected, |_| stored), []);
        assert_eq!(watches.check(2 * HOUR_MS + 1, &expected, |_| None).len(), 1);

        let after_restart = |now_ms| Watches::default().check(now_ms, &expected, |_| stored);
        assert_eq!(after_restart(2 * HOUR_MS), []);
        assert_eq!(after_restart(2 * HOUR_MS + HOUR_MS / 10 + 1).len(), 1);
    }
}
