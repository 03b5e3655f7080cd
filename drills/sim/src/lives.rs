//! Startups, clean stops, kills and power cuts of the simulated node, and waits with a timeout.

use std::rc::Rc;
use std::time::Duration;

use ankusa_wal::OpenError;
use ankusa_wal::disk::sim::{FaultPlan, SimDisk};
use ankusa_wal::sim::Step;

use super::book::Kind;
use super::log::Weather;
use super::node::{Failure, Node, SHARDS, Stage};
use super::run::{Over, Run};
use super::{faults, medium};

/// Virtual time after which a boot, a stop or a drain counts as stuck.
const PATIENCE_US: u64 = 3_600_000_000;
/// The number of steps after which a wait counts as stuck in a loop.
const STEPS_MAX: u64 = 5_000_000;
/// The interval at which hung disk operations are released during a wait.
const RELEASE_EVERY_US: u64 = 5_000_000;
/// Longer than any disk operation that does not hang.
const SETTLE: Duration = Duration::from_secs(31);

impl Run {
    /// Starts the node until it serves. A startup that is killed or fails on a disk fault is repeated.
    pub(super) fn boot(&mut self) -> Result<(), Over> {
        for attempt in 0.. {
            let drawn = self.rng.between(1, SHARDS as u64) as usize;
            let cores = if self.keeps_faults || self.plan.faults == 0 {
                SHARDS
            } else {
                drawn
            };
            let has_faults = self.has_boot_faults && attempt < 5;
            for disk in &self.disks {
                if self.keeps_faults {
                    continue;
                }
                let hurts = has_faults && self.rng.below(4) == 0;
                disk.set_faults(if hurts {
                    faults::draw_for_boot(&mut self.rng)
                } else {
                    FaultPlan::none()
                });
                if attempt >= 3 {
                    disk.make_room();
                }
            }
            self.trace.note(format_args!("boot with {cores} cores"));
            self.plug();
            self.log_comes_back();
            self.log_goes_back_in_boot();
            self.space_comes_back();
            let node = Node::start(
                &self.world,
                self.shape,
                &self.disks,
                &self.sinks,
                cores,
                self.dual.as_ref(),
            );
            let dies_after =
                (has_faults && self.rng.below(6) == 0).then(|| self.rng.between(1, 400));
            let mut steps = 0;
            let mut failed = None;
            let ended = self.run_while(|| {
                steps += 1;
                match node.stage() {
                    Stage::Booting => dies_after.is_none_or(|most| steps < most),
                    Stage::Serving => false,
                    Stage::Failed(failure) => {
                        failed = Some(failure);
                        false
                    }
                }
            });
            let is_serving = failed.is_none() && matches!(node.stage(), Stage::Serving);
            self.node = Some(node);
            if is_serving {
                self.has_boot_faults = !self.is_over && self.plan.faults > 0;
                self.trace.note(format_args!("serving"));
                self.set_paused();
                return Ok(());
            }
            if !ended {
                return Err(self.stuck("a boot"));
            }
            match failed {
                None => self.tally.boots_killed += 1,
                Some(Failure::Recovery(refusal)) => {
                    self.book
                        .broken(Kind::Refused, format!("recovery: {refusal}"));
                    return Err(Over);
                }
                Some(Failure::Open(shard, error)) => {
                    self.trace
                        .note(format_args!("shard {shard} does not open: {error}"));
                    if attempt > 8 || !matches!(error, OpenError::Io { .. }) {
                        self.book
                            .broken(Kind::Refused, format!("shard {shard}: {error}"));
                        return Err(Over);
                    }
                    self.tally.boots_failed += 1;
                }
            }
            if self.rng.coin() {
                self.cut()
            } else {
                self.kill()
            }
        }
        Err(Over)
    }

    /// Stops injecting faults into startups and into the log.
    pub(super) fn end_troubles(&mut self) {
        self.has_boot_faults = false;
        self.is_over = true;
        if let Some(dual) = &self.dual {
            dual.log.set_picky(false);
            dual.log.set_weather(Weather::Sound);
        }
    }

    /// Gives the current disks to the durability probes.
    pub(super) fn plug(&self) {
        *self.client.disks.borrow_mut() = self.disks.clone();
        if self.plan.probes {
            let disks = self.disks.clone();
            *self.sinks.probe.borrow_mut() = Some(Rc::new(move |id| medium::holds(&disks, id)));
        }
    }

    /// Stops the node cleanly, and then either leaves the disks as they are or cuts the power.
    pub(super) fn stop(&mut self) -> Result<(), Over> {
        let Some(node) = self.node.take() else {
            return Err(Over);
        };
        self.trace.note(format_args!("stop"));
        node.stop();
        let ended = self.run_while(|| node.is_stopped().is_none());
        if !ended {
            self.node = Some(node);
            return Err(self.stuck("a clean stop"));
        }
        if node.is_stopped() == Some(true) {
            self.book
                .clean_lives
                .borrow_mut()
                .insert(self.book.life.get());
        }
        self.tally.stops += 1;
        self.node = Some(node);
        if self.rng.coin() {
            self.cut()
        } else {
            self.kill()
        }
        Ok(())
    }

    /// Kills the process without a power cut. Writes in flight complete, and unflushed data stays unflushed.
    pub(super) fn kill(&mut self) {
        self.trace.note(format_args!("kill"));
        self.count_life();
        if let Some(node) = self.node.take() {
            node.kill();
        }
        self.book.hung_up();
        self.tally.kills += 1;
        for disk in &self.disks {
            disk.set_faults(FaultPlan::none());
        }
        self.release_hangs();
        self.world.run_for(SETTLE);
    }

    /// Cuts the power. A random crash mode decides which unflushed writes survive.
    pub(super) fn cut(&mut self) {
        self.count_life();
        let snapshots: Vec<_> = self.disks.iter().map(SimDisk::snapshot).collect();
        if let Some(node) = self.node.take() {
            self.world.crash();
            node.forget();
        }
        self.book.hung_up();
        self.tally.cuts += 1;
        for (disk, snapshot) in self.disks.iter_mut().zip(snapshots) {
            let modes = snapshot.modes(self.rng.next_u64(), 8);
            let mode = modes[self.rng.below(modes.len() as u64) as usize];
            self.trace.note(format_args!("power cut: {mode:?}"));
            self.past += disk.counters();
            let config = faults::disk_config(&mut self.rng);
            *disk = SimDisk::with_image(&self.world, config, &snapshot.image(&mode));
        }
        ankusa_wal::disk::sim::share_cache(&self.disks);
        self.plug();
    }

    pub(super) fn count_life(&mut self) {
        let Some(node) = &self.node else { return };
        for shard in node.shards() {
            let stats = shard.store.stats();
            self.tally.fences += stats.fences;
            self.tally.groups += stats.groups;
        }
        if let Some(dual) = &self.dual {
            dual.log.losses_noted(node.log_losses().1);
        }
    }

    pub(super) fn release_hangs(&self) {
        for disk in &self.disks {
            disk.release_hangs();
        }
    }

    /// Runs the world while `goes_on` returns true. Returns false if the world gets stuck first.
    pub(super) fn run_while(&self, mut goes_on: impl FnMut() -> bool) -> bool {
        let start_us = self.world.now_us();
        let mut release_us = start_us + RELEASE_EVERY_US;
        for _ in 0..STEPS_MAX {
            if !goes_on() {
                return true;
            }
            let now_us = self.world.now_us();
            if now_us > start_us + PATIENCE_US {
                return false;
            }
            if now_us > release_us {
                release_us = now_us + RELEASE_EVERY_US;
                self.release_hangs();
            }
            if self.world.step() == Step::Idle {
                return !goes_on();
            }
        }
        false
    }

    pub(super) fn stuck(&self, what: &str) -> Over {
        let shards = self.node.as_ref().map(Node::shards).unwrap_or_default();
        let stand: Vec<String> = shards
            .iter()
            .map(|shard| {
                let store = &shard.store;
                format!(
                    "shard {}: applied {} durable {} fenced {} queued {} commit {:?} log {:?}",
                    shard.id,
                    store.applied_lsn(),
                    store.durable_lsn(),
                    store.is_fenced(),
                    store.queued(),
                    shard.commit.depth(),
                    shard.log().map(|log| log.facts()),
                )
            })
            .collect();
        self.book.broken(
            Kind::Stuck,
            format!("{what} does not end ({})", stand.join("; ")),
        );
        Over
    }
}
