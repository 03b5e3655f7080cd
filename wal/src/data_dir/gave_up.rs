//! What a shard was opened without: acked data that was damaged, and given up so that the rest opens.
//!
//! Written into `store.json` before the repair that gives it up, and taken out when the intake log
//! was read for it: whoever dies in between, the next start or `ankusa recover` knows that the stored
//! offset does not hold for these seqs, and reads the log from its beginning. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::StoreFacts;
use crate::ids::{HookId, Seq, ShardId};

/// Most hooks that are kept with their ids. Their seqs are all kept.
const HOOKS_MAX: usize = 1_000;

/// Most damages that are kept in words, and most copies by name.
const WORDS_MAX: usize = 100;

/// What one shard gave up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GaveUp {
    /// The shard.
    pub shard: u16,
    /// Ranges of seqs, rising: the first, and one past the last; the highest number where nobody
    /// knows it.
    pub seqs: Vec<(u64, u64)>,
    /// Hooks among them whose ids are known, by seq.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hooks: BTreeMap<u64, String>,
    /// What was found, in words.
    pub found: Vec<String>,
    /// The files as they were before, in the shard's directory.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<String>,
}

impl GaveUp {
    /// Nothing yet.
    pub fn of(shard: ShardId) -> GaveUp {
        GaveUp {
            shard: shard.0,
            ..GaveUp::default()
        }
    }

    /// Adds a range of seqs: the first, and one past the last.
    pub fn add(&mut self, first: Seq, end: Seq) {
        if first >= end {
            return;
        }
        let (first, end) = (first.0, end.0);
        match self.seqs.last_mut() {
            // They mostly come in order.
            Some((from, to)) if (*from..=*to).contains(&first) => *to = end.max(*to),
            Some((_, to)) if first <= *to => {
                self.seqs.push((first, end));
                self.sort();
            }
            _ => self.seqs.push((first, end)),
        }
    }

    fn sort(&mut self) {
        self.seqs.sort_unstable();
        let mut merged: Vec<(u64, u64)> = Vec::with_capacity(self.seqs.len());
        for &(first, end) in &self.seqs {
            match merged.last_mut() {
                Some((_, last)) if first <= *last => *last = end.max(*last),
                _ => merged.push((first, end)),
            }
        }
        self.seqs = merged;
    }

    /// Adds a hook whose id is known.
    pub fn add_hook(&mut self, seq: Seq, id: HookId) {
        self.add(seq, seq.next());
        if self.hooks.len() < HOOKS_MAX {
            self.hooks.insert(seq.0, id.to_string());
        }
    }

    fn merge(&mut self, other: GaveUp) {
        for (first, end) in other.seqs {
            self.add(Seq(first), Seq(end));
        }
        let room = HOOKS_MAX.saturating_sub(self.hooks.len());
        self.hooks.extend(other.hooks.into_iter().take(room));
        for (mine, theirs) in [
            (&mut self.found, other.found),
            (&mut self.copies, other.copies),
        ] {
            for word in theirs {
                if !mine.contains(&word) && mine.len() < WORDS_MAX {
                    mine.push(word);
                }
            }
        }
    }
}

impl StoreFacts {
    /// Notes what a shard gives up, beside what it gave up before.
    pub fn note_gave_up(&mut self, gave_up: GaveUp) {
        match self.gave_up.iter_mut().find(|g| g.shard == gave_up.shard) {
            Some(before) => before.merge(gave_up),
            None => self.gave_up.push(gave_up),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_of_several_repairs_are_one_list() {
        let mut gave_up = GaveUp::of(ShardId(2));
        for (first, end) in [(10, 20), (40, 50), (20, 22), (5, 5), (45, 60), (7, 8)] {
            gave_up.add(Seq(first), Seq(end));
        }
        assert_eq!(gave_up.seqs, [(7, 8), (10, 22), (40, 60)]);
        let mut again = GaveUp::of(ShardId(2));
        again.add(Seq(100), Seq(u64::MAX));
        again.add_hook(Seq(8), HookId([1; 16]));
        again.found = vec!["a".into(), "b".into()];
        gave_up.found = vec!["a".into()];
        gave_up.merge(again);
        assert_eq!(gave_up.seqs, [(7, 9), (10, 22), (40, 60), (100, u64::MAX)]);
        assert_eq!(gave_up.found, ["a", "b"]);
        assert_eq!(gave_up.hooks.len(), 1);
    }
}
