//! Constructed measurements for the tests, one for each kind of verdict.

use std::convert::Infallible;
use std::time::Duration;

use super::limit::CpuUse;
use super::measurement::{Measurement, Phase, Refused, Target};
use super::sample::Sample;
use super::search::{self, Search};
use crate::load::{Timeline, new_histogram};

pub(super) const TARGET: Target = Target {
    rate: 20_000,
    p99: Duration::from_millis(10),
};

pub(super) const NAMES: [&str; 15] = [
    "pass",
    "fail-cores",
    "fail-disk",
    "fail-intake-log",
    "fail-delivery",
    "fail-archive",
    "fail-spare-cpus",
    "fail-refused",
    "unknown-shared-cores",
    "unknown-busy-host",
    "unknown-load-saturated",
    "unknown-generator-late",
    "unknown-few-connections",
    "unknown-uneventful",
    "unknown-few-hooks",
];

/// A node that behaves in the same way in every second, apart from its stalls.
pub(super) struct Example {
    pub(super) seconds: u32,
    pub(super) rate: f64,
    pub(super) disk_ms: f64,
    pub(super) intake_log_ms: f64,
    pub(super) other_ms: f64,
    /// What the disk adds to each hook in every twentieth second.
    pub(super) stall_ms: f64,
    /// The generator's delay for one request in fifty.
    pub(super) lateness_ms: f64,
    pub(super) busy: f64,
    pub(super) delivered_share: f64,
    pub(super) archived_share: f64,
}

impl Default for Example {
    fn default() -> Example {
        Example {
            seconds: 80,
            rate: TARGET.rate.into(),
            disk_ms: 0.6,
            intake_log_ms: 0.0,
            other_ms: 0.2,
            stall_ms: 2.0,
            lateness_ms: 0.05,
            busy: 0.7,
            delivered_share: 1.0,
            archived_share: 1.0,
        }
    }
}

impl Example {
    pub(super) fn stalling_disk() -> Example {
        Example {
            stall_ms: 60.0,
            busy: 0.4,
            ..Example::default()
        }
    }

    pub(super) fn measure(&self) -> Measurement {
        let (mut acks, mut timeline) = (new_histogram(), Timeline::default());
        let mut sample = Sample {
            core_busy_s: vec![0.0],
            ..Sample::default()
        };
        let mut samples = vec![sample.clone()];
        for second in 1..=self.seconds {
            let disk_ms = self.disk_ms
                + if second % 20 == 10 {
                    self.stall_ms
                } else {
                    0.0
                };
            let usual_ms = disk_ms + self.intake_log_ms + self.other_ms;
            let mut latencies = Timeline::histogram();
            for (share, factor) in [(0.98, 1.0), (0.018, 1.5), (0.0018, 3.0), (0.0002, 5.0)] {
                let (ms, hooks) = (usual_ms * factor, (share * self.rate) as u32);
                latencies.saturating_record_n((ms * 1e3) as u64, hooks);
                acks.saturating_record_n((ms * 1e6) as u64, hooks.into());
            }
            timeline.seconds.push(latencies);
            sample.at_s += 1.0;
            sample.acked += self.rate;
            sample.waits.disk_s += self.rate * disk_ms / 1e3;
            sample.waits.intake_log_s += self.rate * self.intake_log_ms / 1e3;
            sample.waits.other_s += self.rate * self.other_ms / 1e3;
            sample.core_busy_s[0] += self.busy;
            sample.delivered += self.rate * self.delivered_share;
            sample.unarchived += self.rate * (1.0 - self.archived_share);
            sample.appended_bytes += self.rate * 10_000.0;
            sample.checkpoint_bytes = (second / 5).into();
            sample.backups = (second / 60).into();
            samples.push(sample.clone());
        }
        timeline.lateness.saturating_record_n(10, 49);
        timeline
            .lateness
            .saturating_record((self.lateness_ms * 1e3) as u64);
        Measurement {
            phase: Phase::Hold,
            cores: 1,
            shares_cores: false,
            connections: 5_000,
            body_bytes: 10_000.0,
            segment_bytes: f64::from(32 << 20),
            seconds: self.seconds.into(),
            has_overflowed: false,
            has_unsent: false,
            rate: self.rate,
            acks,
            timeline,
            refused: None,
            cpu: CpuUse {
                load: 0.4,
                background: 0.2,
                others_on_cores: 0.01,
                others: 0.02,
            },
            samples,
        }
    }
}

/// The measurement with one of [`NAMES`].
pub(super) fn named(name: &str) -> Measurement {
    let usual = Example::default();
    let mut measured = match name {
        "fail-cores" => Example {
            seconds: 10,
            rate: 11_600.0,
            other_ms: 400.0,
            busy: 0.97,
            ..usual
        },
        "fail-disk" | "unknown-shared-cores" | "unknown-busy-host" | "unknown-few-connections" => {
            Example::stalling_disk()
        }
        "fail-intake-log" => Example {
            intake_log_ms: 14.0,
            busy: 0.4,
            ..usual
        },
        "fail-delivery" => Example {
            delivered_share: 0.9,
            ..usual
        },
        "fail-archive" | "fail-spare-cpus" => Example {
            archived_share: 0.9,
            ..usual
        },
        "unknown-load-saturated" => Example {
            rate: 15_000.0,
            ..usual
        },
        "unknown-generator-late" => Example {
            stall_ms: 14.0,
            lateness_ms: 8.0,
            ..usual
        },
        "unknown-uneventful" => Example {
            seconds: 30,
            ..usual
        },
        "unknown-few-hooks" => Example {
            rate: 10.0,
            ..usual
        },
        _ => usual,
    }
    .measure();
    match name {
        "fail-cores" => measured.phase = Phase::Probe,
        "fail-spare-cpus" => measured.cpu.background = 0.98,
        "fail-refused" => {
            measured.refused = Some(Refused {
                requests: 12,
                cause: "503 store_unavailable".into(),
            })
        }
        "unknown-shared-cores" => measured.shares_cores = true,
        "unknown-busy-host" => measured.cpu.others = 0.4,
        "unknown-load-saturated" => measured.cpu.load = 0.97,
        "unknown-few-connections" => measured.connections = 8,
        "unknown-few-hooks" => measured.rate = TARGET.rate.into(),
        _ => assert!(NAMES.contains(&name), "{name}"),
    }
    measured
}

/// A search in which one core, two cores and so on give the measurements with these names.
pub(super) fn search(names: &[&str], may_give_up: bool) -> Search {
    let measure = |index: usize| {
        Ok::<_, Infallible>(Measurement {
            cores: index + 1,
            ..named(names[index])
        })
    };
    let Ok(search) = search::run(TARGET, names.len(), may_give_up, measure);
    search
}
