//! The counters of the node and of the host at one moment.

use std::io;
use std::time::{Duration, Instant};

use ankusa_harness::node::metric;
use serde::Serialize;

use super::error::SizingError;
use super::limit::{CpuUse, Waits};
use super::placement::Placement;
use crate::child::{cpu_time, thread_times};
use crate::hostfacts::BusyMark;

/// The node's metrics. Unless a field says otherwise, it is a total since the node's start.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Sample {
    pub(super) at_s: f64,
    pub(super) acked: f64,
    pub(super) waits: Waits,
    pub(super) core_hooks: Vec<f64>,
    pub(super) core_busy_s: Vec<f64>,
    pub(super) delivered: f64,
    pub(super) attempt_s: f64,
    /// The sum of the times from receipt to delivery.
    pub(super) delivery_latency_s: f64,
    pub(super) archived: f64,
    pub(super) archive_bytes: f64,
    /// The hooks that wait for the archive now.
    pub(super) unarchived: f64,
    pub(super) appended_bytes: f64,
    pub(super) checkpoint_bytes: f64,
    pub(super) backups: f64,
    /// The free space of the data's file system now.
    pub(super) free_bytes: f64,
}

impl Sample {
    pub(super) fn parse(page: &str, at_s: f64) -> Result<Sample, SizingError> {
        let labelled =
            |name, label| metric(page, name, label).ok_or(SizingError::MissingValue { name });
        let total = |name| labelled(name, "");
        // These series may be absent until their first event.
        let or_zero = |name, label| metric(page, name, label).unwrap_or(0.0);
        let by_core = |name: &'static str| {
            let values = Vec::from_iter(page.lines().filter_map(|line| metric(line, name, "")));
            total(name).map(|_| values)
        };
        const WAIT: &str = "ankusa_ingest_wait_seconds_sum";
        Ok(Sample {
            at_s,
            acked: labelled("ankusa_ingest_wait_seconds_count", "\"disk\"")?,
            waits: Waits {
                disk_s: labelled(WAIT, "\"disk\"")?,
                intake_log_s: or_zero(WAIT, "\"intake_log\""),
                other_s: labelled(WAIT, "\"other\"")?,
            },
            core_hooks: by_core("ankusa_core_hooks_total")?,
            core_busy_s: by_core("ankusa_core_busy_seconds_total")?,
            delivered: or_zero("ankusa_sink_deliveries_total", "\"delivered\""),
            attempt_s: or_zero("ankusa_sink_attempt_seconds_total", ""),
            delivery_latency_s: or_zero("ankusa_sink_delivery_latency_seconds_total", ""),
            archived: total("ankusa_archive_hooks_total")?,
            archive_bytes: total("ankusa_archive_bytes_total")?,
            unarchived: total("ankusa_archive_pending_hooks")?,
            appended_bytes: total("ankusa_store_appended_bytes_total")?,
            checkpoint_bytes: total("ankusa_store_checkpoint_bytes_total")?,
            backups: or_zero("ankusa_backup_runs_total", "\"ok\""),
            free_bytes: total("ankusa_store_free_bytes")?,
        })
    }

    pub(super) fn undelivered(&self) -> f64 {
        (self.acked - self.delivered).max(0.0)
    }

    /// The share of the time until `later` in which the busiest core was busy.
    pub(super) fn busiest_core_until(&self, later: &Sample) -> f64 {
        let cores = self.core_busy_s.iter().zip(&later.core_busy_s);
        let busy_s = cores
            .map(|(before, after)| after - before)
            .fold(0.0, f64::max);
        (busy_s / (later.at_s - self.at_s)).min(1.0)
    }
}

/// The CPU time that the measurement and the host have used so far.
pub(super) struct CpuMark {
    at: Instant,
    /// The threads of the node's cores.
    pub(super) cores: Duration,
    /// All threads of the node.
    pub(super) node: Duration,
    /// The generators and the consumers.
    load: Duration,
    of_core_cpus: BusyMark,
    of_load_cpus: BusyMark,
    of_all_cpus: BusyMark,
}

impl CpuMark {
    pub(super) fn now(
        placement: &Placement,
        node: u32,
        consumers: impl Iterator<Item = u32>,
    ) -> io::Result<CpuMark> {
        Ok(CpuMark {
            at: Instant::now(),
            cores: thread_times(node).cores,
            node: cpu_time(node)?,
            load: consumers
                .chain([std::process::id()])
                .map(cpu_time)
                .sum::<io::Result<_>>()?,
            of_core_cpus: BusyMark::of(&placement.cores),
            of_load_cpus: BusyMark::of(&placement.load),
            of_all_cpus: BusyMark::of(&placement.cpus()),
        })
    }

    pub(super) fn use_until(&self, later: &CpuMark, placement: &Placement) -> CpuUse {
        let elapsed = later.at - self.at;
        let share =
            |time: Duration, cpus: &[usize]| time.div_duration_f64(elapsed) / cpus.len() as f64;
        let cores = later.cores.saturating_sub(self.cores);
        let node = later.node.saturating_sub(self.node);
        let own = node + later.load.saturating_sub(self.load);
        let on_core_cpus = self.of_core_cpus.programs_until(later.of_core_cpus);
        let on_all_cpus = self.of_all_cpus.programs_until(later.of_all_cpus);
        CpuUse {
            load: 1.0 - self.of_load_cpus.idle_until(later.of_load_cpus),
            background: share(node.saturating_sub(cores), &placement.background),
            others_on_cores: (on_core_cpus - share(cores, &placement.cores)).max(0.0),
            others: (on_all_cpus - share(own, &placement.cpus())).max(0.0),
        }
    }
}
