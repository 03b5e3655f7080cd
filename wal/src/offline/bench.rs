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
}

/// The measurements and the recommended settings.
#[derive(Clone, Debug)]
pub struct BenchReport {
    /// The results for every combination.
    pub cells: Vec<BenchCell>,
    /// The recommended value of `wal.sync`.
    pub sync: SyncMode,
    /// The recommended value of `wal.groups_inflight`.
    pub groups_inflight: usize,
    /// The percentage of CPU time that was idle during the run. Below about 40, the results reflect the
    /// machine's other load more than the disk.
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
    let (sync, groups_inflight) = recommend(&cells, config.default_sync);
    let idle_percent = before
        .zip(after)
        .and_then(|((idle_0, all_0), (idle_1, all_1))| {
            (idle_1.saturating_sub(idle_0) * 100).checked_div(all_1.saturating_sub(all_0))
        });
    Ok(BenchReport {
        cells,
        sync,
        groups_inflight,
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
    let mut samples: Vec<(Vec<u64>, Duration)> = vec![Default::default(); shapes.len()];
    let total = shapes.len() as u64 * u64::from(config.rounds);
    let mut done = 0;
    for _ in 0..config.rounds {
        for (&(sync, bytes, inflight), (times, spent)) in shapes.iter().zip(&mut samples) {
            let file = if sync == SyncMode::Dsync {
                &synced
            } else {
                &file
            };
            let start = Instant::now();
            let round = cell(disk, file, sync, bytes, inflight, config).await;
            times.extend(round.map_err(io_error("writing", FILE))?);
            *spent += start.elapsed();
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

fn summarize(
    sync: SyncMode,
    bytes: usize,
    inflight: usize,
    (mut times, spent): (Vec<u64>, Duration),
) -> BenchCell {
    times.sort_unstable();
    let at = |q: usize| times.get((times.len() * q / 100).min(times.len().saturating_sub(1)));
    BenchCell {
        sync,
        bytes,
        inflight,
        per_second: times.len() as f64 / spent.as_secs_f64().max(1e-9),
        p50_us: at(50).copied().unwrap_or(0),
        p99_us: at(99).copied().unwrap_or(0),
        writes: times.len(),
    }
}

/// Recommends a sync mode and a number of groups in flight, judged by write sizes up to 64 KiB.
///
/// The default (`default_sync`, two in flight) is kept unless another choice is at least 25% faster. In that
/// case, the choice with the fewest in flight within 10% of the best is taken, because each further group in
/// flight adds latency. Where `dsync` is the default it is safer, so `fdatasync` is no choice there.
pub fn recommend(cells: &[BenchCell], default_sync: SyncMode) -> (SyncMode, usize) {
    let default = (default_sync, 2);
    const SPEEDUP_MIN: f64 = 1.25;
    let rate = |choice: (SyncMode, usize)| -> Option<f64> {
        let rates = cells
            .iter()
            .filter(|c| (c.sync, c.inflight) == choice && c.bytes <= 64 << 10);
        let logs: Vec<f64> = rates.map(|c| c.per_second.max(1e-9).ln()).collect();
        (!logs.is_empty()).then(|| (logs.iter().sum::<f64>() / logs.len() as f64).exp())
    };
    let mut choices: Vec<(SyncMode, usize)> = cells.iter().map(|c| (c.sync, c.inflight)).collect();
    choices.sort_by_key(|(sync, inflight)| (*inflight, *sync != SyncMode::Fdatasync));
    choices.dedup();
    choices.retain(|(sync, _)| [default_sync, SyncMode::Dsync].contains(sync));
    let best = choices.iter().filter_map(|c| rate(*c)).fold(0.0, f64::max);
    match rate(default) {
        Some(of_default) if best < of_default * SPEEDUP_MIN => default,
        _ => choices
            .into_iter()
            .find(|c| rate(*c).is_some_and(|r| r >= best * 0.9))
            .unwrap_or(default),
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
            "recommended": {
                "wal.sync": self.sync.name(),
                "wal.groups_inflight": self.groups_inflight,
            },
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
        if let Some(idle) = self.idle_percent.filter(|idle| *idle < 40) {
            writeln!(
                f,
                "warning: the machine was busy with other work ({idle} % idle); measure again \
                 when it is idle"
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
        write!(
            f,
            "recommended: wal.sync: {}, wal.groups_inflight: {}",
            self.sync.name(),
            self.groups_inflight
        )
    }
}
