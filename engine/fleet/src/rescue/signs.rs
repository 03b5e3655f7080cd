//! Looks for signs that a node without heartbeats still runs: backups, and records in the intake log.
//!
//! A [`Mark`] notes the node's newest backups and the end of its log, and anything later is a sign of life. A sign
//! prevents an automatic rescue, or reopens a complete one. The functions block, so they must not run on a core.

use std::time::Instant;

use ankusa_intake::IntakeLog;
use ankusa_runtime::system::System;

use super::RescueError;
use super::pass::read_range;
use super::record::Range;
use crate::Fleet;
use crate::registry::has_newer;

/// What the node had written at some time.
pub(super) struct Mark {
    pub(super) at: Instant,
    pub(super) backups: Vec<Option<u64>>,
    /// The partitions of the intake log that are checked. Records from `below` on are new.
    pub(super) ranges: Vec<Range>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sign {
    Backup,
    Record,
}

/// Whether the log has a record of the node at one of these positions.
pub(crate) fn has_records(
    system: &System,
    log: &dyn IntakeLog,
    id: &str,
    partition: u32,
    positions: std::ops::Range<u64>,
) -> Result<bool, RescueError> {
    let range = Range {
        partition,
        from: positions.start,
        below: positions.end,
    };
    let mut is_found = false;
    read_range(system, log, id, range, |chunk| {
        is_found = chunk.records.len() + chunk.newer.len() + chunk.malformed.len() > 0;
        Ok(!is_found)
    })?;
    Ok(is_found)
}

impl Mark {
    pub(super) fn now(
        fleet: &Fleet,
        id: &str,
        partition: Option<u32>,
    ) -> Result<Mark, RescueError> {
        let mut ranges = Vec::new();
        if let Some((intake, partition)) = fleet.node.intake.as_ref().zip(partition) {
            match fleet
                .system
                .wait_for(intake.adapter.of_node(id).log().bounds(partition))
            {
                // The partition does not exist, so the node has used another log. The rescue reports that.
                Err(ankusa_intake::AskError::NotFound(_)) => {}
                bounds => ranges.push(bounds.map(|bounds| Range {
                    partition,
                    from: bounds.head,
                    below: bounds.head,
                })?),
            }
        }
        Ok(Mark {
            at: fleet.system.now(),
            backups: (fleet.place().backup_numbers(id)).map_err(RescueError::Backups)?,
            ranges,
        })
    }

    /// Returns a sign of life since the mark, if there is one. Otherwise moves the mark to the end of the log.
    pub(super) fn advance(&mut self, fleet: &Fleet, id: &str) -> Result<Option<Sign>, RescueError> {
        let backups = (fleet.place().backup_numbers(id)).map_err(RescueError::Backups)?;
        if has_newer(&self.backups, &backups) {
            return Ok(Some(Sign::Backup));
        }
        let Some(intake) = &fleet.node.intake else {
            return Ok(None);
        };
        for range in &mut self.ranges {
            let bounds = fleet
                .system
                .wait_for(intake.adapter.of_node(id).log().bounds(range.partition))?;
            let unread = range.below.max(bounds.earliest)..bounds.head;
            let adapter = intake.adapter.of_node(id);
            if has_records(&fleet.system, adapter.log(), id, range.partition, unread)? {
                return Ok(Some(Sign::Record));
            }
            if bounds.earliest > range.below {
                tracing::warn!(
                    node = id,
                    "positions {} to {} of the intake log expired before they were checked for records of that node",
                    range.below,
                    bounds.earliest
                );
            }
            range.below = range.below.max(bounds.head);
        }
        Ok(None)
    }
}
