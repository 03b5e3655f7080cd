//! The list of periods from which hooks may be lost. Apart from [`wall_ms`], this file reads no clock and does no I/O.
//!
//! The dedupe key of a hook that was received in such a period counts as absent, so that the provider can send the
//! event again. A hook that is committed after the loss can fall into the period too. Its *confirmation* lists the IDs
//! of the periods that were known at its commit, and those do not make its key invalid.
//!
//! A period's ID has a hash of the lost node's name in its upper 12 bits, and `RESTORE_BIT` below them. Nodes of
//! different releases share the list, so its encoding must not change.

use std::time::{SystemTime, UNIX_EPOCH};

use ankusa_wal::HookId;
use serde::{Deserialize, Serialize};

/// Above this number, the oldest periods are joined into one.
const PERIODS_MAX: usize = 64;

/// How long a period is kept after its end: a day more than the longest allowed `ttl_seconds`.
const RETENTION_MS: u64 = 366 * 24 * 3600 * 1000;

/// Set in the ID of a restore's period. In IDs of 0.10.0 and earlier it is random.
const RESTORE_BIT: u32 = 1 << 19;

/// The event that has declared the hooks of a host lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Successor {
    /// A restore of the node from one of its backups.
    Restore,
    /// A rescue by another node, or the lapse of the node's lease.
    Rescue,
}

/// A range of hook ID times, in milliseconds since 1970. Both ends are included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Period {
    /// Identifies the loss, whose range can grow. It is random except for the upper bits that [`Period::id_for`] sets.
    pub id: u32,
    /// The first time at which a lost hook may have been received.
    pub from_ms: u64,
    /// The last time at which a lost hook may have been received.
    pub to_ms: u64,
}

/// Periods, ordered by their end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Periods(pub(super) Vec<Period>);

impl Periods {
    /// Adds periods, and applies the retention and the limit. Merging a list again changes nothing,
    /// so the copies of all nodes converge.
    pub fn merge(&mut self, others: impl IntoIterator<Item = Period>, now_ms: u64) {
        for other in others {
            match self.0.iter_mut().find(|period| period.id == other.id) {
                Some(period) => {
                    period.from_ms = period.from_ms.min(other.from_ms);
                    period.to_ms = period.to_ms.max(other.to_ms);
                }
                None => self.0.push(other),
            }
        }
        self.0
            .retain(|period| period.to_ms.saturating_add(RETENTION_MS) > now_ms);
        self.0.sort_by_key(|period| (period.to_ms, period.id));
        let excess = self.0.len().saturating_sub(PERIODS_MAX);
        let joined_from_ms = self.0.drain(..excess).map(|period| period.from_ms).min();
        if let Some(from_ms) = joined_from_ms {
            self.0[0].from_ms = self.0[0].from_ms.min(from_ms);
        }
    }

    /// These periods and `others`, for lookups only: the result is neither ordered nor limited.
    pub(super) fn and(&self, others: impl IntoIterator<Item = Period>) -> Periods {
        Periods(self.0.iter().copied().chain(others).collect())
    }

    pub(super) fn has(&self, period_id: u32) -> bool {
        self.0.iter().any(|period| period.id == period_id)
    }

    /// The end of the period of the latest restore of `node`.
    pub fn restore_end_ms(&self, node: &str) -> Option<u64> {
        let restores = self.0.iter().filter(|period| period.is_restore_of(node));
        restores.map(|period| period.to_ms).max()
    }

    /// Whether the time of `id` is in a period.
    pub(super) fn cover(&self, id: HookId) -> bool {
        self.covering(id).next().is_some()
    }

    /// The confirmation of a hook that is committed now, if it needs one.
    pub(super) fn confirmation(&self, id: HookId) -> Option<String> {
        let ids: Vec<String> = self.covering(id).map(|p| p.id.to_string()).collect();
        (!ids.is_empty()).then(|| ids.join(" "))
    }

    /// Whether `id` is in a period that its confirmation does not name.
    pub(super) fn is_lost(&self, id: HookId, confirmation: &str) -> bool {
        let names = |period: &Period| {
            confirmation
                .split(' ')
                .any(|id| id.parse() == Ok(period.id))
        };
        !self.covering(id).all(names)
    }

    /// Whether `period` belongs to a restore that competes with this host for the name `node`. `self` must be the
    /// periods that this host has recorded. A restore competes if this host was also restored as `node`, and the other
    /// restore used a backup that is at least as new. The other host may then be the one that keeps the name.
    pub(super) fn has_rival_in(&self, period: &Period, node: &str) -> bool {
        let is_restore = |period: &Period| period.is_restore_of(node);
        let is_no_rival =
            |own: &Period| own.id == period.id || (is_restore(own) && own.from_ms > period.from_ms);
        is_restore(period) && self.0.iter().any(is_restore) && !self.0.iter().any(is_no_rival)
    }

    pub(super) fn covering(&self, id: HookId) -> impl Iterator<Item = &Period> {
        let time_ms = Period::time_of(id);
        let periods = self.0.iter();
        periods.filter(move |period| (period.from_ms..=period.to_ms).contains(&time_ms))
    }

    pub(super) fn encode(&self) -> String {
        let encode = |p: &Period| format!("{}:{}:{}", p.id, p.from_ms, p.to_ms);
        self.0.iter().map(encode).collect::<Vec<_>>().join(" ")
    }

    /// Skips entries that are not periods.
    pub(super) fn decode(text: &str) -> impl Iterator<Item = Period> {
        text.split(' ').take(PERIODS_MAX).filter_map(|entry| {
            let mut fields = entry.split(':');
            Some(Period {
                id: fields.next()?.parse().ok()?,
                from_ms: fields.next()?.parse().ok()?,
                to_ms: fields.next()?.parse().ok()?,
            })
        })
    }
}

impl Period {
    /// Returns the ID for a new period, with a hash of the lost node's name in its upper 12 bits. A hash collision can
    /// cause duplicates, but cannot lose a hook.
    pub fn id_for(node: &str, successor: Successor, random: u32) -> u32 {
        let hash = siphasher::sip::SipHasher13::new().hash(node.as_bytes()) as u32;
        let kind = match successor {
            Successor::Restore => RESTORE_BIT,
            Successor::Rescue => 0,
        };
        hash << 20 | kind | random & (RESTORE_BIT - 1)
    }

    /// Whether the ID has the hash of the name `node`.
    pub(super) fn is_of(&self, node: &str) -> bool {
        self.id & !RESTORE_BIT == Period::id_for(node, Successor::Rescue, self.id)
    }

    fn is_restore_of(&self, node: &str) -> bool {
        self.is_of(node) && self.id & RESTORE_BIT != 0
    }

    /// The time of receipt in a hook ID, which is a UUIDv7.
    pub fn time_of(id: HookId) -> u64 {
        (u128::from_be_bytes(id.0) >> 80) as u64
    }
}

/// Milliseconds since 1970.
pub fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn at(time_ms: u64) -> HookId {
        HookId((u128::from(time_ms) << 80).to_be_bytes())
    }

    fn periods(text: &str) -> Periods {
        let mut periods = Periods::default();
        periods.merge(Periods::decode(text), 0);
        periods
    }

    #[test]
    fn a_confirmation_holds_only_for_the_losses_before_it() {
        let first = periods("7:100:200 junk 8:x:1");
        assert_eq!(first.encode(), "7:100:200");
        let lost = [99, 100, 200, 201].map(|time| first.is_lost(at(time), ""));
        assert_eq!(lost, [false, true, true, false]);
        assert_eq!(first.confirmation(at(201)), None);
        let confirmation = first.confirmation(at(150)).unwrap_or_default();
        assert!(!first.is_lost(at(150), &confirmation));
        assert!(!periods("7:100:200 7:90:300").is_lost(at(150), &confirmation));
        assert!(periods("7:100:200 77:140:300").is_lost(at(150), &confirmation));
    }

    #[test]
    fn a_restore_of_the_same_or_a_newer_backup_is_a_rival() {
        let period = |node, successor, random, from_ms| Period {
            id: Period::id_for(node, successor, random),
            from_ms,
            to_ms: 900,
        };
        let restore = |random, from_ms| period("a", Successor::Restore, random, from_ms);
        let own = Periods(vec![restore(1, 100)]);
        let is_rival = |period| own.has_rival_in(&period, "a");
        assert!(is_rival(restore(2, 100)) && is_rival(restore(2, 101)));
        assert!(!is_rival(restore(1, 100)) && !is_rival(restore(2, 99)));
        assert!(!is_rival(period("a", Successor::Rescue, u32::MAX, 100)));
        assert!(!is_rival(period("b", Successor::Restore, 2, 100)));
        assert!(!Periods::default().has_rival_in(&restore(2, 0), "a"));
    }

    /// `tests/fixtures/make-0.11` describes the fixture.
    #[test]
    fn a_period_of_release_0_11_is_still_that_of_a_restore_of_its_node() {
        let archive = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../tests/fixtures/node-0.11.0.tar.gz"
        );
        let mut tar = std::process::Command::new("tar");
        tar.args(["-xzOf", archive, "writer/lost-periods.json"]);
        let output = tar.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let file: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let stored = Periods::deserialize(&file["periods"]).unwrap();

        let old = stored.0[0];
        assert_eq!(Period::id_for("writer", Successor::Restore, old.id), old.id);
        let new = Period {
            id: Period::id_for("writer", Successor::Restore, !old.id),
            ..old
        };
        assert!(stored.has_rival_in(&new, "writer"));
        assert!(Periods(vec![new]).has_rival_in(&old, "writer"));
    }

    #[test]
    fn the_limit_joins_the_oldest_periods_and_all_of_them_expire() {
        let all = || {
            (0..100).map(|id| Period {
                id,
                from_ms: u64::from(id) * 10,
                to_ms: u64::from(id) * 10 + 1,
            })
        };
        let mut list = Periods::default();
        list.merge(all(), 0);
        assert_eq!(list.0.len(), PERIODS_MAX);
        assert!(all().all(|period| list.cover(at(period.from_ms))));
        let before = list.clone();
        list.merge(all().take(3), 0);
        assert_eq!(list, before);
        list.merge([], RETENTION_MS + 990);
        assert_eq!(list.encode(), "99:990:991");
    }
}
