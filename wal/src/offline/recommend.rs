//! Decides from the results of `wal bench` which settings give hooks the lowest latency. The functions are pure.

use thiserror::Error;

use super::bench::BenchCell;
use crate::config::{StoreConfig, SyncMode};

/// Larger groups occur only under overload or with large hooks, so they are not judged.
const JUDGED_BYTES_MAX: usize = 64 << 10;
/// With less idle time, the results reflect the machine's other load more than the disk.
const IDLE_PERCENT_MIN: u64 = 40;
/// The largest ratio between the median latencies of two rounds on an undisturbed disk.
const ROUND_RATIO_MAX: f64 = 2.0;
/// The default is kept unless its latency is at least this many times the lowest.
const GAIN_MIN: f64 = 1.25;
/// A latency up to this many times the lowest counts as equal to it.
const TIE_RATIO: f64 = 1.1;

/// A choice of the settings that the benchmark compares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `wal.sync`.
    pub sync: SyncMode,
    /// `wal.groups_inflight`.
    pub groups_inflight: usize,
}

/// Why the results of a run do not describe the disk.
#[derive(Clone, Copy, Debug, PartialEq, Error)]
pub enum Disturbance {
    /// Other work has used the CPUs.
    #[error(
        "the machine was busy with other work ({idle_percent} % idle); measure again when it is idle"
    )]
    Busy {
        /// The percentage of CPU time that was idle.
        idle_percent: u64,
    },
    /// The use of the CPUs is unknown.
    #[error("/proc/stat does not show whether the machine was idle")]
    UnknownLoad,
    /// The same writes were much slower in one round than in another.
    #[error(
        "the same writes took {ratio:.1} times as long in one round as in another; measure again when nothing \
         else uses the disk"
    )]
    Unsteady {
        /// The median latency of the slowest round, divided by that of the fastest.
        ratio: f64,
    },
}

/// The results of one choice, at each judged write size.
struct Candidate<'a> {
    settings: Settings,
    cells: Vec<&'a BenchCell>,
}

impl Candidate<'_> {
    /// The geometric mean, in which every write size has the same weight.
    fn mean(&self, value: impl Fn(&BenchCell) -> f64) -> f64 {
        let logs = self.cells.iter().map(|cell| value(cell).max(1.0).ln());
        (logs.sum::<f64>() / self.cells.len() as f64).exp()
    }

    /// A hook that has just missed a group waits until the next write begins, and then for that write. More groups
    /// in flight shorten the first wait. They lengthen the second if the disk completes one write at a time.
    fn latency_us(&self) -> f64 {
        self.mean(|cell| 1e6 / cell.per_second + cell.p99_us as f64)
    }

    fn round_ratio(&self) -> f64 {
        let rounds = 0..self.cells[0].round_p50_us.len();
        let medians = rounds.map(|round| self.mean(|cell| cell.round_p50_us[round] as f64));
        medians.clone().fold(1.0, f64::max) / medians.fold(f64::INFINITY, f64::min)
    }
}

/// The choices that may be recommended, those with the fewest groups in flight first. Where `dsync` is the default
/// it is safer, so `fdatasync` is not among them.
fn candidates(cells: &[BenchCell], default_sync: SyncMode) -> Vec<Candidate<'_>> {
    let mut judged = Vec::from_iter(cells.iter().filter(|cell| {
        cell.bytes <= JUDGED_BYTES_MAX && [default_sync, SyncMode::Dsync].contains(&cell.sync)
    }));
    judged.sort_by_key(|cell| (cell.inflight, cell.sync != default_sync));
    let choices = judged.chunk_by(|a, b| (a.sync, a.inflight) == (b.sync, b.inflight));
    Vec::from_iter(choices.map(|cells| Candidate {
        settings: Settings {
            sync: cells[0].sync,
            groups_inflight: cells[0].inflight,
        },
        cells: cells.to_vec(),
    }))
}

/// Recommends the default settings, unless others have a clearly lower latency. Of those with about the lowest
/// latency, it takes the one with the fewest groups in flight, which needs the fewest syncs.
///
/// # Errors
/// The run was disturbed.
///
/// # Panics
/// `cells` lack the default settings, or differ in their number of rounds.
pub fn recommend(
    cells: &[BenchCell],
    default_sync: SyncMode,
    idle_percent: Option<u64>,
) -> Result<Settings, Disturbance> {
    let idle_percent = idle_percent.ok_or(Disturbance::UnknownLoad)?;
    if idle_percent < IDLE_PERCENT_MIN {
        return Err(Disturbance::Busy { idle_percent });
    }
    let all = candidates(cells, default_sync);
    let ratio = all.iter().map(Candidate::round_ratio).fold(1.0, f64::max);
    if ratio > ROUND_RATIO_MAX {
        return Err(Disturbance::Unsteady { ratio });
    }
    let default = Settings {
        sync: default_sync,
        groups_inflight: StoreConfig::default().groups_inflight,
    };
    let Some(of_default) = all.iter().find(|own| own.settings == default) else {
        panic!("the benchmark has not measured the default settings");
    };
    let latencies = all.iter().map(Candidate::latency_us);
    let lowest = latencies.fold(f64::INFINITY, f64::min);
    if of_default.latency_us() < lowest * GAIN_MIN {
        return Ok(default);
    }
    let chosen = all
        .iter()
        .find(|own| own.latency_us() <= lowest * TIE_RATIO);
    Ok(chosen.map_or(default, |own| own.settings))
}

#[cfg(test)]
mod tests {
    use super::*;
    use SyncMode::{Dsync, Fdatasync};

    const IDLE: Option<u64> = Some(95);

    /// A steady run. Each array has the latency of a write in microseconds, with 1, 2 and 4 in flight.
    fn run(fdatasync: [u64; 3], dsync: [u64; 3]) -> Vec<BenchCell> {
        let cells = |sync, latencies: [u64; 3]| {
            [1, 2, 4]
                .into_iter()
                .zip(latencies)
                .map(move |(inflight, us)| BenchCell {
                    sync,
                    bytes: 4096,
                    inflight,
                    per_second: inflight as f64 * 1e6 / us as f64,
                    p50_us: us,
                    p99_us: us,
                    writes: 1000,
                    round_p50_us: vec![us; 3],
                })
        };
        Vec::from_iter(cells(Fdatasync, fdatasync).chain(cells(Dsync, dsync)))
    }

    #[track_caller]
    fn check(cells: &[BenchCell], default_sync: SyncMode, sync: SyncMode, groups_inflight: usize) {
        let expected = Settings {
            sync,
            groups_inflight,
        };
        assert_eq!(recommend(cells, default_sync, IDLE), Ok(expected));
    }

    #[test]
    fn the_default_stays_unless_another_latency_is_clearly_lower() {
        // Four in flight write twice as many groups a second as two.
        check(&run([100; 3], [100; 3]), Fdatasync, Fdatasync, 2);
        check(
            &run([100, 130, 200], [100, 110, 160]),
            Fdatasync,
            Fdatasync,
            2,
        );
        check(&run([100, 130, 200], [50, 55, 70]), Fdatasync, Dsync, 2);
        check(&run([100, 130, 200], [50; 3]), Fdatasync, Dsync, 4);
    }

    #[test]
    fn a_disk_that_completes_one_write_at_a_time_gets_one_group() {
        let serial = [100, 200, 400];
        check(&run(serial, serial), Fdatasync, Fdatasync, 1);
        check(&run(serial, serial), Dsync, Dsync, 1);
    }

    #[test]
    fn a_long_tail_outweighs_a_higher_rate() {
        let mut cells = run([100; 3], [50; 3]);
        for cell in cells.iter_mut().filter(|cell| cell.sync == Dsync) {
            cell.p99_us = 1000;
        }
        check(&cells, Fdatasync, Fdatasync, 2);
    }

    #[test]
    fn fdatasync_is_not_recommended_where_dsync_is_safer() {
        check(&run([10; 3], [100; 3]), Dsync, Dsync, 2);
    }

    #[test]
    fn large_writes_are_not_judged() {
        let mut cells = run([100; 3], [100; 3]);
        let large = run([9000; 3], [100; 3]).into_iter();
        cells.extend(large.map(|cell| BenchCell {
            bytes: 1 << 20,
            ..cell
        }));
        check(&cells, Fdatasync, Fdatasync, 2);
    }

    #[test]
    fn a_disturbed_run_gives_no_recommendation() {
        let mut cells = run([100; 3], [50; 3]);
        let busy = Disturbance::Busy { idle_percent: 39 };
        assert_eq!(recommend(&cells, Fdatasync, Some(39)), Err(busy));
        assert_eq!(
            recommend(&cells, Fdatasync, None),
            Err(Disturbance::UnknownLoad)
        );
        cells[0].round_p50_us = vec![100, 190, 100];
        assert!(recommend(&cells, Fdatasync, Some(40)).is_ok());
        cells[0].round_p50_us = vec![100, 300, 100];
        let found = recommend(&cells, Fdatasync, IDLE);
        assert!(
            matches!(found, Err(Disturbance::Unsteady { ratio }) if (ratio - 3.0).abs() < 0.01),
            "{found:?}"
        );
    }
}
