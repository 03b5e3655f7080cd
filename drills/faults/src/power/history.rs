//! Rebuilds a recorded history at every flush, and between flushes with subsets of the unflushed writes.
//!
//! Each image is mounted, which recovers the file system's journal. The store is then opened in this process
//! with blocking I/O. The oracle gets every hook that the store holds, plus the deliveries made up to then.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::PoisonError;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

use super::check::Image;
use super::cut::parts;
use super::device::{History, Marks, Write};
use super::host::{FsKind, Interrupt, LoopDevice, Mounted};
use super::pages::Pages;
use crate::held::held;
use crate::ledger::{Ledger, Sent};
use crate::oracle::{Delivered, Verdict, judge};
use crate::rng::Rng;

/// The result of checking a history.
#[derive(Default)]
pub struct HistoryReport {
    /// Flush boundaries rebuilt.
    pub boundaries: usize,
    /// For each flush, the number of images with a subset of the unflushed writes.
    pub subsets: Vec<usize>,
    /// Writes recorded.
    pub writes: usize,
    /// WAL groups recorded.
    pub groups: usize,
    /// Segment headers recorded.
    pub segments: usize,
    /// Writes into the file system's journal recorded.
    pub journal: usize,
    /// The ack counts at the first and last crash point.
    pub acked: (usize, usize),
    /// All verdicts, added up.
    pub sum: Verdict,
    /// An evenly spaced sample of the crash points, on which to start the real node.
    pub sample: Vec<Point>,
    /// The number of crash points with a violation.
    pub bad: usize,
    /// How long the checks took.
    pub took: Duration,
}

impl HistoryReport {
    /// Describes how many subsets were checked, and how many flushes had all `wanted`. A flush with few
    /// sectors has fewer.
    pub fn parts(&self, wanted: usize) -> String {
        let least = self.subsets.iter().min().copied().unwrap_or_default();
        let whole = self.subsets.iter().filter(|n| **n >= wanted).count();
        format!(
            "subsets={} (at least {least}, {wanted} at {whole} of {} flushes)",
            self.subsets.iter().sum::<usize>(),
            self.subsets.len()
        )
    }

    /// Returns a description if the history proves nothing: it has too few flushes, no WAL activity, or fewer
    /// than `acked_min` acks at its end.
    pub fn hollow(&self, boundaries_min: usize, acked_min: usize) -> Option<String> {
        let is_short = self.boundaries < boundaries_min.max(1);
        let is_idle = self.groups == 0 || self.sum.recovered == 0;
        (is_short || is_idle || self.acked.1 < acked_min).then(|| {
            format!(
                "{} flushes, {} groups, {} acked at its end",
                self.boundaries, self.groups, self.acked.1
            )
        })
    }
}

/// One crash point of a history.
pub struct Point {
    /// Its name in reports.
    pub name: String,
    /// The disk's content.
    pub image: Pages,
    /// The ack and delivery counts at this point.
    pub marks: Marks,
}

/// The maximum number of crash points in the sample.
const SAMPLE: usize = 8;

/// How far the check of a history has come.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// The number of images that have been checked.
    pub checked: usize,
    /// The number of images of the history.
    pub images: usize,
}

impl Progress {
    /// True for the first image, and for each one that completes a further tenth of the history.
    pub fn is_milestone(self) -> bool {
        assert!((1..=self.images).contains(&self.checked));
        let tenths = |checked: usize| checked * 10 / self.images;
        self.checked == 1 || tenths(self.checked) > tenths(self.checked - 1)
    }
}

/// Where and how a history is checked.
pub struct HistoryCheck<'a> {
    /// The working directory.
    pub dir: PathBuf,
    /// The file system.
    pub fs: FsKind,
    /// The segment size in bytes.
    pub segment_bytes: u64,
    /// The number of subsets of unflushed writes to check per epoch.
    pub subsets: usize,
    /// The number of concurrent checks.
    pub threads: usize,
    /// The seed that selects the subsets.
    pub seed: u64,
    /// Set by SIGINT and SIGTERM.
    pub interrupt: &'a Interrupt,
    /// The client's requests and responses.
    pub ledger: &'a Ledger,
    /// All deliveries of the recorded node.
    pub delivered: &'a [Delivered],
    /// Called after the check of each image.
    pub on_progress: &'a (dyn Fn(Progress) + Sync),
}

impl HistoryCheck<'_> {
    /// Rebuilds and checks every point of `history`.
    pub fn run(&self, history: &History) -> Result<HistoryReport> {
        let started = Instant::now();
        let mut report = HistoryReport::default();
        let points = self.points(history, &mut report);
        let next = AtomicUsize::new(0);
        let results = Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            let workers: Vec<_> = (0..self.threads)
                .map(|worker| {
                    let (points, next, results) = (&points, &next, &results);
                    scope.spawn(move || self.work(worker, points, next, results))
                })
                .collect();
            workers
                .into_iter()
                .map(|w| w.join().map_err(|_| anyhow!("a check panicked"))?)
                .collect::<Result<Vec<()>>>()
        })?;
        let results = results.into_inner().unwrap_or_else(PoisonError::into_inner);
        for (point, verdict) in results {
            add(&mut report, &points[point].name, verdict);
        }
        let step = points.len().div_ceil(SAMPLE).max(1);
        report.sample = points.into_iter().step_by(step).collect();
        report.took = started.elapsed();
        Ok(report)
    }

    fn points(&self, history: &History, report: &mut HistoryReport) -> Vec<Point> {
        let mut rng = Rng::new(self.seed);
        let mut stable = history.base.clone();
        let mut unflushed: BTreeMap<u64, Write> = BTreeMap::new();
        let mut points = Vec::new();
        for (number, epoch) in history.epochs.iter().enumerate() {
            report.writes += epoch.writes.len();
            report.groups += epoch.writes.iter().map(Write::groups).sum::<usize>();
            report.segments += epoch.writes.iter().filter(|w| w.is_segment()).count();
            report.journal += epoch.writes.iter().filter(|w| w.is_journal()).count();
            // All writes of this epoch may be lost, so every hook acked up to its end must be on the disk as
            // the previous flush left it.
            points.push(Point {
                name: format!("flush {number}"),
                image: stable.clone(),
                marks: epoch.marks,
            });
            report.boundaries += 1;
            unflushed.extend(epoch.writes.iter().map(|w| (w.number, w.clone())));
            let pending: Vec<Write> = unflushed.values().cloned().collect();
            let parts = parts(&stable, &pending, self.subsets, &mut rng);
            report.subsets.push(parts.len());
            points.extend(parts.into_iter().map(|(kind, image)| Point {
                name: format!("epoch {number}, {}", kind.name()),
                image,
                marks: epoch.marks,
            }));
            for number in &epoch.covered {
                if let Some(write) = unflushed.remove(number) {
                    stable.write(write.offset, &write.data);
                }
            }
        }
        if let (Some(first), Some(last)) = (history.epochs.first(), history.epochs.last()) {
            report.acked = (first.marks.acked, last.marks.acked);
        }
        points
    }

    fn work(
        &self,
        worker: usize,
        points: &[Point],
        next: &AtomicUsize,
        results: &Mutex<Vec<(usize, Verdict)>>,
    ) -> Result<()> {
        let dir = self.dir.join(format!("history-{worker}"));
        let mut image = Image::new(&format!("history-{worker}"))?;
        image.fill(&Pages::new(points.first().map_or(0, |p| p.image.bytes())))?;
        let loop_device = LoopDevice::attach(image.path(), false)?;
        loop {
            let at = next.fetch_add(1, Ordering::Relaxed);
            let Some(point) = points.get(at) else {
                return Ok(());
            };
            self.interrupt.check()?;
            image.fill(&point.image)?;
            let sent = self.ledger.rows_at(point.marks.acked);
            let verdict = self.check(&sent, point, &loop_device, &dir);
            let mut results = results.lock().unwrap_or_else(PoisonError::into_inner);
            results.push((at, verdict));
            (self.on_progress)(Progress {
                checked: results.len(),
                images: points.len(),
            });
        }
    }

    fn check(
        &self,
        sent: &BTreeMap<u64, Sent>,
        point: &Point,
        loop_device: &LoopDevice,
        dir: &Path,
    ) -> Verdict {
        let before = &self.delivered[..point.marks.delivered.min(self.delivered.len())];
        let (held, trouble) = match recovered(self.fs, self.segment_bytes, loop_device, dir) {
            Ok(held) => (held, None),
            Err(error) => (Vec::new(), Some(format!("{error:#}"))),
        };
        let mut verdict = judge(sent, &[before, &held].concat(), usize::MAX);
        if let Some(trouble) = trouble {
            verdict.missing = verdict.missing.max(1);
            verdict.examples.insert(0, trouble);
        }
        verdict
    }
}

fn add(report: &mut HistoryReport, point: &str, verdict: Verdict) {
    let sum = &mut report.sum;
    sum.acked += verdict.acked;
    sum.recovered += verdict.recovered;
    sum.missing += verdict.missing;
    sum.altered += verdict.altered;
    sum.invented += verdict.invented;
    sum.duplicate_hooks += verdict.duplicate_hooks;
    if !verdict.holds() {
        report.bad += 1;
        for example in verdict.examples {
            if sum.examples.len() < 10 {
                sum.examples.push(format!("{point}: {example}"));
            }
        }
    }
}

/// Mounts the image, opens the store on it and reads back every live hook.
fn recovered(
    fs: FsKind,
    segment_bytes: u64,
    loop_device: &LoopDevice,
    dir: &Path,
) -> Result<Vec<Delivered>> {
    let mounted = Mounted::mount(fs, loop_device.path(), dir)?;
    held(mounted.dir(), segment_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn milestones(images: usize) -> Vec<usize> {
        let is_milestone = |&checked: &usize| Progress { checked, images }.is_milestone();
        (1..=images).filter(is_milestone).collect()
    }

    #[test]
    fn progress_is_shown_at_the_first_image_and_at_each_tenth() {
        assert_eq!(milestones(3), [1, 2, 3]);
        assert_eq!(milestones(45), [1, 5, 9, 14, 18, 23, 27, 32, 36, 41, 45]);
    }
}
