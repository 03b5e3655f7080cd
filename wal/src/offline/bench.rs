//! `wal bench`: measures durable writes on the device of a directory and recommends settings.
//!
//! It measures a write followed by `fdatasync`, and an `O_DSYNC` write, at several sizes and levels of
//! concurrency. It overwrites a prewritten file with the same operations and disk code as the WAL. It needs a
//! disk implementation that runs operations concurrently, and a core of its own.

use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::recommend::{Disturbance, Settings, recommend};
use super::{OfflineError, io_error};
use crate::config::SyncMode;
use crate::disk::{Disk, IO_BYTES_MAX};
use crate::sim::SimRng;

/// The test file, which is removed afterwards.
const FILE: &str = "ankusa-bench.tmp";

/// The combinations of write size and concurrency to measure, and for how long.
#[derive(Clone, Debug)]
pub struct BenchConfig {
    /// Size of the file, a multiple of 1 MiB.
    pub file_bytes: u64,
    /// The write sizes to measure, in bytes.
    pub sizes: Vec<usize>,
    /// The numbers of concurrent writes to measure.
    pub inflight: Vec<usize>,
    /// How long each combination runs in each round.
    pub cell: Duration,
    /// The number of rounds. Each runs all combinations in turn, and the results cover all rounds.
    pub rounds: u32,
    /// The default sync mode on this device.
    pub default_sync: SyncMode,
}

impl Default for BenchConfig {
    fn default() -> BenchConfig {
        BenchConfig {
            file_bytes: 64 << 20,
            sizes: vec![4 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20],
            inflight: vec![1, 2, 4],
            cell: Duration::from_millis(500),
            rounds: 3,
            default_sync: SyncMode::Fdatasync,
        }
    }
}

/// The results for one combination of sync mode, write size and concurrency.
#[derive(Clone, Debug, PartialEq)]
pub struct BenchCell {
    /// How each write was made durable.
    pub sync: SyncMode,
    /// The size of each write.
    pub bytes: usize,
    /// The number of concurrent writes.
    pub inflight: usize,
    /// Durable writes a second.
    pub per_second: f64,
    /// The median latency of a durable write, in microseconds.
    pub p50_us: u64,
    /// The 99th percentile of that latency, in microseconds.
    pub p99_us: u64,
    /// Writes measured.
    pub writes: usize,
    /// The median latency of each round, in microseconds.
    pub round_p50_us: Vec<u64>,
}

/// The measurements and the recommended settings.
#[derive(Clone, Debug)]
pub struct BenchReport {
    /// The results for every combination.
    pub cells: Vec<BenchCell>,
    /// The default sync mode on this device.
    pub default_sync: SyncMode,
    /// The recommended settings, or why there are none.
    pub recommended: Result<Settings, Disturbance>,
    /// The percentage of CPU time that was idle during the run.
    pub idle_percent: Option<u64>,
}

/// Runs the benchmark. It first creates the test file, which takes as long as writing it once.
pub async fn device_bench<D: Disk>(
    disk: &D,
    config: &BenchConfig,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<BenchReport, OfflineError> {
    let _ = disk.remove(FILE).await;
    let before = cpu_times();
    let result = measure_all(disk, config, progress).await;
    let after = cpu_times();
    let _ = disk.remove(FILE).await;
    let cells = result?;
    let idle_percent = before
        .zip(after)
        .and_then(|((idle_0, all_0), (idle_1, all_1))| {
            (idle_1.saturating_sub(idle_0) * 100).checked_div(all_1.saturating_sub(all_0))
        });
    Ok(BenchReport {
        recommended: recommend(&cells, config.default_sync, idle_percent),
        cells,
        default_sync: config.default_sync,
        idle_percent,
    })
}

async fn measure_all<D: Disk>(
    disk: &D,
    config: &BenchConfig,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Vec<BenchCell>, OfflineError> {
    let file = disk
        .create(FILE)
        .await
        .map_err(io_error("creating", FILE))?;
    let buf = noise(disk, IO_BYTES_MAX, 1);
    for pos in (0..config.file_bytes).step_by(IO_BYTES_MAX) {
        disk.write_at(&file, Rc::clone(&buf), pos)
            .await
            .map_err(io_error("writing", FILE))?;
    }
    disk.sync_data(&file)
        .await
        .map_err(io_error("syncing", FILE))?;
    disk.sync_dir()
        .await
        .map_err(io_error("syncing the directory of", FILE))?;
    let synced = disk
        .reopen_dsync(FILE)
        .await
        .map_err(io_error("opening", FILE))?;

    let mut shapes = Vec::new();
    for &bytes in &config.sizes {
        for &inflight in &config.inflight {
            shapes.push((SyncMode::Fdatasync, bytes, inflight));
            shapes.push((SyncMode::Dsync, bytes, inflight));
        }
    }
    let mut samples: Vec<Samples> = vec![Samples::default(); shapes.len()];
    let total = shapes.len() as u64 * u64::from(config.rounds);
    let mut done = 0;
    for _ in 0..config.rounds {
        for (&(sync, bytes, inflight), samples) in shapes.iter().zip(&mut samples) {
            let file = if sync == SyncMode::Dsync {
                &synced
            } else {
                &file
            };
            let start = Instant::now();
            let round = cell(disk, file, sync, bytes, inflight, config).await;
            samples.add(round.map_err(io_error("writing", FILE))?, start.elapsed());
            done += 1;
            progress(done, total);
        }
    }
    disk.close(synced).await;
    disk.close(file).await;
    let cells = shapes.into_iter().zip(samples);
    Ok(cells
        .map(|((sync, bytes, inflight), s)| summarize(sync, bytes, inflight, s))
        .collect())
}

/// A buffer of random bytes, which a device cannot compress.
fn noise<D: Disk>(disk: &D, bytes: usize, seed: u64) -> Rc<D::Buf> {
    let mut rng = SimRng::new(seed);
    let mut buf = disk.alloc(bytes);
    for chunk in buf.as_mut().chunks_mut(8) {
        let random = rng.next_u64().to_le_bytes();
        chunk.copy_from_slice(&random[..chunk.len()]);
    }
    Rc::new(buf)
}

/// The machine's idle CPU time (including I/O wait) and total CPU time so far, from `/proc/stat`.
fn cpu_times() -> Option<(u64, u64)> {
    let stat = std::fs::read_to_string("/proc/stat").ok()?;
    let fields = stat.lines().next()?.strip_prefix("cpu ")?;
    let times: Vec<u64> = fields
        .split_whitespace()
        .map_while(|f| f.parse().ok())
        .collect();
    Some((times.get(3)? + times.get(4)?, times.iter().take(8).sum()))
}

/// Measures one combination with `inflight` write loops that share a file position. Returns the latency of
/// each write.
async fn cell<D: Disk>(
    disk: &D,
    file: &D::File,
    sync: SyncMode,
    bytes: usize,
    inflight: usize,
    config: &BenchConfig,
) -> std::io::Result<Vec<u64>> {
    let next = std::cell::Cell::new(0u64);
    let end = Instant::now() + config.cell;
    let lane = || async {
        let mut times = Vec::new();
        let buf = noise(disk, bytes, 2);
        loop {
            let pos = next.get();
            let after = pos + bytes as u64;
            next.set(if after + bytes as u64 > config.file_bytes {
                0
            } else {
                after
            });
            let start = Instant::now();
            let wrote = disk.write_at(file, Rc::clone(&buf), pos).await?;
            if wrote < bytes {
                return Err(std::io::Error::from(std::io::ErrorKind::WriteZero));
            }
            if sync == SyncMode::Fdatasync {
                disk.sync_data(file).await?;
            }
            times.push(start.elapsed().as_micros() as u64);
            if Instant::now() >= end {
                return Ok(times);
            }
        }
    };
    let lanes: Vec<Lane<'_, std::io::Result<Vec<u64>>>> =
        (0..inflight).map(|_| Box::pin(lane()) as _).collect();
    let mut all = Vec::new();
    for times in join(lanes).await {
        all.extend(times?);
    }
    Ok(all)
}

type Lane<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Polls a handful of futures until all are done.
async fn join<T>(mut futures: Vec<Lane<'_, T>>) -> Vec<T> {
    let mut done: Vec<Option<T>> = futures.iter().map(|_| None).collect();
    poll_fn(|cx| {
        let mut waits = false;
        for (future, slot) in futures.iter_mut().zip(&mut done) {
            if slot.is_none() {
                match future.as_mut().poll(cx) {
                    Poll::Ready(out) => *slot = Some(out),
                    Poll::Pending => waits = true,
                }
            }
        }
        if waits {
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    })
    .await;
    done.into_iter().flatten().collect()
}

/// The measurements of one combination.
#[derive(Clone, Default)]
struct Samples {
    times_us: Vec<u64>,
    round_p50_us: Vec<u64>,
    spent: Duration,
}

impl Samples {
    fn add(&mut self, mut round_us: Vec<u64>, spent: Duration) {
        round_us.sort_unstable();
        self.round_p50_us.push(percentile(&round_us, 50));
        self.times_us.extend(round_us);
        self.spent += spent;
    }
}

fn percentile(sorted: &[u64], percent: usize) -> u64 {
    let at = sorted.len() * percent / 100;
    sorted.get(at).copied().unwrap_or(0)
}

fn summarize(sync: SyncMode, bytes: usize, inflight: usize, samples: Samples) -> BenchCell {
    let mut times = samples.times_us;
    times.sort_unstable();
    BenchCell {
        sync,
        bytes,
        inflight,
        per_second: times.len() as f64 / samples.spent.as_secs_f64().max(1e-9),
        p50_us: percentile(&times, 50),
        p99_us: percentile(&times, 99),
        writes: times.len(),
        round_p50_us: samples.round_p50_us,
    }
}

impl BenchReport {
    /// The report as JSON.
    pub fn to_json(&self) -> Value {
        let cell = |c: &BenchCell| {
            json!({
                "sync": c.sync.name(),
                "bytes": c.bytes,
                "inflight": c.inflight,
                "per_second": c.per_second,
                "mib_per_second": c.per_second * c.bytes as f64 / f64::from(1 << 20),
                "p50_us": c.p50_us,
                "p99_us": c.p99_us,
                "writes": c.writes,
            })
        };
        json!({
            "idle_percent": self.idle_percent,
            "cells": self.cells.iter().map(cell).collect::<Vec<_>>(),
            "default_sync": self.default_sync.name(),
            "recommended": self.recommended.ok().map(|settings| json!({
                "wal.sync": settings.sync.name(),
                "wal.groups_inflight": settings.groups_inflight,
            })),
            "disturbance": self.recommended.err().map(|why| why.to_string()),
        })
    }
}

impl fmt::Display for BenchReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if cfg!(debug_assertions) {
            writeln!(
                f,
                "warning: this is a debug build; a release build is faster"
            )?;
        }
        writeln!(
            f,
            "   KiB  sync       in flight   writes/s    MiB/s   p50 us   p99 us"
        )?;
        for c in &self.cells {
            writeln!(
                f,
                "{:>6}  {:<9} {:>10} {:>10.0} {:>8.1} {:>8} {:>8}",
                c.bytes >> 10,
                c.sync.name(),
                c.inflight,
                c.per_second,
                c.per_second * c.bytes as f64 / f64::from(1 << 20),
                c.p50_us,
                c.p99_us
            )?;
        }
        writeln!(
            f,
            "default on this disk: wal.sync: {}",
            self.default_sync.name()
        )?;
        match self.recommended {
            Ok(settings) => write!(
                f,
                "recommended: wal.sync: {}, wal.groups_inflight: {}",
                settings.sync.name(),
                settings.groups_inflight
            ),
            Err(why) => write!(f, "no recommendation: {why}"),
        }
    }
}
