//! The operations of a history: requests, disk faults, sink behavior, checkpoints and crashes.

use std::rc::Rc;
use std::time::Duration;

use ankusa_wal::TaskClass;
use ankusa_wal::disk::sim::{FaultPlan, FaultRates};

use super::faults;
use super::node::SHARDS;
use super::run::{Over, Run};
use super::sinks::{Mood, SINKS};

impl Run {
    pub(super) fn operations(&mut self) -> Result<(), Over> {
        self.boot()?;
        // Continue past the planned operations, up to twice as many, until enough faults have triggered.
        for op in 0..self.plan.ops * 2 {
            let share = u64::from((op + 1).min(self.plan.ops));
            let due = u64::from(self.plan.faults) * share / u64::from(self.plan.ops);
            let is_behind = self.counters_now().faults() < due;
            if op >= self.plan.ops && !is_behind {
                break;
            }
            if is_behind && self.rng.below(3) == 0 {
                self.hurt();
            }
            self.operation()?;
            if self.rng.below(12) == 0 {
                self.release_hangs();
            }
            let pause_us = match self.rng.below(20) {
                0..6 => 0,
                6..17 => self.rng.between(20, 1_500),
                _ => self.rng.between(1_500, 30_000),
            };
            self.world.run_for(Duration::from_micros(pause_us));
        }
        Ok(())
    }

    /// Runs the short history: requests of every kind, checkpoints and idle periods, with one core per shard.
    pub(super) fn short(&mut self) -> Result<(), Over> {
        self.boot()?;
        for op in 0..self.plan.ops {
            let Some(node) = &self.node else {
                return Err(Over);
            };
            match op % 8 {
                0 => self.client.post_new(node, 30_000, None),
                1 | 5 => self.client.post_keyed(node),
                3 => self.client.post_same_key(node),
                _ => self.client.post_plain(node),
            }
            let pause = match op % 12 {
                5 => {
                    self.ask_checkpoint();
                    Duration::ZERO
                }
                11 => Duration::from_millis(300),
                _ => Duration::from_micros(300),
            };
            if !self.pass(pause) {
                return Ok(());
            }
        }
        self.release_hangs();
        self.world.run_for(Duration::from_secs(3));
        Ok(())
    }

    /// Advances the clock. Returns false once the node's step limit is reached.
    fn pass(&mut self, time: Duration) -> bool {
        let Some(mut left) = self.steps_left else {
            self.world.run_for(time);
            return true;
        };
        let end_us = self.world.now_us() + time.as_micros() as u64;
        self.run_while(|| {
            let goes_on = left > 0 && self.world.now_us() < end_us;
            left -= u64::from(goes_on);
            goes_on
        });
        self.steps_left = Some(left);
        let rest_us = end_us.saturating_sub(self.world.now_us());
        if left > 0 {
            self.world.run_for(Duration::from_micros(rest_us));
        }
        left > 0
    }

    fn operation(&mut self) -> Result<(), Over> {
        if self.dual.is_some() && self.rng.below(14) == 0 {
            return self.log_operation();
        }
        let draw = self.rng.below(1_000);
        let Some(node) = &self.node else {
            return Err(Over);
        };
        match draw {
            0..430 => self.client.post_plain(node),
            430..690 => self.client.post_keyed(node),
            690..740 => self.client.post_same_key(node),
            740..800 => {
                self.client.retry(node);
            }
            800..830 => self.client.read(node),
            830..865 => self.change_mood(),
            865..885 => self.pause(),
            885..900 => self.ask_checkpoint(),
            900..908 => self.cut_after_checkpoint()?,
            908..930 => {
                let idle_ms = self.rng.between(50, 3_000);
                self.world.run_for(Duration::from_millis(idle_ms));
            }
            930..945 => {
                let shard = self.rng.below(SHARDS as u64) as usize;
                let disk = &self.disks[shard];
                disk.make_room();
                let short_of = match self.rng.below(4) {
                    0 => {
                        disk.set_files_max(0);
                        "inodes"
                    }
                    1 => {
                        disk.set_capacity(0);
                        "bytes"
                    }
                    _ => "nothing",
                };
                self.trace
                    .note(format_args!("disk {shard} short of {short_of}"));
            }
            945..958 => {
                self.stop()?;
                self.boot()?;
            }
            958..975 => {
                self.kill();
                self.boot()?;
            }
            _ => {
                self.cut();
                self.boot()?;
            }
        }
        Ok(())
    }

    pub(super) fn hurt(&mut self) {
        let shard = self.rng.below(SHARDS as u64) as usize;
        let plan = faults::draw(&mut self.rng);
        self.trace
            .note(format_args!("fault on disk {shard}: {plan:?}"));
        self.disks[shard].set_faults(plan);
    }

    fn change_mood(&mut self) {
        let mood = match self.rng.below(8) {
            0 | 1 => Mood::Slow,
            2 | 3 => Mood::Failing,
            4 => Mood::Silent,
            5 => Mood::Limited,
            _ => Mood::Sound,
        };
        let sink = self.rng.below(SINKS.len() as u64) as usize;
        self.sinks.set_mood(sink, mood);
    }

    fn pause(&mut self) {
        let sink = self.rng.below(SINKS.len() as u64) as usize;
        self.paused[sink] = !self.paused[sink];
        self.set_paused();
    }

    pub(super) fn set_paused(&self) {
        let Some(node) = &self.node else { return };
        self.trace.note(format_args!("paused: {:?}", self.paused));
        for shard in node.shards() {
            let named: Vec<_> = shard.store.state().names().iter().cloned().collect();
            for name in named {
                if let Some(at) = SINKS.iter().position(|s| s.as_bytes() == &*name.name) {
                    shard.dispatch.set_paused(name.sink, self.paused[at]);
                }
            }
        }
    }

    pub(super) fn ask_checkpoint(&mut self) {
        let Some(node) = &self.node else { return };
        let core = &node.cores[self.rng.below(node.cores.len() as u64) as usize];
        self.tally.checkpoints += 1;
        for shard in core.shards.borrow().iter() {
            let (store, trace) = (shard.store.clone(), Rc::clone(&self.trace));
            let task = async move {
                let result = store.checkpoint().await;
                trace.note(format_args!("checkpoint: {result:?}"));
            };
            use ankusa_wal::Host as _;
            core.host.spawn(TaskClass::Maintenance, Box::pin(task));
        }
    }

    /// Starts a checkpoint while the disk delays operations, and cuts the power soon after.
    fn cut_after_checkpoint(&mut self) -> Result<(), Over> {
        let slow = FaultRates {
            delay: 3_000,
            ..FaultRates::default()
        };
        for disk in &self.disks {
            disk.set_faults(FaultPlan::none().rates(slow).drawn_max(8));
        }
        for round in 0..6 {
            if round == 3 {
                self.ask_checkpoint();
            }
            if let Some(node) = &self.node {
                self.client.post_plain(node);
            }
            let pause_us = self.rng.between(20, 400);
            self.world.run_for(Duration::from_micros(pause_us));
        }
        let pause_us = self.rng.between(500, 20_000);
        self.world.run_for(Duration::from_micros(pause_us));
        self.cut();
        self.boot()
    }
}
