//! Tests two shards on one device.

use std::time::Duration;

use super::*;
use crate::disk::sim::{
    CrashMode, Fate, Fault, FaultPlan, OpKind, SimDisk, SimDiskConfig, share_cache,
};
use crate::sim::SimWorld;
use crate::{Outcome, StoreConfig, SyncMode};

#[test]
pub(super) fn a_failed_flush_fences_every_shard_whose_write_it_lost() {
    for (sync, flush) in [
        (SyncMode::Fdatasync, OpKind::SyncData),
        (SyncMode::Dsync, OpKind::Write),
    ] {
        let mut both_fenced = 0;
        for seed in 0..16 {
            let world = SimWorld::new(seed);
            let disks = [0, 100].map(|n| SimDisk::new(&world, SimDiskConfig::new(seed + n)));
            share_cache(&disks);
            let config = StoreConfig { sync, ..config() };
            let [first, second] =
                disks.map(|disk| open_on(world.clone(), disk, config.clone()).unwrap());
            world.run_for(Duration::from_secs(2));
            let lost = Fault::Error(libc::EIO, Fate::Lost);
            first
                .disk
                .set_faults(FaultPlan::none().nth(flush, done_of(&first.disk, flush), lost));
            world.block_on(submit(&first.store, 0..1, 900)).unwrap();
            let (hooks, outcome) = world.block_on(put(&second.store, 1..2, 900)).unwrap();
            let mut ledger = Ledger::default();
            match outcome {
                Outcome::Durable => ledger.add(&hooks, 900),
                Outcome::Fenced => both_fenced += 1,
            }
            assert_eq!(
                world.block_on(next_settled(&first.store)).unwrap().outcome,
                Outcome::Fenced
            );
            let (hooks, outcome) = world.block_on(put(&second.store, 2..3, 900)).unwrap();
            assert_eq!(outcome, Outcome::Durable);
            ledger.add(&hooks, 900);
            let image = second.disk.snapshot().image(&CrashMode::NOTHING);
            ledger.check(&reopen(&image).unwrap(), &format!("{sync:?}, seed {seed}"));
        }
        assert!(both_fenced > 0, "{sync:?}");
    }
}
