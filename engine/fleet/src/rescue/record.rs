//! The stored state of a rescue, and the plan of a pass. This file does no I/O.
//!
//! A *rescue* copies the undelivered hooks of another node. Its [`Record`] is an object in the backup store that other
//! releases read too, so the names of its fields must not change. A *fault* is a reason why hooks may be missing, and
//! the *cursor* says which hooks have been copied.
//!
//! A *pass* reads one backup and some ranges of the intake log, shard by shard: first the shard's live hooks by seq,
//! then its records by partition and position. It copies them by their time of receipt.

use ankusa_host_loss::recent_losses::RecentLoss;
use ankusa_intake::Bounds;
use ankusa_problems::Loss;
use ankusa_recovery::backup::Manifest;
use ankusa_runtime::text::time;
use serde::{Deserialize, Serialize};

use crate::place::Backup;

const FAULTS_MAX: usize = 20;

/// How far a rescue is, or why its result no longer holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// A retiring node asks any other node to rescue it.
    #[default]
    Requested,
    /// The holder of the lease is copying hooks, or has paused.
    Running,
    /// Everything that could be read is in a backup of the holder.
    Complete,
    /// The intake log has later records of the node.
    LaterRecords,
    /// The node has made a backup or sent a heartbeat since.
    Returned,
}

/// Which hooks may be missing. Each variant includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Missing {
    QuarantinedSinceBackup,
    SinceBackup,
    AnyAge,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    pub stage: Stage,
    /// The node that has the lease.
    pub holder: String,
    /// The node that copied last. Another may have taken over the lease to watch the rescued node.
    pub rescuer: String,
    pub is_automatic: bool,
    /// The number of the rescued node's last heartbeat when the pass began.
    pub heartbeat: u64,
    /// The number of its newest backup in each store at that time.
    pub backups: Vec<Option<u64>>,
    /// IMPORTANT: every hook before the cursor is in a backup of a rescuer.
    pub cursor: Cursor,
    /// The number of hooks before the cursor.
    pub copied: u64,
    /// An upper bound on the number of hooks in the whole rescue.
    pub total: u64,
    /// Why hooks may be missing.
    pub faults: Vec<String>,
    /// What else may have been lost with the node. Unlike a fault, this leaves the rescue complete.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing: Option<Missing>,
    /// The last time at which the node is known to have quarantined a hook, by its own clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quarantined_at_ms: Option<u64>,
    /// The losses that the node was still reporting, from its backup.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub earlier_losses: Vec<RecentLoss>,
    /// Whether the rescue relies on the backup of a clean stop in `disk` mode. If the node has run again without
    /// reaching the backup store, no other node knows of it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub trusts_stop: bool,
    /// The node's intake log is not one that the rescuer can read.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_log: bool,
    /// The intake log had hooks that the backup lacks.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_later_hooks: bool,
    /// The rescuer's backup that has the hooks before the cursor.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub saved_in: Option<OwnBackup>,
    /// The operator has accepted the faults and warnings.
    pub is_gap_allowed: bool,
    /// Why the holder makes no progress.
    pub paused: Option<String>,
    /// When the rescue was complete, by the clock of its holder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completed_at_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cursor {
    pub backup: Option<BackupId>,
    /// An earlier pass has copied the backup.
    pub(super) skips_backup: bool,
    /// The identity of the intake log.
    pub log: String,
    pub ranges: Vec<Range>,
    /// The first hook that the pass must still read. `None` unless a pass is unfinished.
    pub(super) next: Option<Step>,
    /// The last hook that was copied, in the order of receipt. A continued pass reads again from `next`, but skips the
    /// hooks up to this one. Release 0.13.0 drops the field, and copies those hooks again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) merged: Option<Place>,
}

/// A backup of a rescuer, and the incarnation of the store that made it or was restored from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnBackup {
    pub(super) incarnation: u32,
    pub(super) number: u64,
    pub(super) began_at_ms: u64,
}

/// Identifies a backup. Its number alone does not, because the numbers start again if a store is emptied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupId {
    writer: String,
    number: u64,
    began_at_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    pub partition: u32,
    pub(super) from: u64,
    pub below: u64,
}

/// The place of a hook in the order in which a pass copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Place {
    pub(super) id: [u8; 16],
    /// Distinguishes hooks with the same ID, of which the other node can have several.
    pub(super) step: Step,
}

/// The place of a hook in the order in which a pass reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Step {
    pub(super) shard: u16,
    /// `None` for the backup.
    pub(super) partition: Option<u32>,
    /// A seq in the backup, or a position in the partition.
    pub(super) at: u64,
}

/// What a plan needs to know about a backup.
#[derive(Clone, Debug)]
pub(super) struct BackupFacts {
    pub(super) id: BackupId,
    pub(super) is_final: bool,
    pub(super) is_dual: bool,
    pub(super) log: Option<String>,
    pub(super) partition: Option<u32>,
    /// The first position in the intake log whose record the backup may lack.
    pub(super) wanted: u64,
}

/// The rescuer's intake log.
#[derive(Clone, Debug)]
pub(super) struct LogFacts {
    pub(super) identity: String,
    /// The partitions that [`partitions`] has chosen.
    pub(super) bounds: Vec<(u32, Bounds)>,
}

impl BackupId {
    pub fn of(manifest: &Manifest) -> BackupId {
        BackupId {
            writer: manifest.writer.clone(),
            number: manifest.number,
            began_at_ms: manifest.began_at_ms,
        }
    }
}

impl BackupFacts {
    pub(super) fn of(backup: &Backup) -> BackupFacts {
        BackupFacts {
            id: BackupId::of(&backup.manifest),
            is_final: backup.is_final(),
            is_dual: backup.is_dual(),
            log: backup.manifest.store.intake_log.clone(),
            partition: backup.manifest.store.intake_partition,
            wanted: backup.manifest.offset().map_or(0, |offset| offset + 1),
        }
    }

    fn is_of(&self, identity: &str) -> bool {
        self.log.as_deref().unwrap_or_default() == identity
    }
}

/// The partitions, of `count`, that can have records of the node.
pub(super) fn partitions(backup: Option<&BackupFacts>, identity: &str, count: u32) -> Vec<u32> {
    match backup
        .filter(|b| b.is_of(identity))
        .and_then(|b| b.partition)
    {
        Some(partition) if partition < count => vec![partition],
        _ => (0..count).collect(),
    }
}

/// Adds `text` to the list unless it is there, and returns whether it was new. In a full list it replaces the last
/// entry.
fn add_new(list: &mut Vec<String>, text: String) -> bool {
    let is_new = !list.contains(&text);
    if is_new {
        list.truncate(FAULTS_MAX - 1);
        list.push(text);
    }
    is_new
}

impl Record {
    /// Which hooks may be missing. Release 0.4.0 records faults without `missing`, so they count as hooks of any age.
    fn extent(&self) -> Option<Missing> {
        self.missing
            .or((!self.faults.is_empty()).then_some(Missing::AnyAge))
    }

    /// The hooks that the rescue of `node` may lack.
    pub fn loss(&self, node: &str) -> Option<Loss> {
        let (missing, backup) = (self.extent()?, self.cursor.backup.as_ref());
        Some(Loss {
            node: node.into(),
            from: backup
                .filter(|_| missing < Missing::AnyAge)
                .map(|id| id.began_at_ms),
            // The period has no end, because a node that is only cut off from the store can acknowledge hooks after its
            // rescue.
            until: None,
            only_quarantined: missing == Missing::QuarantinedSinceBackup,
        })
    }

    /// Whether the rescuer `id` has lost its copies, because it was restored from a backup that was made before them.
    /// This can happen even with the newest backup, because the old host can complete another one while its replacement
    /// starts.
    pub(super) fn is_undone_by(&self, id: &str, restored: OwnBackup) -> bool {
        self.rescuer == id
            && self.saved_in.is_some_and(|saved| {
                saved.incarnation < restored.incarnation
                    && (saved.number > restored.number || saved.began_at_ms > restored.began_at_ms)
            })
    }

    /// The time of the final backup, if [`Record::trusts_stop`] is set.
    pub(super) fn trusted_stop_ms(&self) -> Option<u64> {
        Some(
            self.cursor
                .backup
                .as_ref()
                .filter(|_| self.trusts_stop)?
                .began_at_ms,
        )
    }

    /// Adds the warning of [`Record::trusts_stop`], for display. A stored warning would prevent the automatic retirement.
    pub fn with_stop_warning(mut self, id: &str) -> Record {
        if let Some(since) = self.trusted_stop_ms().map(time) {
            self.missing = self.extent().max(Some(Missing::SinceBackup));
            self.warnings.push(format!("it stopped cleanly at {since}. If it ran again without reaching the backup store and its disk is gone, run `ankusa node rescue {id}` again and have the providers resend the events since then"));
        }
        self
    }

    pub(super) fn add_fault(&mut self, missing: Missing, fault: String) {
        self.missing = self.extent().max(Some(missing));
        self.is_gap_allowed &= !add_new(&mut self.faults, fault);
    }

    pub(super) fn add_warning(&mut self, missing: Option<Missing>, warning: String) {
        self.missing = self.extent().max(missing);
        self.is_gap_allowed &= !add_new(&mut self.warnings, warning);
    }

    /// Continues the unfinished pass if its backup and log are still the node's. Otherwise begins one,
    /// which skips what complete passes over the same backup have copied.
    pub(super) fn plan(&mut self, backup: Option<&BackupFacts>, log: Option<&LogFacts>) {
        let (id, identity) = (backup.map(|b| b.id.clone()), log.map(|log| &log.identity));
        let has_run = self.cursor != Cursor::default();
        let is_same = has_run
            && self.cursor.backup == id
            && self.cursor.log == identity.cloned().unwrap_or_default();
        if !is_same {
            (self.faults, self.copied, self.cursor) = (Vec::new(), 0, Cursor::default());
            (self.warnings, self.missing) = (Vec::new(), None);
            (self.saved_in, self.has_later_hooks) = (None, false);
        }
        self.trusts_stop = backup.is_some_and(|backup| backup.is_final && !backup.is_dual);
        self.is_gap_allowed &= is_same || !self.trusts_stop;
        if self.cursor.next.is_none() {
            let done = std::mem::take(&mut self.cursor.ranges);
            let range = |(partition, bounds): &(u32, Bounds)| {
                let copied = done.iter().find(|range| range.partition == *partition);
                let own = backup.filter(|b| identity.is_some_and(|log| b.is_of(log)));
                let own = own.filter(|b| b.partition == Some(*partition));
                Range {
                    partition: *partition,
                    from: (copied.map(|range| range.below).or(own.map(|b| b.wanted))).unwrap_or(0),
                    below: bounds.head,
                }
            };
            self.cursor = Cursor {
                backup: id,
                skips_backup: is_same,
                log: identity.cloned().unwrap_or_default(),
                ranges: log.iter().flat_map(|log| &log.bounds).map(range).collect(),
                next: Some(Step::default()),
                merged: None,
            };
        }
        for fault in self.cursor.find_faults(backup, log) {
            self.add_fault(Missing::SinceBackup, fault);
        }
    }
}

impl Cursor {
    /// Returns the reasons why the backup and the log may lack hooks, and narrows the ranges to what the log holds.
    fn find_faults(&mut self, backup: Option<&BackupFacts>, log: Option<&LogFacts>) -> Vec<String> {
        let since = backup.map_or_else(
            || "hooks of any age".to_owned(),
            |backup| format!("hooks acknowledged since {}", time(backup.id.began_at_ms)),
        );
        let mut causes = Vec::new();
        match (backup, log) {
            (Some(backup), _) if !backup.is_dual => {
                causes.push("the node ran in disk mode and did not stop cleanly".to_owned());
            }
            (Some(_), None) => causes.push("the rescuer has no intake log".into()),
            (None, None) => causes.push("the node has no usable backup".into()),
            (Some(backup), Some(log)) if !backup.is_of(&log.identity) => {
                causes.push("the node used another intake log, or the log was recreated".into());
            }
            _ => {}
        }
        for range in &mut self.ranges {
            let mut all = log.iter().flat_map(|log| &log.bounds);
            let Some((_, bounds)) = all.find(|(partition, _)| *partition == range.partition) else {
                continue;
            };
            if range.from < bounds.earliest.min(range.below) || range.from > bounds.head {
                causes.push(format!(
                    "the rescue needs partition {} of the intake log from position {}, but it holds {} to {}",
                    range.partition, range.from, bounds.earliest, bounds.head
                ));
                range.from = bounds.earliest;
            }
            range.below = range.below.min(bounds.head).max(range.from);
        }
        // The backup of a clean stop has every hook.
        if backup.is_some_and(|backup| backup.is_final) {
            return Vec::new();
        }
        let fault = |cause| format!("{since} may be missing: {cause}");
        causes.into_iter().map(fault).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup(number: u64, wanted: u64) -> BackupFacts {
        BackupFacts {
            id: BackupId {
                writer: "w".into(),
                number,
                began_at_ms: 0,
            },
            is_final: false,
            is_dual: true,
            log: Some("a".into()),
            partition: Some(1),
            wanted,
        }
    }

    fn log(identity: &str, earliest: u64, head: u64) -> LogFacts {
        LogFacts {
            identity: identity.into(),
            bounds: vec![(1, Bounds { earliest, head })],
        }
    }

    fn range(record: &Record) -> (u64, u64) {
        (record.cursor.ranges[0].from, record.cursor.ranges[0].below)
    }

    #[test]
    fn a_record_of_format_1_is_read() -> serde_json::Result<()> {
        let stored = serde_json::json!({
            "stage": "later_records", "holder": "a", "rescuer": "b", "is_automatic": true, "heartbeat": 7,
            "backups": [3, null], "copied": 5, "total": 9, "faults": ["gap"], "is_gap_allowed": true,
            "paused": "full",
            "cursor": {
                "backup": { "writer": "w", "number": 3, "began_at_ms": 1 }, "skips_backup": true, "log": "l",
                "ranges": [{ "partition": 1, "from": 2, "below": 4 }],
                "next": { "shard": 1, "partition": 1, "at": 3 },
            },
        });
        assert_eq!(serde_json::to_value(Record::deserialize(&stored)?)?, stored);
        Ok(())
    }

    #[test]
    fn only_a_restore_from_before_the_copies_undoes_a_rescue() {
        let own = |incarnation, number| OwnBackup {
            incarnation,
            number,
            began_at_ms: number,
        };
        let record = Record {
            rescuer: "b".into(),
            saved_in: Some(own(2, 5)),
            ..Record::default()
        };
        let cases = [
            ("b", own(3, 4)),
            ("b", own(3, 5)),
            ("b", own(2, 4)),
            ("c", own(3, 4)),
        ];
        assert_eq!(
            cases.map(|(id, restored)| record.is_undone_by(id, restored)),
            [true, false, false, false]
        );
    }

    #[test]
    fn a_pass_is_continued_extended_or_replaced() {
        let mut record = Record::default();
        record.plan(Some(&backup(1, 10)), Some(&log("a", 5, 20)));
        assert_eq!(
            (range(&record), record.cursor.skips_backup),
            ((10, 20), false)
        );
        let next = Some(Step {
            shard: 1,
            ..Step::default()
        });
        record.cursor.next = next;
        record.plan(Some(&backup(1, 10)), Some(&log("a", 5, 30)));
        assert_eq!((range(&record), record.cursor.next), ((10, 20), next));
        record.cursor.next = None;
        record.plan(Some(&backup(1, 10)), Some(&log("a", 15, 30)));
        assert_eq!(
            (range(&record), record.cursor.skips_backup),
            ((20, 30), true)
        );
        record.cursor.next = next;
        record.plan(Some(&backup(2, 25)), Some(&log("a", 15, 40)));
        assert_eq!(
            (range(&record), record.cursor.skips_backup),
            ((25, 40), false)
        );
        assert_eq!(record.cursor.next, Some(Step::default()));
        assert!(record.faults.is_empty());
    }

    #[test]
    fn whatever_may_hide_a_hook_is_a_fault_unless_the_backup_is_final() {
        let disk = BackupFacts {
            is_dual: false,
            ..backup(1, 0)
        };
        for (backup, log, cause, from) in [
            (
                backup(1, 10),
                Some(log("a", 11, 20)),
                "holds 11 to 20",
                Some(11),
            ),
            (backup(1, 10), Some(log("a", 0, 5)), "holds 0 to 5", Some(0)),
            (
                backup(1, 10),
                Some(log("b", 0, 20)),
                "another intake log",
                Some(0),
            ),
            (backup(1, 10), None, "no intake log", None),
            (disk, None, "disk mode", None),
        ] {
            for is_final in [false, true] {
                let mut record = Record::default();
                let backup = BackupFacts {
                    is_final,
                    ..backup.clone()
                };
                record.plan(Some(&backup), log.as_ref());
                assert_eq!(
                    record.faults.concat().contains(cause),
                    !is_final,
                    "{record:?}"
                );
                assert_eq!(record.cursor.ranges.first().map(|r| r.from), from);
            }
        }
        assert_eq!(partitions(Some(&backup(1, 0)), "a", 3), [1]);
        assert_eq!(partitions(Some(&backup(1, 0)), "b", 3), [0, 1, 2]);
    }
}
