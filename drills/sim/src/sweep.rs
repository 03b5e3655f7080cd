//! Runs many seeds on a few threads and sums their results.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use ankusa_wal::disk::sim::SimCounters;

use super::log::LogCounters;
use super::run::{Plan, Report, Tally, run_seed};

/// Which seeds to run.
#[derive(Clone, Debug)]
pub struct Sweep {
    /// The first seed.
    pub from: u64,
    /// The number of seeds.
    pub seeds: u64,
    /// The operations per seed.
    pub ops: u32,
    /// The minimum number of disk faults per seed.
    pub faults: u32,
    /// The number of threads.
    pub threads: usize,
    /// Whether to run in `dual` mode.
    pub dual: bool,
}

/// The combined result of the seeds.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// Seeds run.
    pub seeds: u64,
    /// The injected disk faults, by kind.
    pub counters: SimCounters,
    /// The intake log's event counts.
    pub log: LogCounters,
    /// The lowest number of disk faults in any seed.
    pub faults_min: u64,
    /// The runs' event counts.
    pub tally: Tally,
    /// The reports of the failed seeds, in seed order.
    pub failed: Vec<Report>,
    /// The elapsed time.
    pub took: Duration,
}

impl Outcome {
    /// Seeds per second.
    pub fn seeds_per_s(&self) -> f64 {
        self.seeds as f64 / self.took.as_secs_f64().max(1e-9)
    }

    /// Names an expected kind of event that did not occur, if any. Such a sweep proves nothing.
    pub fn lacks(&self, plan: &Sweep) -> Option<&'static str> {
        let of_many = |count: u64| plan.seeds < 100 || count > 0;
        let wanted = [
            ("an ack", self.tally.acked > 0),
            ("enough faults", self.faults_min >= u64::from(plan.faults)),
            ("a power cut", of_many(self.tally.cuts)),
            ("a death", of_many(self.tally.kills)),
            ("a fence", of_many(self.tally.fences)),
            ("damage that refuses", of_many(self.tally.damage_refused)),
        ];
        let lacking = wanted.into_iter().find(|(_, is_met)| !is_met);
        lacking.map(|(what, _)| what)
    }
}

/// Runs the seeds, and stops early once ten have failed.
pub fn sweep(plan: &Sweep) -> Outcome {
    let start = Instant::now();
    let next = AtomicU64::new(0);
    let all = Mutex::new(Outcome {
        faults_min: u64::MAX,
        ..Outcome::default()
    });
    std::thread::scope(|scope| {
        for _ in 0..plan.threads.max(1) {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    if at >= plan.seeds || !add(&all, run_seed(&one(plan, plan.from + at))) {
                        return;
                    }
                }
            });
        }
    });
    let mut all = all.into_inner().unwrap_or_else(PoisonError::into_inner);
    all.failed.sort_by_key(|report| report.seed);
    all.took = start.elapsed();
    all
}

fn one(plan: &Sweep, seed: u64) -> Plan {
    Plan {
        ops: plan.ops,
        faults: plan.faults,
        dual: plan.dual,
        ..Plan::of(seed)
    }
}

fn add(all: &Mutex<Outcome>, report: Report) -> bool {
    let mut all = all.lock().unwrap_or_else(PoisonError::into_inner);
    all.seeds += 1;
    all.counters += report.counters;
    all.log += report.log;
    all.tally += report.tally;
    all.faults_min = all.faults_min.min(report.counters.faults());
    if !report.violations.is_empty() {
        all.failed.push(report);
    }
    all.failed.len() < 10
}
