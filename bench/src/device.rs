//! Raw device performance: direct writes and syncs of one size at one queue depth.
//!
//! This is the baseline of `wal` and `lone`. The file resembles a WAL segment: it has the same length, is
//! fully written before use, is opened for direct I/O, and is overwritten sequentially in a loop. The writes
//! take the node's I/O path, on a core pinned to the server's CPU. `ANKUSA_NODE_IO_BACKEND` forces a back end.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use ankusa_runtime::executor::BenchCore;
use ankusa_wal::disk::glommio::{GlommioBuf, GlommioDisk, GlommioFile};
use ankusa_wal::host::LocalFuture;
use ankusa_wal::{Disk, SyncMode};
use futures_lite::future::try_zip;
use hdrhistogram::Histogram;

use crate::child::cpu_time;
use crate::load::new_histogram;
use crate::measure::{device_of, flushes};
use anyhow::Context as _;

/// The file's length, which is that of a WAL segment.
pub const FILE_BYTES: u64 = 128 << 20;
const PREPARE_BYTES: usize = 1 << 20;
const FILE_NAME: &str = "device.bin";
/// The variable that sets `node.io_backend` of a node.
const BACKEND_VARIABLE: &str = "ANKUSA_NODE_IO_BACKEND";

/// The settings of a device measurement.
#[derive(Clone, Debug)]
pub struct DevicePlan {
    /// A file prepared with [`prepare`].
    pub file: PathBuf,
    /// Core to run on.
    pub core: usize,
    /// The size of one write: a multiple of 4 KiB, at most 1 MiB.
    pub write_bytes: usize,
    /// Writes in flight.
    pub depth: usize,
    /// How each write is made durable.
    pub sync: SyncMode,
    /// The time before the measurement.
    pub warmup: Duration,
    /// The measured time.
    pub duration: Duration,
}

/// The result of a device measurement.
#[derive(Clone, Debug)]
pub struct DeviceResult {
    /// Synced writes per second.
    pub rate: f64,
    /// The time from the start of a write to the end of its sync, in nanoseconds.
    pub latency: Histogram<u64>,
    /// The process's CPU time per write, including its kernel I/O workers, in microseconds.
    pub cpu_us: f64,
    /// Device flushes per write, including those of other processes. 0 if the device is unknown.
    pub flushes: f64,
}

/// Creates the file, fills it and syncs it.
pub fn prepare(dir: &Path, core: usize) -> anyhow::Result<PathBuf> {
    let path = dir.join(FILE_NAME);
    let own_dir = dir.to_owned();
    on_core(Some(dir), core, move || async move {
        let disk = GlommioDisk::open(&own_dir)?;
        if own_dir.join(FILE_NAME).exists() {
            disk.remove(FILE_NAME).await?;
        }
        let file = disk.create(FILE_NAME).await?;
        let zeros = filled(&disk, PREPARE_BYTES, 0);
        for pos in (0..FILE_BYTES).step_by(PREPARE_BYTES) {
            write_all(&disk, &file, &zeros, pos).await?;
        }
        disk.sync_data(&file).await?;
        disk.close(file).await;
        Ok(())
    })
    .with_context(|| format!("preparing {}", path.display()))?;
    Ok(path)
}

/// Writes and syncs for the planned time.
pub fn run(plan: &DevicePlan) -> anyhow::Result<DeviceResult> {
    let own_plan = plan.clone();
    on_core(Some(&plan.file), plan.core, move || run_here(own_plan))
}

struct Loop {
    plan: DevicePlan,
    disk: GlommioDisk,
    file: GlommioFile,
    next: Cell<u64>,
    from: Instant,
    to: Instant,
    latency: RefCell<Histogram<u64>>,
    /// The writes completed in the measured window.
    writes: Cell<u64>,
    /// All writes, including the warm-up.
    all_writes: Cell<u64>,
}

/// Like [`run`], but on the current executor, ignoring the plan's core.
pub async fn run_here(plan: DevicePlan) -> anyhow::Result<DeviceResult> {
    let path = std::path::absolute(&plan.file)?;
    let name = path.file_name().and_then(|name| name.to_str());
    let (dir, name) = path
        .parent()
        .zip(name)
        .with_context(|| format!("{} is not a file name", path.display()))?;
    let disk = GlommioDisk::open(dir)?;
    let file = match plan.sync {
        SyncMode::Fdatasync => disk.open(name).await?,
        SyncMode::Dsync => disk.reopen_dsync(name).await?,
    };
    let from = Instant::now() + plan.warmup;
    let shared = Rc::new(Loop {
        to: from + plan.duration,
        from,
        disk,
        file,
        next: Cell::new(0),
        latency: RefCell::new(new_histogram()),
        writes: Cell::new(0),
        all_writes: Cell::new(0),
        plan,
    });
    let cpu = cpu_time(std::process::id())?;
    let device = shared.plan.file.parent().and_then(device_of);
    let flushed = device.as_deref().map_or(0, flushes);
    let begun = Instant::now();
    let mut lanes: LocalFuture<anyhow::Result<()>> = Box::pin(std::future::ready(Ok(())));
    for _ in 0..shared.plan.depth {
        let both = try_zip(lanes, lane(Rc::clone(&shared)));
        lanes = Box::pin(async { both.await.map(drop) });
    }
    lanes.await?;
    // Average the CPU use over the whole run. A warm-up write costs the same as a measured one.
    let cpu_share =
        (cpu_time(std::process::id())? - cpu).as_secs_f64() / begun.elapsed().as_secs_f64();
    let writes = shared.writes.get();
    let flushed = device.as_deref().map_or(0, flushes).saturating_sub(flushed);
    let result = DeviceResult {
        rate: writes as f64 / shared.plan.duration.as_secs_f64(),
        latency: shared.latency.borrow().clone(),
        cpu_us: cpu_share * shared.plan.duration.as_secs_f64() * 1e6 / writes.max(1) as f64,
        flushes: flushed as f64 / shared.all_writes.get().max(1) as f64,
    };
    if let Ok(done) = Rc::try_unwrap(shared) {
        done.disk.close(done.file).await;
    }
    Ok(result)
}

async fn lane(shared: Rc<Loop>) -> anyhow::Result<()> {
    let bytes = shared.plan.write_bytes;
    let buffer = filled(&shared.disk, bytes, 0x5a);
    loop {
        let started = Instant::now();
        if started >= shared.to {
            return Ok(());
        }
        let pos = shared.next.get();
        let after = pos + bytes as u64;
        shared.next.set(if after + bytes as u64 > FILE_BYTES {
            0
        } else {
            after
        });
        write_all(&shared.disk, &shared.file, &buffer, pos).await?;
        if shared.plan.sync == SyncMode::Fdatasync {
            shared.disk.sync_data(&shared.file).await?;
        }
        let ended = Instant::now();
        shared.all_writes.set(shared.all_writes.get() + 1);
        if ended >= shared.from && ended < shared.to {
            shared.writes.set(shared.writes.get() + 1);
            shared
                .latency
                .borrow_mut()
                .saturating_record((ended - started).as_nanos() as u64);
        }
    }
}

fn filled(disk: &GlommioDisk, bytes: usize, byte: u8) -> Rc<GlommioBuf> {
    let mut buffer = disk.alloc(bytes);
    buffer.as_mut().fill(byte);
    Rc::new(buffer)
}

async fn write_all(
    disk: &GlommioDisk,
    file: &GlommioFile,
    buffer: &Rc<GlommioBuf>,
    pos: u64,
) -> anyhow::Result<()> {
    let bytes = (**buffer).as_ref().len();
    let written = disk.write_at(file, Rc::clone(buffer), pos).await?;
    anyhow::ensure!(written == bytes, "short write: {written} of {bytes} bytes");
    Ok(())
}

/// Runs `main` on a pinned core, with the back end that a node would choose for the device of `path`.
pub fn on_core<T, F>(
    path: Option<&Path>,
    core: usize,
    main: impl FnOnce() -> F + Send + 'static,
) -> anyhow::Result<T>
where
    T: Send + 'static,
    F: Future<Output = anyhow::Result<T>> + 'static,
{
    let setting = std::env::var(BACKEND_VARIABLE).unwrap_or_else(|_| "auto".into());
    BenchCore::probe(&setting, path)?
        .run(Some(core), main)
        .with_context(|| format!("running on CPU {core}"))?
}
