//! The loop that drives every subject of `engines`, and what it measures.

use std::collections::VecDeque;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use hdrhistogram::Histogram;

use crate::child::cpu_time;
use crate::load::new_histogram;
use crate::measure::device_of;

/// How many hooks a subject holds. A consumer that keeps up deletes a hook soon after its commit.
pub(super) const LIVE_HOOKS: usize = 1000;

/// A subject writes this much before it is measured, so that it has filled and reused its log files.
const WARM_UP_BYTES: usize = 320 << 20;
const WARM_UP_GROUP_BYTES: usize = 512 << 10;

/// One combination of the options.
#[derive(Clone, Copy)]
pub(super) struct Case {
    pub(super) body_bytes: usize,
    pub(super) hooks_per_group: usize,
    pub(super) duration: Duration,
}

/// A store of hooks.
pub(super) trait Store {
    type Id;

    /// Adds `hooks` copies of `body` and deletes `finished`. Returns the new IDs when both changes are durable.
    async fn commit(
        &mut self,
        body: &Bytes,
        hooks: usize,
        finished: Vec<Self::Id>,
    ) -> Result<Vec<Self::Id>>;
}

/// One round of one subject.
#[derive(Clone)]
pub(super) struct Measured {
    pub(super) hooks_per_s: f64,
    /// The duration of each commit, in nanoseconds.
    pub(super) latency: Histogram<u64>,
    /// Of all threads of the process.
    pub(super) cpu_us_per_hook: f64,
    /// The bytes that reached the block device, including the file system's journal, for each byte of a body.
    pub(super) bytes_written_per_byte: f64,
}

/// Warms `store` up and measures it. Its files are in `dir`.
pub(super) async fn measure<S: Store>(store: &mut S, dir: &Path, case: Case) -> Result<Measured> {
    let mut random = fastrand::Rng::with_seed(1);
    let body = Bytes::from_iter((0..case.body_bytes).map(|_| random.u8(..)));
    let mut live = VecDeque::new();
    let mut commit = async |hooks: usize| -> Result<()> {
        let excess = (live.len() + hooks).saturating_sub(LIVE_HOOKS);
        let finished = Vec::from_iter(live.drain(..excess));
        live.extend(store.commit(&body, hooks, finished).await?);
        Ok(())
    };
    let per_group = (WARM_UP_GROUP_BYTES / case.body_bytes.max(1)).clamp(1, LIVE_HOOKS);
    for _ in 0..WARM_UP_BYTES / WARM_UP_GROUP_BYTES {
        commit(per_group).await?;
    }

    let device = device_of(dir).context("the directory is not on a block device")?;
    let (cpu_before, written_before) = (cpu_time(std::process::id())?, written_bytes(&device)?);
    let mut latency = new_histogram();
    let began = Instant::now();
    let mut now = began;
    while now < began + case.duration {
        commit(case.hooks_per_group).await?;
        let started = std::mem::replace(&mut now, Instant::now());
        latency.saturating_record((now - started).as_nanos() as u64);
    }
    let hooks = latency.len() as f64 * case.hooks_per_group as f64;
    let cpu = cpu_time(std::process::id())? - cpu_before;
    let written = written_bytes(&device)? - written_before;
    Ok(Measured {
        hooks_per_s: hooks / (now - began).as_secs_f64(),
        latency,
        cpu_us_per_hook: cpu.as_secs_f64() * 1e6 / hooks,
        bytes_written_per_byte: written as f64 / (hooks * case.body_bytes as f64),
    })
}

/// The seventh field of a device's `stat` counts the sectors of 512 bytes that it has written.
fn written_bytes(device: &Path) -> Result<u64> {
    let stat = std::fs::read_to_string(device.join("stat"))?;
    let sectors = stat.split_ascii_whitespace().nth(6);
    Ok(sectors
        .context("the device has no statistics")?
        .parse::<u64>()?
        * 512)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::ops::Range;

    use super::*;

    /// Holds the IDs in this range, and fails once the measurement proper has begun.
    struct Counting(Range<usize>);

    impl Store for Counting {
        type Id = usize;

        async fn commit(&mut self, _: &Bytes, hooks: usize, old: Vec<usize>) -> Result<Vec<usize>> {
            anyhow::ensure!(hooks > 1, "the warm-up is over");
            let Range { start, end } = self.0;
            assert_eq!(old, Vec::from_iter(start..start + old.len()));
            self.0 = start + old.len()..end + hooks;
            Ok(Vec::from_iter(end..end + hooks))
        }
    }

    #[test]
    fn the_oldest_hooks_are_deleted_once_and_the_newest_remain() {
        let case = Case {
            body_bytes: 10_000,
            hooks_per_group: 1,
            duration: Duration::from_secs(60),
        };
        let mut store = Counting(0..0);
        let measured = futures_lite::future::block_on(measure(&mut store, ".".as_ref(), case));
        assert!(measured.is_err());
        assert_eq!(store.0.len(), LIVE_HOOKS);
        assert!(store.0.end * case.body_bytes > WARM_UP_BYTES * 9 / 10);
    }
}
