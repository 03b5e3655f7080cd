//! Repairs a shard with damaged acknowledged data from the intake log.
//!
//! There are two cases:
//!
//! - The shard does not open. The repair discards what cannot be read, as `ankusa wal repair` does: the damage is
//!   reported and the damaged slots are saved as copies. The replay then rewrites the hooks under their original seqs.
//! - The shard opens, but live hooks below its checkpoint are unreadable. The replay restores their bytes, and they
//!   keep their delivery state. A hook is *live* while the shard still has to keep it, for example to deliver it.
//!
//! Invariant: the discarded ranges are recorded in `store.json` before anything is changed, and stay there
//! until the log has been replayed for them. After a crash in between, the next run reads the log from the
//! beginning again.
//!
//! The functions block, and run offline except for [`Healing::report`].

use std::path::Path;

use ankusa_recovery::apply::Back;
use ankusa_wal::data_dir::{GaveUp, StoreFacts};
use ankusa_wal::disk::blocking::{BlockingDisk, block_on};
use ankusa_wal::error::span;
use ankusa_wal::offline::judge::Expect;
use ankusa_wal::offline::{RepairPlan, repair, verify};
use ankusa_wal::state::SeqSet;
use ankusa_wal::{Damage, Seq, ShardId, mutations};

/// Limit on the ranges listed in one report line.
const NAMED_MAX: usize = 100;

/// The lost hooks of a shard, which the replay tries to recover. A *seq* is the number of a hook within its shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Healing {
    /// The lost seq ranges and hooks.
    pub lost: GaveUp,
    /// The seqs of the lost hooks that are still live but unreadable, in ascending order.
    pub unreadable: Vec<Seq>,
}

fn expect(shard: ShardId, store_uuid: [u8; 16]) -> Expect {
    Expect {
        store_uuid: Some(store_uuid),
        shard: Some(shard),
        is_backup: false,
    }
}

/// Finds the unreadable live hooks of the shard in `dir`. The shard must not be open elsewhere.
///
/// # Errors
/// A message for the operator.
pub fn find_damage(
    dir: &Path,
    shard: ShardId,
    store_uuid: [u8; 16],
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Healing, String> {
    let fault = |why: &dyn std::fmt::Display| format!("shard {shard} ({}): {why}", dir.display());
    let disk = BlockingDisk::open_read_only(dir).map_err(|e| fault(&e))?;
    let report = block_on(verify(&disk, expect(shard, store_uuid), progress));
    let mut healing = Healing {
        lost: GaveUp::of(shard),
        ..Healing::default()
    };
    for hook in report.map_err(|e| fault(&e))?.lost_hooks {
        let found = format!("{}, and it is undelivered", hook.damage);
        healing.lost.add_hook(hook.seq, hook.id);
        healing.lost.found.push(found);
        healing.unreadable.push(hook.seq);
    }
    Ok(healing)
}

/// Discards the damaged data of the shard in `dir`. `found` is the damage that kept the shard from opening. `note` must
/// store its argument durably. It is called with the discarded ranges before anything is changed, and again afterwards
/// with the paths of the saved copies.
///
/// # Errors
/// A message for the operator. It is safe to run the repair again.
pub fn heal(
    dir: &Path,
    shard: ShardId,
    store_uuid: [u8; 16],
    found: &Damage,
    note: &mut dyn FnMut(GaveUp) -> Result<(), String>,
) -> Result<(), String> {
    let fault = |why: &dyn std::fmt::Display| format!("shard {shard} ({}): {why}", dir.display());
    let disk = BlockingDisk::open(dir).map_err(|e| fault(&e))?;
    let mut noted = Ok(());
    let mut agree = |plan: &RepairPlan| {
        noted = note(gave_up(shard, found, plan));
        mutations::point("heal.noted");
        noted.is_ok()
    };
    let report = block_on(repair(&disk, expect(shard, store_uuid), &mut agree));
    noted?;
    let copies = report.map_err(|e| fault(&e))?.copies;
    mutations::point("heal.repaired");
    let path = |name: String| dir.join(name).display().to_string();
    note(GaveUp {
        copies: copies.into_iter().map(path).collect(),
        ..GaveUp::of(shard)
    })
}

fn gave_up(shard: ShardId, found: &Damage, plan: &RepairPlan) -> GaveUp {
    let mut gave_up = plan.gave_up(shard);
    // The failed open supplies the seqs of the first damage, and the repair plan those of the rest.
    if let Some((first, end)) = found.seqs {
        gave_up.add(first, end);
    }
    let same = plan.lost.iter().filter(|other| other.lsns == found.lsns);
    let same: Vec<String> = same.map(Damage::to_string).collect();
    gave_up.found.retain(|other| !same.contains(other));
    gave_up.found.insert(0, found.to_string());
    gave_up
}

impl Healing {
    /// One entry for each shard that has discarded data, which the log may still have.
    pub fn of(facts: &StoreFacts) -> Vec<Healing> {
        let lost = facts.gave_up.iter().cloned();
        lost.map(|lost| Healing {
            lost,
            unreadable: Vec::new(),
        })
        .collect()
    }

    /// The damaged shard.
    pub fn shard(&self) -> ShardId {
        ShardId(self.lost.shard)
    }

    /// The lost seqs, as ascending ranges with an exclusive end.
    pub fn watched(&self) -> Vec<(Seq, Seq)> {
        let ranges = self.lost.seqs.iter();
        ranges.map(|&(first, end)| (Seq(first), Seq(end))).collect()
    }

    /// Report lines that describe the damage and name the copies of the damaged files.
    pub fn found(&self) -> Vec<String> {
        let shard = self.shard();
        let found = self.lost.found.iter();
        let found = found.map(|found| format!("shard {shard}: was damaged: {found}"));
        let copies = self.lost.copies.iter();
        let copies = copies.map(|copy| format!("shard {shard}: copy of the damaged file: {copy}"));
        found.chain(copies).collect()
    }

    /// Report lines that describe the damage, what was recovered, and what is still missing. `back` has the seqs that
    /// the replay has written, and those that the shard turned out to have already.
    pub fn report(&self, back: &Back) -> Vec<String> {
        let shard = self.shard();
        let mut lines = self.found();
        let mut missing = Vec::new();
        let written: Ranges = back.written.ranges().collect();
        let mut there = Vec::new();
        let mut either = back.written.clone();
        back.there
            .ranges()
            .for_each(|(first, last)| either.insert_range(first, last));
        let mut is_open = None;
        for (first, end) in self.watched() {
            there.extend(within(&back.there, first, end).0);
            match end {
                Seq(u64::MAX) => is_open = Some(first),
                _ => missing.extend(within(&either, first, end).1),
            }
        }
        lines.push(format!(
            "shard {shard}: recovered from the log: {}",
            ranges(&written)
        ));
        if !there.is_empty() {
            let there = ranges(&there);
            lines.push(format!(
                "shard {shard}: already stored or delivered: {there}"
            ));
        }
        if !missing.is_empty() {
            lines.push(format!(
                "shard {shard}: not in the log: {} (never assigned, or removed by retention)",
                ranges(&missing)
            ));
        }
        if let Some(first) = is_open {
            lines.push(format!(
                "shard {shard}: the end of the damage is unknown: any hook missing from the log with \
                 seq {first} and up is lost"
            ));
        }
        let is_gone = |seq: &&u64| !either.contains(Seq(**seq));
        for seq in self.lost.hooks.keys().filter(is_gone) {
            let id = &self.lost.hooks[seq];
            lines.push(format!(
                "shard {shard}: LOST: the hook with seq {seq}, id {id}"
            ));
        }
        lines
    }
}

/// For one shard: the unreadable live hooks, and all lost seq ranges.
pub fn watched(all: &[Healing], shard: ShardId) -> (Vec<Seq>, Vec<(Seq, Seq)>) {
    let mut lost = GaveUp::of(shard);
    let mut unreadable = Vec::new();
    for healing in all.iter().filter(|healing| healing.shard() == shard) {
        unreadable.extend(&healing.unreadable);
        healing
            .watched()
            .into_iter()
            .for_each(|(first, end)| lost.add(first, end));
    }
    let ranges = lost.seqs.into_iter();
    (
        unreadable,
        ranges.map(|(first, end)| (Seq(first), Seq(end))).collect(),
    )
}

type Ranges = Vec<(Seq, Seq)>;

/// Splits `first..end` into the ranges that are in `set` and those that are not. The returned ranges are
/// inclusive.
fn within(set: &SeqSet, first: Seq, end: Seq) -> (Ranges, Ranges) {
    let (mut inside, mut outside) = (Vec::new(), Vec::new());
    let mut at = first;
    while at < end {
        let next = set.next_range(at).filter(|(from, _)| *from < end);
        let Some((from, to)) = next else {
            outside.push((at, Seq(end.0 - 1)));
            break;
        };
        if at < from {
            outside.push((at, Seq(from.0 - 1)));
        }
        let to = to.min(Seq(end.0 - 1));
        inside.push((from, to));
        at = to.next();
    }
    (inside, outside)
}

/// Formats inclusive ranges of seqs for a report. After the first 100, the ranges are only counted.
pub fn ranges(ranges: &[(Seq, Seq)]) -> String {
    if ranges.is_empty() {
        return "none".into();
    }
    let one = |(first, last): &(Seq, Seq)| span("seq", first.0, last.0);
    let mut text: Vec<String> = ranges.iter().take(NAMED_MAX).map(one).collect();
    if ranges.len() > NAMED_MAX {
        text.push(format!("and {} more ranges", ranges.len() - NAMED_MAX));
    }
    text.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use ankusa_wal::HookId;

    fn set(seqs: &[u64]) -> SeqSet {
        let mut set = SeqSet::new();
        seqs.iter().for_each(|seq| {
            set.insert(Seq(*seq));
        });
        set
    }

    #[test]
    fn the_report_lists_the_recovered_and_the_missing_seqs() {
        let mut healing = Healing::default();
        healing.lost.add(Seq(4), Seq(11));
        healing.lost.add_hook(Seq(40), HookId([1; 16]));
        healing.lost.add_hook(Seq(41), HookId([2; 16]));
        let back = Back {
            written: set(&[5, 6, 9, 40]),
            there: set(&[7]),
        };
        assert_eq!(
            healing.report(&back),
            [
                "shard 0: recovered from the log: seqs 5 to 6, seq 9, seq 40",
                "shard 0: already stored or delivered: seq 7",
                "shard 0: not in the log: seq 4, seq 8, seq 10, seq 41 (never assigned, or \
                 removed by retention)",
                &format!(
                    "shard 0: LOST: the hook with seq 41, id {}",
                    HookId([2; 16])
                ),
            ]
        );
        let mut open = Healing::default();
        open.lost.add(Seq(39), Seq(u64::MAX));
        let lines = open.report(&back);
        let came_back = "shard 0: recovered from the log: seqs 5 to 6, seq 9, seq 40";
        assert_eq!(lines[0], came_back);
        assert!(lines[1].contains("seq 39 and up is lost"), "{}", lines[1]);
    }
}
