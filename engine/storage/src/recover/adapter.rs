//! The adapter between the recovery driver and a node's shards. Startup, `ankusa recover` and the simulation
//! all use it, and differ only in their [`RecoveryTarget`].

use std::collections::BTreeMap;
use std::future::ready;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_recovery::boot::Gap;
use ankusa_recovery::port::{
    NodePort, NodeState, PortError, PortFuture, Progress, Republished, ShardEnd, ShardMark, Stamp,
};
use ankusa_recovery::resume::order::Member;
use ankusa_recovery::resume::{Ended, SinkNames};
use ankusa_recovery::{Applied, Batch};
use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::{Disk, Host, Record, ShardId, State, TrailRow};
use serde_json::json;

use super::Facts;
use super::shard::ShardRecovery;

/// The audit action recorded when the operator accepts a gap in the log.
const ALLOW_GAP: &str = "intake.recover.allow_gap";

/// A node under recovery: where its shards run and where its metadata is stored.
pub trait RecoveryTarget {
    /// The disk of its shards.
    type Disk: Disk;

    /// The clock of the core that drives the recovery.
    fn host(&self) -> &dyn Host;

    /// The node-wide facts of the store.
    fn facts(&self) -> &dyn Facts;

    /// The number of shards. They are numbered from 0 without a gap.
    fn shard_count(&self) -> u16;

    /// Opens a shard that [`Facts::grow`] has added. Shards are opened in order.
    fn open_shard(&self, shard: ShardId) -> PortFuture<'_, ()>;

    /// Runs `work` with the shard's recovery state, on the core that owns the shard. The work may start
    /// before the returned future is polled, and may continue after it is dropped.
    fn on_shard<T, W>(&self, shard: ShardId, work: W) -> PortFuture<'_, T>
    where
        T: Send + 'static,
        W: FnOnce(Rc<ShardRecovery<Self::Disk>>) -> PortFuture<'static, T> + Send + 'static;

    /// Reports progress. Must be cheap.
    fn progress(&self, progress: Progress);
}

/// Implements [`NodePort`] for a [`RecoveryTarget`].
pub struct RecoveryPort<N>(pub N);

impl<N: RecoveryTarget> From<N> for RecoveryPort<N> {
    fn from(target: N) -> Self {
        RecoveryPort(target)
    }
}

impl<N: RecoveryTarget> RecoveryPort<N> {
    /// Runs `work` on every shard, one after the other, and stops at the first error.
    async fn on_every_shard<T, W>(&self, work: W) -> Result<Vec<T>, PortError>
    where
        T: Send + 'static,
        W: FnOnce(Rc<ShardRecovery<N::Disk>>) -> PortFuture<'static, T> + Copy + Send + 'static,
    {
        let mut results = Vec::new();
        for shard in (0..self.0.shard_count()).map(ShardId) {
            results.push(self.0.on_shard(shard, work).await?);
        }
        Ok(results)
    }
}

impl<N: RecoveryTarget> NodePort for RecoveryPort<N> {
    fn node(&self) -> PortFuture<'_, NodeState> {
        Box::pin(ready(Ok(self.0.facts().state())))
    }

    fn shards(&self) -> PortFuture<'_, Vec<ShardMark>> {
        Box::pin(self.on_every_shard(|part| Box::pin(ready(Ok(part.apply.mark())))))
    }

    fn stamp(&self, stamp: Stamp) -> PortFuture<'_, ()> {
        self.0.facts().stamp(stamp)
    }

    fn number_incarnations(&self, _origin: StoreOrigin, incarnation: u32) -> PortFuture<'_, ()> {
        let done = self.on_every_shard(move |part| {
            Box::pin(async move { part.apply.number_incarnation(incarnation).await })
        });
        Box::pin(async { done.await.map(drop) })
    }

    fn forget_log(&self) -> PortFuture<'_, ()> {
        let done =
            self.on_every_shard(|part| Box::pin(async move { part.apply.forget_log().await }));
        Box::pin(async { done.await.map(drop) })
    }

    fn add_shards(&self, shards: u16) -> PortFuture<'_, ()> {
        Box::pin(async move {
            let known = self.0.shard_count();
            self.0.facts().grow(shards).await?;
            for shard in (known..shards).map(ShardId) {
                self.0.open_shard(shard).await?;
            }
            Ok(())
        })
    }

    fn apply(&self, shard: ShardId, batch: Batch) -> PortFuture<'_, Applied> {
        self.0.on_shard(shard, move |part| {
            Box::pin(async move { part.apply.apply(batch).await })
        })
    }

    fn members(
        &self,
        shard: ShardId,
        ended: Arc<Ended>,
    ) -> PortFuture<'_, BTreeMap<SinkNames, Vec<Member>>> {
        self.0.on_shard(shard, move |part| {
            Box::pin(async move { Ok(part.apply.members(&ended).await) })
        })
    }

    fn find_groups(
        &self,
        shard: ShardId,
        sink: SinkNames,
        members: Vec<Member>,
    ) -> PortFuture<'_, Vec<Member>> {
        self.0.on_shard(shard, move |part| {
            Box::pin(async move { Ok(part.apply.find_groups(&sink, members).await) })
        })
    }

    fn resume(&self, shard: ShardId, ended: Arc<Ended>) -> PortFuture<'_, u64> {
        self.0.on_shard(shard, move |part| {
            Box::pin(async move { part.apply.resume(&ended).await })
        })
    }

    fn end(&self, shard: ShardId, end: ShardEnd) -> PortFuture<'_, ()> {
        self.0.on_shard(shard, move |part| {
            Box::pin(async move { part.apply.end(end).await })
        })
    }

    fn audit_gap(&self, gap: Gap) -> PortFuture<'_, ()> {
        let now_ms = self.0.host().wall_ms();
        self.0.on_shard(ShardId(0), move |part| {
            Box::pin(async move {
                let row = gap_row(&part.shard.store.state(), &gap, now_ms);
                part.apply.write(vec![Record::Audit(row)]).await
            })
        })
    }

    fn republish(&self, shard: ShardId) -> PortFuture<'_, Republished> {
        self.0.on_shard(shard, |part| {
            Box::pin(async move { part.republish().await })
        })
    }

    fn sleep(&self, time: Duration) -> PortFuture<'_, ()> {
        let sleep = self.0.host().sleep(time);
        Box::pin(async move {
            sleep.await;
            Ok(())
        })
    }

    fn progress(&self, progress: Progress) {
        self.0.progress(progress);
    }
}

/// The audit row for a gap that the operator accepted.
fn gap_row(state: &State, gap: &Gap, now_ms: u64) -> TrailRow {
    let body = json!({
        "actor": "ankusa recover",
        "remote_ip": null,
        "action": ALLOW_GAP,
        "tenant": null,
        "resource": gap.node,
        "result": "ok",
        "detail": {
            "node": gap.node,
            "wanted": gap.wanted,
            "earliest": gap.earliest,
            "lost": gap.lost,
            "why": gap.why,
        },
    });
    TrailRow {
        no: state.meta().audit_last() + 1,
        at_ms: now_ms,
        body: body.to_string().into_bytes().into(),
    }
}
