//! Measures the latency that commits spend waiting for the syncs of other groups.
//!
//! `cargo run -p ankusa-wal --features mutations --example fence_latency -- DIRECTORY`
//!
//! Each shard is a thread that writes and syncs blocks of 4 KiB through the production disk. Rounds with and
//! without the wait alternate, so that both see the same machine. Takes about 20 seconds.

#![allow(clippy::print_stdout)]

use std::error::Error;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ankusa_ring::{Class, Ring};
use ankusa_wal::disk::glommio::GlommioDisk;
use ankusa_wal::disk::{BLOCK_BYTES, WriteCache};
use ankusa_wal::{Disk, mutations};

const ROUND: Duration = Duration::from_millis(100);
const ROUNDS: u128 = 40;
const FILE_BLOCKS: usize = 256;

/// Whether the commit waited for other syncs, and how long it took.
type Sample = (bool, Duration);

#[derive(Clone, Copy)]
struct Load {
    shards: usize,
    /// Groups in flight in each shard.
    groups: usize,
    /// The mean pause between two commits.
    pause_us: u64,
}

async fn commit(
    disk: GlommioDisk,
    number: usize,
    load: Load,
    start: Instant,
) -> io::Result<Vec<Sample>> {
    let zeros = |blocks| {
        let mut buf = disk.alloc(blocks * BLOCK_BYTES);
        buf.as_mut().fill(0);
        Rc::new(buf)
    };
    let file = disk.create(&number.to_string()).await?;
    disk.write_at(&file, zeros(FILE_BLOCKS), 0).await?;
    disk.sync_data(&file).await?;
    let round = || start.elapsed().as_micros() / ROUND.as_micros();
    let mut random = ankusa_wal::sim::SimRng::stream(number as u64, 0);
    let (block, mut samples) = (zeros(1), Vec::new());
    while let this @ ..ROUNDS = round() {
        let waits = this % 2 == 1;
        mutations::set((!waits).then_some(mutations::Mutation::AckBeforeOtherSyncs));
        let (began, pos) = (Instant::now(), samples.len() % FILE_BLOCKS * BLOCK_BYTES);
        disk.write_at(&file, Rc::clone(&block), pos as u64).await?;
        disk.sync_data(&file).await?;
        if round() == this {
            samples.push((waits, began.elapsed()));
        }
        if load.pause_us > 0 {
            ankusa_ring::sleep(Duration::from_micros(random.below(2 * load.pause_us))).await;
        }
    }
    disk.close(file).await;
    Ok(samples)
}

fn shard(dir: &Path, index: usize, load: Load, start: Instant) -> io::Result<Vec<Sample>> {
    glommio::LocalExecutorBuilder::default().make()?.run(async {
        let ring: &Ring =
            ankusa_ring::install().map_err(|error| io::Error::other(error.to_string()))?;
        // glommio can sleep while a task is ready, until its next timer.
        for round in 1..4 * ROUNDS as u32 {
            glommio::spawn_local(glommio::timer::sleep(ROUND * round)).detach();
        }
        let disk = GlommioDisk::open(dir)?;
        let spawn = |group| {
            ring.spawn(
                Class::Commit,
                commit(disk.clone(), index * load.groups + group, load, start),
            )
        };
        let tasks: Vec<_> = (0..load.groups).map(spawn).collect();
        let mut samples = Vec::new();
        for task in tasks {
            samples.extend(task.await?);
        }
        Ok(samples)
    })
}

/// The mean and the 99th percentile, in microseconds.
fn summary(samples: &[Sample], waits: bool) -> (f64, f64) {
    let selected = samples.iter().filter(|sample| sample.0 == waits);
    let mut micros: Vec<f64> = selected
        .map(|sample| sample.1.as_secs_f64() * 1e6)
        .collect();
    micros.sort_by(f64::total_cmp);
    let p99 = micros.get(micros.len() * 99 / 100).copied();
    (
        micros.iter().sum::<f64>() / micros.len() as f64,
        p99.unwrap_or(f64::NAN),
    )
}

fn main() -> Result<(), Box<dyn Error>> {
    let parent = std::env::args()
        .nth(1)
        .ok_or("usage: fence_latency DIRECTORY")?;
    println!("write cache: {:?}", WriteCache::of(Path::new(&parent))?);
    println!("shards  groups  pause µs  mean µs without  with  ratio  p99 ratio");
    for (shards, groups, pause_us) in [(1, 1, 0), (1, 2, 0), (2, 1, 2_000), (2, 1, 0), (2, 2, 0)] {
        let load = Load {
            shards,
            groups,
            pause_us,
        };
        let (dir, start) = (tempfile::tempdir_in(&parent)?, Instant::now());
        let spawn = |index| {
            let dir = dir.path().to_owned();
            std::thread::spawn(move || shard(&dir, index, load, start))
        };
        let threads: Vec<_> = (0..load.shards).map(spawn).collect();
        let mut samples = Vec::new();
        for thread in threads {
            samples.extend(thread.join().map_err(|_| "a shard panicked")??);
        }
        let (without, with) = (summary(&samples, false), summary(&samples, true));
        println!(
            "{shards:6}  {groups:6}  {pause_us:8}  {:15.0}  {:4.0}  {:5.2}  {:9.2}",
            without.0,
            with.0,
            with.0 / without.0,
            with.1 / without.1
        );
    }
    Ok(())
}
