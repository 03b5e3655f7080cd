//! Chooses the position at which each shard starts to read the intake log.

use ankusa_wal::LogOffset;
use ankusa_wal::data_dir::StoreOrigin;

use super::{Refusal, Run};
use crate::port::{ShardEnd, Stamp};

impl Run<'_> {
    /// The first position that some shard has not read. `None` if a shard needs the whole log.
    pub(super) fn wanted(&self) -> Option<u64> {
        // A blank shard was added after the others recorded their offsets, so the log cannot hold
        // a record for it below them.
        let is_fresh = self.node.origin == StoreOrigin::Fresh;
        let marks = self.marks.iter().filter(|mark| is_fresh || !mark.is_blank);
        let lowest = marks.map(|mark| mark.offset.offset).min().flatten();
        lowest.map(|at| at.0 + 1)
    }

    /// Whether the newest backup has read `position` of the current log. A store that has not is
    /// an older copy, such as a volume snapshot.
    pub(super) fn backup_has_read(&self, position: u64) -> bool {
        match (&self.history.backup_offset, &self.identity) {
            (Some((log, offset)), Some((_, _, current))) => log == current && *offset >= position,
            _ => false,
        }
    }

    /// Whether other nodes have all hooks that this id has published to a partition below `position`.
    pub(super) fn is_taken_over(&self, partition: u32, position: u64) -> bool {
        let current = self.identity.as_ref().map(|(_, _, log)| log);
        let covers = |(log, number, below): &(String, u32, u64)| {
            Some(log) == current && *number == partition && *below >= position
        };
        self.history.is_retired || self.history.rescued.iter().any(covers)
    }

    /// Records in each blank shard that its replay starts at `from`.
    ///
    /// IMPORTANT: this must be durable before other shards advance. After a crash, a shard that
    /// was still blank would start from their offsets and skip its own records.
    pub(super) async fn start_blank_shards(&mut self, from: Option<u64>) -> Result<(), Refusal> {
        for mark in self.marks.iter_mut().filter(|mark| mark.is_blank) {
            let start = ShardEnd {
                offset: from,
                identity: self.identity.clone(),
                ..ShardEnd::default()
            };
            if !self.options.dry_run {
                self.port.end(mark.shard, start).await?;
            }
            mark.is_blank = false;
            mark.offset.offset = from.and_then(|from| from.checked_sub(1)).map(LogOffset);
        }
        Ok(())
    }

    /// Starts a store that has never used the log at `head`, and fixes its partition.
    pub(super) async fn join_at(&mut self, partition: u32, head: u64) -> Result<(), Refusal> {
        tracing::info!(
            partition,
            head,
            "the node id is new: this start does not read earlier records in the intake log"
        );
        // An interrupted search of the log may have initialized shards without an offset.
        for mark in &mut self.marks {
            mark.is_blank = true;
        }
        self.start_blank_shards(Some(head)).await?;
        if !self.options.dry_run {
            let stamp = Stamp {
                partition: Some(partition),
                ..Stamp::default()
            };
            self.port.stamp(stamp).await?;
        }
        self.node.partition = Some(partition);
        Ok(())
    }
}
