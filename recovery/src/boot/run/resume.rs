//! Applies the progress records after the replay, so that only the deliveries that are left are made.
//!
//! Invariant: the offsets pass no progress record before all shards have applied it. A run that is killed between two
//! shards could otherwise leave a hook of an ordered group waiting, and a later one ended.

use std::collections::BTreeMap;
use std::sync::Arc;

use ankusa_wal::ShardId;

use super::super::Refusal;
use super::Run;
use crate::resume::order::{self, Member};
use crate::resume::{Ended, SinkNames};

/// The limit on the hooks of one sink that are read to find their groups. Beyond it, they count as one group.
const READS_MAX: usize = 1 << 20;

impl Run<'_> {
    pub(super) async fn resume(&mut self) -> Result<(), Refusal> {
        let Some(ended) = self.ended.take().filter(|ended| !ended.is_empty()) else {
            return Ok(());
        };
        let ended = Arc::new(self.keep_order(ended).await?);
        for shard in self.shard_ids() {
            self.summary.resumed += self.port.resume(shard, Arc::clone(&ended)).await?;
        }
        Ok(())
    }

    fn shard_ids(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.marks.len() as u16).map(ShardId)
    }

    /// Removes from `ended` the deliveries that follow a repeated one in their group.
    async fn keep_order(&self, ended: Ended) -> Result<Ended, Refusal> {
        let ended = Arc::new(ended);
        let mut sinks: BTreeMap<SinkNames, Vec<Member>> = BTreeMap::new();
        for shard in self.shard_ids() {
            for (sink, members) in self.port.members(shard, Arc::clone(&ended)).await? {
                sinks.entry(sink).or_default().extend(members);
            }
        }
        let mut ended = Arc::unwrap_or_clone(ended);
        for (sink, members) in sinks {
            for mut line in order::lines(members) {
                let range = order::undecided(&mut line);
                let members = self.with_groups(&sink, &line[range]).await?;
                for hook in order::repeated(&members) {
                    ended.repeat(&sink, hook);
                }
            }
        }
        Ok(ended)
    }

    async fn with_groups(
        &self,
        sink: &SinkNames,
        members: &[Member],
    ) -> Result<Vec<Member>, Refusal> {
        if members.is_empty() || members.len() > READS_MAX {
            return Ok(members.to_vec());
        }
        // All shards start to read before the first result is awaited.
        let reads = Vec::from_iter(self.shard_ids().map(|shard| {
            let own = members.iter().filter(|own| own.hook.shard == shard.0);
            (self.port).find_groups(shard, sink.clone(), own.copied().collect())
        }));
        let mut found = Vec::new();
        for read in reads {
            found.extend(read.await?);
        }
        Ok(found)
    }
}
