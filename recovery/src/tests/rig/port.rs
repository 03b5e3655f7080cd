//! The [`NodePort`] implementation of the test node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ankusa_intake::Replayed;
use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::disk::sim::{SimDisk, SimDiskConfig};
use ankusa_wal::{Envelope, Record, Seq, ShardId, Watermark};

use super::{Entry, NODE, Node};
use crate::apply::{Applied, Batch, ShardApply};
use crate::boot::Gap;
use crate::port::{
    NodePort, NodeState, PortFuture, Progress, Republished, ShardEnd, ShardMark, Stamp,
};
use crate::resume::order::Member;
use crate::resume::{Ended, SinkNames};

fn ok<T: 'static>(value: T) -> PortFuture<'static, T> {
    Box::pin(std::future::ready(Ok(value)))
}

impl NodePort for Node {
    fn node(&self) -> PortFuture<'_, NodeState> {
        ok(self.facts.borrow().clone())
    }

    fn shards(&self) -> PortFuture<'_, Vec<ShardMark>> {
        ok(self.shards.borrow().iter().map(ShardApply::mark).collect())
    }

    fn stamp(&self, stamp: Stamp) -> PortFuture<'_, ()> {
        let mut facts = self.facts.borrow_mut();
        facts.node = stamp.node.or(facts.node.take());
        facts.partition = stamp.partition.or(facts.partition);
        facts.log = stamp.log.or(facts.log.take());
        facts.incarnation = stamp.incarnation.unwrap_or(facts.incarnation);
        facts.origin = stamp.origin.unwrap_or(facts.origin);
        facts.gave_up &= !stamp.healed;
        ok(())
    }

    fn number_incarnations(&self, _origin: StoreOrigin, incarnation: u32) -> PortFuture<'_, ()> {
        let shards = self.shards.borrow().clone();
        Box::pin(async move {
            for shard in shards {
                shard.number_incarnation(incarnation).await?;
            }
            Ok(())
        })
    }

    fn forget_log(&self) -> PortFuture<'_, ()> {
        let shards = self.shards.borrow().clone();
        Box::pin(async move {
            for shard in shards {
                shard.forget_log().await?;
            }
            Ok(())
        })
    }

    fn add_shards(&self, shards: u16) -> PortFuture<'_, ()> {
        Box::pin(async move {
            while self.shards.borrow().len() < usize::from(shards) {
                let disk = SimDisk::new(&self.world, SimDiskConfig::new(9));
                self.open_shard(disk).await;
            }
            Ok(())
        })
    }

    fn apply(&self, shard: ShardId, batch: Batch) -> PortFuture<'_, Applied> {
        let shard = self.shard(usize::from(shard.0));
        Box::pin(async move { shard.apply(batch).await })
    }

    fn members(
        &self,
        shard: ShardId,
        ended: Arc<Ended>,
    ) -> PortFuture<'_, BTreeMap<SinkNames, Vec<Member>>> {
        let shard = self.shard(shard.0.into());
        Box::pin(async move { Ok(shard.members(&ended).await) })
    }

    fn find_groups(
        &self,
        shard: ShardId,
        sink: SinkNames,
        members: Vec<Member>,
    ) -> PortFuture<'_, Vec<Member>> {
        let shard = self.shard(shard.0.into());
        Box::pin(async move { Ok(shard.find_groups(&sink, members).await) })
    }

    fn resume(&self, shard: ShardId, ended: Arc<Ended>) -> PortFuture<'_, u64> {
        let shard = self.shard(shard.0.into());
        Box::pin(async move { shard.resume(&ended).await })
    }

    fn end(&self, shard: ShardId, end: ShardEnd) -> PortFuture<'_, ()> {
        let shard = self.shard(usize::from(shard.0));
        Box::pin(async move { shard.end(end).await })
    }

    fn audit_gap(&self, gap: Gap) -> PortFuture<'_, ()> {
        self.gaps.borrow_mut().push(gap);
        ok(())
    }

    fn republish(&self, shard: ShardId) -> PortFuture<'_, Republished> {
        let apply = self.shard(usize::from(shard.0));
        Box::pin(async move {
            let seen = apply.seen();
            let (mark, todo) = {
                let state = apply.store().state();
                let todo: Vec<Seq> = state
                    .hooks()
                    .map(|slot| state.hook(slot).unwrap().seq)
                    .filter(|seq| !state.meta().is_confirmed(*seq) && !seen.contains(*seq))
                    .collect();
                (state.next_seq(), todo)
            };
            for seq in &todo {
                let bytes = apply.store().read(*seq).await.unwrap();
                let envelope = Envelope::parse(&bytes).unwrap();
                let incarnation = apply
                    .store()
                    .state()
                    .meta()
                    .incarnation_of(*seq)
                    .unwrap_or(0);
                self.log.push(Entry::Hook(
                    NODE.into(),
                    Replayed {
                        position: 0,
                        shard: shard.0,
                        seq: seq.0,
                        id: envelope.id.0,
                        incarnation,
                        value: bytes.to_vec().into(),
                        sinks: Default::default(),
                        quarantine: None,
                    },
                ));
            }
            let mark = Watermark {
                seq: Seq(mark.0 - 1),
                exceptions: Vec::new(),
            };
            apply.write(vec![Record::Watermark(mark)]).await?;
            Ok(Republished {
                published: todo.len() as u64,
                stuck: 0,
            })
        })
    }

    fn sleep(&self, time: Duration) -> PortFuture<'_, ()> {
        let sleep = self.host.sleep(time);
        Box::pin(async move {
            sleep.await;
            Ok(())
        })
    }

    fn progress(&self, progress: Progress) {
        self.progress.borrow_mut().push(progress);
    }
}
