//! Judges one measurement against a target. No I/O.
//!
//! A disturbance can only make a node slower. It therefore never takes a pass away, and turns a miss into "unknown".

use serde::Serialize;

use super::limit::{Evidence, Limit, OTHERS_MAX};
use super::measurement::{Events, Measurement, Phase, Refused, Target};
use super::sample::Sample;
use crate::plot::has_samples_for;

/// The share of the target's rate that must be acknowledged before the measurement ends.
const RATE_SHARE_MIN: f64 = 0.95;
/// Delivery and the archive may be behind by the hooks of this many seconds.
const BACKLOG_SECONDS_MAX: f64 = 2.0;
/// The archive of `init` collects the hooks of a core until it has this size, or for 30 seconds.
const ARCHIVE_OBJECT_BYTES: f64 = (16 << 20) as f64;
const ARCHIVE_OBJECT_SECONDS: f64 = 30.0;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Verdict {
    Pass {
        limit: Limit,
    },
    /// `misses` is not empty.
    Fail {
        misses: Vec<Miss>,
        limit: Limit,
    },
    Unknown {
        misses: Vec<Miss>,
        doubt: Doubt,
    },
}

/// A part of the target that the node did not meet.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(super) enum Miss {
    Refused(Refused),
    Rate { per_s: f64 },
    Latency { p99_ms: f64 },
    Delivery { hooks: f64 },
    Archive { hooks: f64 },
}

/// Why a measurement decides nothing.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(super) enum Doubt {
    /// The node and the load ran on the same physical cores.
    SharedCores,
    /// Other programs used this share of the CPU time.
    BusyHost { share: f64 },
    /// The CPUs of the generators and the consumers were this busy.
    LoadSaturated { share: f64 },
    /// The generator's own delay can account for the missed latency.
    GeneratorLate { p99_ms: f64 },
    /// Requests may have waited for a connection although the node answered in time.
    FewConnections { needed: usize },
    /// The hold had too few hooks for a p99.
    FewHooks { hooks: u64 },
    /// The hold lacked some of the node's periodic work.
    Uneventful(Events),
}

pub(super) fn judge(target: Target, measured: &Measurement) -> Verdict {
    let misses = misses(target, measured);
    let evidence = Evidence {
        busiest_core: measured.busiest_core(),
        cpu: measured.cpu,
        is_archive_late: misses
            .iter()
            .any(|miss| matches!(miss, Miss::Archive { .. })),
        is_delivery_late: misses
            .iter()
            .any(|miss| matches!(miss, Miss::Delivery { .. })),
        waits: measured.slowest_waits(),
    };
    let limit = evidence.limit();
    if misses.is_empty() {
        assert_eq!(
            measured.phase,
            Phase::Hold,
            "only a hopeless probe is judged"
        );
        return match incompleteness(measured) {
            Some(doubt) => Verdict::Unknown { misses, doubt },
            None => Verdict::Pass { limit },
        };
    }
    match disturbance(target, measured, &evidence, &misses) {
        Some(doubt) => Verdict::Unknown { misses, doubt },
        None => Verdict::Fail { misses, limit },
    }
}

/// Whether a probe makes a hold pointless. Its p99 alone does not, because one stall weighs far less in a hold.
pub(super) fn is_hopeless(target: Target, probe: &Measurement) -> bool {
    let is_decisive = |miss: &Miss| match miss {
        Miss::Latency { .. } => probe.ack_ms(50.0) > target.p99_ms(),
        _ => true,
    };
    misses(target, probe).iter().any(is_decisive)
}

/// The hooks that the archive may hold without being behind: those of two objects per core, one of them being written.
pub(super) fn archive_allowance(target: Target, cores: usize, body_bytes: f64) -> f64 {
    let rate = f64::from(target.rate);
    let by_size = 2.0 * cores as f64 * ARCHIVE_OBJECT_BYTES / body_bytes;
    by_size.min(rate * ARCHIVE_OBJECT_SECONDS) + rate * BACKLOG_SECONDS_MAX
}

fn misses(target: Target, measured: &Measurement) -> Vec<Miss> {
    let rate = f64::from(target.rate);
    let mut misses = Vec::from_iter(measured.refused.clone().map(Miss::Refused));
    // At a very low rate, the one request that is in flight at the end would count.
    if measured.has_unsent || measured.rate + 1.0 / measured.seconds < RATE_SHARE_MIN * rate {
        misses.push(Miss::Rate {
            per_s: measured.rate,
        });
    }
    let p99_ms = measured.ack_ms(99.0);
    if p99_ms > target.p99_ms() {
        misses.push(Miss::Latency { p99_ms });
    }
    let hooks = measured.backlog(Sample::undelivered);
    if hooks > rate * BACKLOG_SECONDS_MAX {
        misses.push(Miss::Delivery { hooks });
    }
    let hooks = measured.backlog(|sample| sample.unarchived);
    if hooks > archive_allowance(target, measured.cores, measured.body_bytes) {
        misses.push(Miss::Archive { hooks });
    }
    misses
}

/// Why a hold without a miss does not yet prove the target.
fn incompleteness(hold: &Measurement) -> Option<Doubt> {
    let events = hold.events();
    if !has_samples_for(&hold.acks, 99.0) {
        Some(Doubt::FewHooks {
            hooks: hold.acks.len(),
        })
    } else if events.segment_changes == 0 || events.checkpoints == 0 || events.backups == 0 {
        Some(Doubt::Uneventful(events))
    } else {
        None
    }
}

/// Why the misses may not be the node's fault.
fn disturbance(
    target: Target,
    measured: &Measurement,
    evidence: &Evidence,
    misses: &[Miss],
) -> Option<Doubt> {
    let cpu = measured.cpu;
    if measured.shares_cores {
        return Some(Doubt::SharedCores);
    }
    if cpu.others_on_cores > OTHERS_MAX {
        return Some(Doubt::BusyHost {
            share: cpu.others_on_cores,
        });
    }
    // Cores that had their CPUs to themselves and used them up would have failed on any quieter host too.
    if evidence.are_cores_saturated() {
        return None;
    }
    if cpu.others > OTHERS_MAX {
        return Some(Doubt::BusyHost { share: cpu.others });
    }
    if evidence.is_load_saturated() {
        return Some(Doubt::LoadSaturated { share: cpu.load });
    }
    if !misses
        .iter()
        .all(|miss| matches!(miss, Miss::Rate { .. } | Miss::Latency { .. }))
    {
        return None;
    }
    let needed = (f64::from(target.rate) * target.p99.as_secs_f64()).ceil() as usize;
    if measured.connections < needed {
        return Some(Doubt::FewConnections { needed });
    }
    // A generator that is late to send is as late to read the response.
    let p99_ms = measured.lateness_ms(99.0);
    let is_explained = |miss: &Miss| matches!(miss, Miss::Latency { p99_ms: ack_ms } if ack_ms - 2.0 * p99_ms <= target.p99_ms());
    // It does not explain a median above the target, unless it is that late for most requests.
    let median_ms = measured.ack_ms(50.0) - 2.0 * measured.lateness_ms(50.0);
    (misses.iter().any(is_explained) && median_ms <= target.p99_ms())
        .then_some(Doubt::GeneratorLate { p99_ms })
}

#[cfg(test)]
mod tests {
    use super::super::examples::{self, Example, TARGET};
    use super::*;

    fn verdict(name: &str) -> Verdict {
        judge(TARGET, &examples::named(name))
    }

    #[test]
    fn a_complete_hold_passes_even_on_a_busy_host() {
        assert_eq!(verdict("pass"), Verdict::Pass { limit: Limit::Disk });
        let mut hold = examples::named("pass");
        hold.cpu.others_on_cores = 0.5;
        assert_eq!(judge(TARGET, &hold), Verdict::Pass { limit: Limit::Disk });
    }

    #[test]
    fn a_failure_names_its_stage() {
        for (name, expected) in [
            ("fail-cores", Limit::Cores),
            ("fail-disk", Limit::Disk),
            ("fail-intake-log", Limit::IntakeLog),
            ("fail-delivery", Limit::Delivery),
            ("fail-archive", Limit::Archive),
            ("fail-spare-cpus", Limit::SpareCpus),
            ("fail-refused", Limit::Disk),
        ] {
            let verdict = verdict(name);
            assert!(
                matches!(verdict, Verdict::Fail { limit, .. } if limit == expected),
                "{name}: {verdict:?}"
            );
        }
    }

    #[test]
    fn an_archive_behind_saturated_cores_is_not_the_limit() {
        let mut probe = examples::named("fail-cores");
        (probe.samples.iter_mut()).for_each(|sample| sample.unarchived = 1e6);
        let Verdict::Fail { misses, limit } = judge(TARGET, &probe) else {
            panic!("the probe must fail");
        };
        assert!(
            misses
                .iter()
                .any(|miss| matches!(miss, Miss::Archive { .. }))
        );
        assert_eq!(limit, Limit::Cores);
    }

    #[test]
    fn the_stage_of_a_tail_is_that_of_the_slow_seconds() {
        let hold = Example {
            intake_log_ms: 5.0,
            ..Example::stalling_disk()
        }
        .measure();
        assert!(hold.last().waits.intake_log_s > hold.last().waits.disk_s);
        assert!(matches!(
            judge(TARGET, &hold),
            Verdict::Fail {
                limit: Limit::Disk,
                ..
            }
        ));
    }

    #[test]
    fn a_disturbed_or_incomplete_hold_decides_nothing() {
        let doubt = |name| match verdict(name) {
            Verdict::Unknown { doubt, .. } => doubt,
            other => panic!("{name}: {other:?}"),
        };
        assert_eq!(doubt("unknown-shared-cores"), Doubt::SharedCores);
        assert_eq!(doubt("unknown-busy-host"), Doubt::BusyHost { share: 0.4 });
        assert_eq!(
            doubt("unknown-load-saturated"),
            Doubt::LoadSaturated { share: 0.97 }
        );
        assert_eq!(
            doubt("unknown-few-connections"),
            Doubt::FewConnections { needed: 200 }
        );
        assert!(matches!(
            doubt("unknown-generator-late"),
            Doubt::GeneratorLate { .. }
        ));
        assert!(matches!(
            doubt("unknown-uneventful"),
            Doubt::Uneventful(Events { backups: 0, .. })
        ));
        assert!(matches!(doubt("unknown-few-hooks"), Doubt::FewHooks { .. }));
    }

    #[test]
    fn a_pass_needs_each_kind_of_periodic_work() {
        let erasures: [fn(&mut Sample); 3] = [
            |sample| sample.appended_bytes = 0.0,
            |sample| sample.checkpoint_bytes = 0.0,
            |sample| sample.backups = 0.0,
        ];
        for erase in erasures {
            let mut hold = examples::named("pass");
            hold.samples.iter_mut().for_each(erase);
            assert!(matches!(
                judge(TARGET, &hold),
                Verdict::Unknown {
                    doubt: Doubt::Uneventful(_),
                    ..
                }
            ));
        }
    }

    #[test]
    fn saturated_cores_fail_unless_others_took_their_cpus() {
        let mut probe = examples::named("fail-cores");
        probe.cpu.load = 1.0;
        probe.cpu.others = 0.3;
        assert!(matches!(
            judge(TARGET, &probe),
            Verdict::Fail {
                limit: Limit::Cores,
                ..
            }
        ));
        probe.cpu.others_on_cores = 0.3;
        assert!(matches!(judge(TARGET, &probe), Verdict::Unknown { .. }));
    }

    #[test]
    fn a_late_generator_excuses_only_what_it_can_have_caused() {
        let with_lateness = |lateness_ms, example: Example| {
            judge(
                TARGET,
                &Example {
                    lateness_ms,
                    ..example
                }
                .measure(),
            )
        };
        assert!(matches!(
            with_lateness(8.0, Example::stalling_disk()),
            Verdict::Fail { .. }
        ));
        let always_slow = Example {
            disk_ms: 20.0,
            ..Example::default()
        };
        assert!(matches!(
            with_lateness(80.0, always_slow),
            Verdict::Fail { .. }
        ));
    }

    #[test]
    fn requests_that_were_never_sent_miss_the_rate() {
        let hold = Measurement {
            has_unsent: true,
            ..examples::named("pass")
        };
        assert_eq!(misses(TARGET, &hold), [Miss::Rate { per_s: 20_000.0 }]);
    }

    #[test]
    fn a_stall_does_not_make_a_probe_hopeless() {
        assert!(!is_hopeless(TARGET, &examples::named("pass")));
        assert!(!is_hopeless(TARGET, &examples::named("fail-disk")));
        for name in [
            "fail-cores",
            "fail-intake-log",
            "fail-delivery",
            "fail-refused",
        ] {
            assert!(is_hopeless(TARGET, &examples::named(name)), "{name}");
        }
    }

    #[test]
    fn a_backlog_in_the_last_second_alone_is_no_miss_unless_it_stopped_the_load() {
        let mut hold = examples::named("pass");
        let last = hold.samples.len() - 1;
        hold.samples[last].delivered -= 100_000.0;
        assert!(matches!(judge(TARGET, &hold), Verdict::Pass { .. }));
        hold.has_overflowed = true;
        assert!(matches!(
            judge(TARGET, &hold),
            Verdict::Fail {
                limit: Limit::Delivery,
                ..
            }
        ));
    }
}
