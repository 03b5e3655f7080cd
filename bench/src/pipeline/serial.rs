//! The serial share: the CPU time of the busiest thread that exists once per node, over the time of the cores.
//!
//! With a share of 0.05, that thread is saturated by 20 cores. Time under a lock is not measured.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::features::{self, Feature};
use super::rig::{Rig, at_rate, check};
use crate::child::cpu_time;
use crate::hostfacts;
use crate::measure::Round;
use crate::report::Report;

const CORE: &str = "core";
/// The threads whose number grows with the cores. `iou-wrk` are the kernel's workers of a core's ring.
const POOLS: [&str; 6] = [
    CORE,
    "iou-wrk",
    "archive-encode",
    "archive-upload",
    "history-encode",
    "intake-sign",
];
/// They count as one thread, because the log in a bucket starts its writer anew after each pause.
const ENDED: &str = "threads that ended";

/// The CPU time of a process so far.
struct Snapshot {
    total: Duration,
    /// By thread ID.
    threads: BTreeMap<String, Thread>,
}

struct Thread {
    /// Without its number.
    name: String,
    time: Duration,
}

impl Snapshot {
    fn take(pid: u32) -> Result<Snapshot> {
        let mut threads = BTreeMap::new();
        for task in std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten() {
            let name = hostfacts::read(task.path().join("comm"));
            let name = name.trim_end_matches(|c: char| !c.is_ascii_alphabetic());
            let times = hostfacts::read(task.path().join("schedstat"));
            // The thread may have ended meanwhile.
            if let Some(Ok(nanos)) = times.split(' ').next().map(str::parse) {
                let thread = Thread {
                    name: name.to_owned(),
                    time: Duration::from_nanos(nanos),
                };
                threads.insert(task.file_name().to_string_lossy().into_owned(), thread);
            }
        }
        Ok(Snapshot {
            total: cpu_time(pid)?,
            threads,
        })
    }

    /// The time since `before` by thread name, over that of the cores.
    fn shares_since(&self, before: &Snapshot) -> Result<BTreeMap<String, f64>> {
        let mut times = BTreeMap::<&str, Duration>::new();
        for (id, thread) in &self.threads {
            let earlier = before
                .threads
                .get(id)
                .map_or(Duration::ZERO, |own| own.time);
            *times.entry(&thread.name).or_default() += thread.time.saturating_sub(earlier);
        }
        let running: Duration = times.values().sum();
        times.insert(ENDED, self.total.saturating_sub(before.total + running));
        let cores = times.get(CORE).copied().unwrap_or_default();
        ensure!(!cores.is_zero(), "the kernel reports no time for the cores");
        let shares = times
            .into_iter()
            .map(|(name, time)| (name.to_owned(), time.div_duration_f64(cores)));
        Ok(shares.collect())
    }
}

fn serial_share(shares: &BTreeMap<String, f64>) -> f64 {
    let single = shares
        .iter()
        .filter(|(name, _)| !POOLS.contains(&name.as_str()));
    single.map(|(_, share)| *share).fold(0.0, f64::max)
}

pub(super) fn run(rig: &Rig<'_>, report: &mut Report) -> Result<()> {
    for body_bytes in rig.args.bodies.iter().map(super::Bodies::mean_bytes) {
        let label = format!("production, {body_bytes} B");
        let mut setup = rig.setup("production");
        features::enable(Feature::Production, &mut setup)?;
        let running = rig.node(setup)?;
        let mut rounds = Vec::new();
        for round in rig.rounds() {
            let before = Snapshot::take(running.subject.pid)?;
            let round = Round {
                body_bytes,
                ..round
            };
            let measured = at_rate(&running.subject, &round, rig.args.rates[0])?;
            check(report, &label, &measured)?;
            // A hook stays in the WAL until it is archived.
            running.settle()?;
            rounds.push(Snapshot::take(running.subject.pid)?.shares_since(&before)?);
        }
        let serial = Vec::from_iter(rounds.iter().map(serial_share));
        report.add(format!("{label}: serial share"), "", &serial);
        let mut by_name = BTreeMap::<String, Vec<f64>>::new();
        for (name, share) in rounds.into_iter().flatten() {
            by_name.entry(name).or_default().push(share);
        }
        for (name, shares) in by_name {
            if name != CORE && shares.iter().any(|share| *share >= 0.005) {
                report.add(format!("{label}: {name} over the cores"), "", &shares);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn snapshot(total_s: u64, threads: &[(&str, &str, u64)]) -> Snapshot {
        let threads = threads.iter().map(|&(id, name, seconds)| {
            let thread = Thread {
                name: name.into(),
                time: Duration::from_secs(seconds),
            };
            (id.to_owned(), thread)
        });
        Snapshot {
            total: Duration::from_secs(total_s),
            threads: threads.collect(),
        }
    }

    #[test]
    fn pools_do_not_count_but_threads_that_ended_do() {
        let before = snapshot(15, &[("1", CORE, 10), ("2", "history-write", 5)]);
        let threads = [
            ("1", CORE, 60),
            ("2", "history-write", 10),
            ("3", CORE, 50),
            ("4", "archive-encode", 40),
        ];
        for (total_s, expected) in [(160, 0.05), (185, 0.25)] {
            let shares = snapshot(total_s, &threads).shares_since(&before).unwrap();
            assert_eq!(serial_share(&shares), expected);
        }
    }
}
