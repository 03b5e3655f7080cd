//! The dry run of an offline recovery: counts what would be applied to a stopped store, and writes nothing.
//!
//! The recovery acts on a node only through the trait [`NodePort`]. [`DryPort`] implements it on the shards' states
//! in memory, and answers every write with success. Runs on the thread of the command.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_recovery::apply::DryShard;
use ankusa_recovery::boot::Gap;
use ankusa_recovery::port::{
    NodePort, NodeState, PortFuture, Progress, Republished, ShardEnd, ShardMark, Stamp,
};
use ankusa_recovery::resume::order::Member;
use ankusa_recovery::resume::{Ended, SinkNames};
use ankusa_recovery::{Applied, Batch, CurrentSources};
use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::host::LocalFuture;
use ankusa_wal::{Seq, ShardId, State};

type Sleep = Box<dyn Fn(Duration) -> LocalFuture<()>>;

/// A read-only recovery target that only counts changes.
pub struct DryPort {
    node: NodeState,
    shards: RefCell<Vec<(DryShard, Seq)>>,
    sources: Rc<dyn CurrentSources>,
    sleep: Sleep,
    on_progress: Box<dyn Fn(&Progress)>,
}

fn done<T: 'static>(value: T) -> PortFuture<'static, T> {
    Box::pin(std::future::ready(Ok(value)))
}

impl DryPort {
    /// Creates the port from each shard's state and its next *seq*, the number that it would give its next hook
    /// when opened.
    pub fn new(
        node: NodeState,
        shards: Vec<(State, Seq)>,
        sources: Rc<dyn CurrentSources>,
        sleep: Sleep,
        on_progress: Box<dyn Fn(&Progress)>,
    ) -> DryPort {
        let shards = shards.into_iter();
        DryPort {
            node,
            shards: RefCell::new(shards.map(|(s, next)| (DryShard::new(s), next)).collect()),
            sources,
            sleep,
            on_progress,
        }
    }
}

impl NodePort for DryPort {
    fn node(&self) -> PortFuture<'_, NodeState> {
        done(self.node.clone())
    }

    fn shards(&self) -> PortFuture<'_, Vec<ShardMark>> {
        let shards = self.shards.borrow();
        let marks = shards.iter().enumerate().map(|(number, (shard, next))| {
            ShardMark::new(ShardId(number as u16), shard.state(), *next)
        });
        done(marks.collect())
    }

    fn stamp(&self, _stamp: Stamp) -> PortFuture<'_, ()> {
        done(())
    }

    fn number_incarnations(&self, _origin: StoreOrigin, _incarnation: u32) -> PortFuture<'_, ()> {
        done(())
    }

    fn forget_log(&self) -> PortFuture<'_, ()> {
        done(())
    }

    fn add_shards(&self, _shards: u16) -> PortFuture<'_, ()> {
        done(())
    }

    fn apply(&self, shard: ShardId, batch: Batch) -> PortFuture<'_, Applied> {
        let mut shards = self.shards.borrow_mut();
        let number = usize::from(shard.0);
        while shards.len() <= number {
            shards.push((DryShard::new(State::new(0)), Seq(1)));
        }
        done(shards[number].0.count(&batch, &*self.sources))
    }

    fn members(
        &self,
        _shard: ShardId,
        _ended: Arc<Ended>,
    ) -> PortFuture<'_, BTreeMap<SinkNames, Vec<Member>>> {
        done(BTreeMap::new())
    }

    fn find_groups(
        &self,
        _shard: ShardId,
        _sink: SinkNames,
        members: Vec<Member>,
    ) -> PortFuture<'_, Vec<Member>> {
        done(members)
    }

    fn resume(&self, _shard: ShardId, _ended: Arc<Ended>) -> PortFuture<'_, u64> {
        done(0)
    }

    fn end(&self, _shard: ShardId, _end: ShardEnd) -> PortFuture<'_, ()> {
        done(())
    }

    fn audit_gap(&self, _gap: Gap) -> PortFuture<'_, ()> {
        done(())
    }

    fn republish(&self, shard: ShardId) -> PortFuture<'_, Republished> {
        let shards = self.shards.borrow();
        let unseen = shards.get(usize::from(shard.0)).map(|(s, _)| s.unseen());
        done(Republished {
            published: unseen.unwrap_or(0),
            stuck: 0,
        })
    }

    fn sleep(&self, time: Duration) -> PortFuture<'_, ()> {
        let sleep = (self.sleep)(time);
        Box::pin(async move {
            sleep.await;
            Ok(())
        })
    }

    fn progress(&self, progress: Progress) {
        (self.on_progress)(&progress);
    }
}
