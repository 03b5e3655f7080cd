//! The sentences of a report, for the terminal and the page. No I/O.

use super::limit::Limit;
use super::measurement::{Events, Measurement, Phase, Target};
use super::search::{Search, Trial};
use super::space::Traffic;
use super::verdict::{Doubt, Miss, Verdict};
use crate::hostfacts::HostFacts;

/// A whole number with thousands separators.
pub(super) fn count(value: f64) -> String {
    let mut text = format!("{value:.0}");
    for at in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(at, ',');
    }
    text
}

/// A time with two or three significant digits.
pub(super) fn ms(value: f64) -> String {
    match value {
        ..1.0 => format!("{value:.2} ms"),
        ..100.0 => format!("{value:.1} ms"),
        _ => format!("{} ms", count(value)),
    }
}

pub(super) fn percent(share: f64) -> String {
    format!("{:.0} %", share * 100.0)
}

fn counted(number: u64, noun: &str) -> String {
    let ending = if number == 1 { "" } else { "s" };
    format!("{} {noun}{ending}", count(number as f64))
}

pub(super) fn cores(number: usize) -> String {
    counted(number as u64, "core")
}

pub(super) fn phase(phase: Phase) -> &'static str {
    match phase {
        Phase::Probe => "probe",
        Phase::Hold => "hold",
    }
}

pub(super) fn host(host: &HostFacts) -> String {
    let disk = host.storage.as_ref().map_or(String::new(), |disk| {
        format!(" The data was on {} ({}).", disk.source, disk.file_system)
    });
    format!(
        "The host has {} ({}) and Linux {}.{disk}",
        counted(host.cores.len() as u64, "CPU"),
        host.cpu,
        host.kernel
    )
}

pub(super) fn headline(search: &Search) -> String {
    let Trial { measured, verdict } = search.deciding();
    let target = format!(
        "{} hooks per second with a p99 below {} ms",
        count(search.target.rate.into()),
        search.target.p99_ms()
    );
    let cores = cores(measured.cores);
    match verdict {
        Verdict::Pass { .. } => format!("Pass: {cores} held {target}"),
        Verdict::Fail { .. } => format!("Fail: {cores} did not hold {target}"),
        Verdict::Unknown { .. } => {
            format!("Unknown: this run cannot tell how many cores hold {target}")
        }
    }
}

/// The paragraphs below the headline.
pub(super) fn findings(search: &Search) -> Vec<String> {
    let trial = search.deciding();
    let measured = &trial.measured;
    let during = format!(
        "During a {} of {:.0} s on {}",
        phase(measured.phase),
        measured.seconds,
        cores(measured.cores)
    );
    let missed = |misses: &[Miss]| {
        format!(
            "{during}, {}.",
            list(&Vec::from_iter(misses.iter().map(miss)), "and")
        )
    };
    match &trial.verdict {
        Verdict::Pass { limit } => vec![
            format!(
                "Set node.cores to {}. {during}, the p99 was {}, and delivery and the archive kept up. The node went through at least {}.",
                measured.cores,
                ms(measured.ack_ms(99.0)),
                events(measured.events()),
            ),
            format!("The slowest stage was {}", stage(*limit, measured)),
        ],
        Verdict::Fail { misses, limit } => vec![
            missed(misses),
            format!("The limiting stage is {} {}", stage(*limit, measured), remedy(*limit)),
            match trial.could_use_more_cores() {
                true => "No more cores were tried. Without --cores, the node gets at most half of the physical cores, because the load needs the others. Try a larger host or a lower rate.".into(),
                false => "No core was half busy, so more cores are unlikely to help.".into(),
            },
        ],
        Verdict::Unknown { misses, doubt } => vec![
            match misses.is_empty() {
                true => format!("{during}, the node met the target, but that hold was too short."),
                false => format!("{} That may not be the node's fault.", missed(misses)),
            },
            reason(*doubt, search.target, measured),
        ],
    }
}

fn list(items: &[String], conjunction: &str) -> String {
    match items {
        [first, second] => format!("{first} {conjunction} {second}"),
        [before @ .., last] if !before.is_empty() => {
            format!("{}, {conjunction} {last}", before.join(", "))
        }
        _ => items.concat(),
    }
}

fn events(events: Events) -> String {
    let kinds = [
        counted(events.segment_changes, "segment change"),
        counted(events.checkpoints, "checkpoint"),
        counted(events.backups, "backup"),
    ];
    list(&kinds, "and")
}

fn miss(miss: &Miss) -> String {
    match miss {
        Miss::Refused(refused) => format!(
            "{} failed (most often with {})",
            counted(refused.requests, "request"),
            refused.cause
        ),
        Miss::Rate { per_s } => format!(
            "the node acknowledged only {} hooks per second",
            count(*per_s)
        ),
        Miss::Latency { p99_ms } => format!("the p99 was {}", ms(*p99_ms)),
        Miss::Delivery { hooks } => format!("delivery fell behind by {} hooks", count(*hooks)),
        Miss::Archive { hooks } => format!("the archive fell behind by {} hooks", count(*hooks)),
    }
}

/// Names the limit, with the figures behind it.
fn stage(limit: Limit, measured: &Measurement) -> String {
    let waits = measured.slowest_waits();
    let waited = |part_s: f64| {
        format!(
            " In the slowest seconds, it took {} of the hooks' time in the node.",
            percent(part_s / waits.total_s())
        )
    };
    let figure = match limit {
        Limit::Disk if waits.total_s() > 0.0 => waited(waits.disk_s),
        Limit::IntakeLog => waited(waits.intake_log_s),
        Limit::SpareCpus => format!(" They were {} busy.", percent(measured.cpu.background)),
        Limit::Disk | Limit::Cores | Limit::Archive | Limit::Delivery => String::new(),
    };
    format!(
        "{}.{figure} The busiest core was {} busy.",
        limit.name(),
        percent(measured.busiest_core())
    )
}

fn remedy(limit: Limit) -> &'static str {
    match limit {
        Limit::Cores => "Use more or faster cores, or a second node.",
        Limit::SpareCpus => "Leave more CPUs without a core.",
        Limit::Archive => "Put the archive on a faster disk, or in a bucket.",
        Limit::Delivery => "Raise dispatch.max_inflight.",
        Limit::IntakeLog => "Use nearer or faster brokers, zstd, or a second node.",
        Limit::Disk => {
            "Use a drive with power-loss protection, or compare the sync modes with ankusa wal bench."
        }
    }
}

/// Why there is no answer, and how to get one.
fn reason(doubt: Doubt, target: Target, measured: &Measurement) -> String {
    const MORE_CPUS: &str = "Repeat the run on a host with more CPUs, or send the load from another host with ankusa-bench load.";
    match doubt {
        Doubt::SharedCores => {
            format!("The node had to share physical cores with the load generator. {MORE_CPUS}")
        }
        Doubt::BusyHost { share } => format!(
            "The host was busy: other programs or the hypervisor took {} of the CPU time. Repeat the run on an idle host.",
            percent(share)
        ),
        Doubt::LoadSaturated { share } => format!(
            "The CPUs of the load generator and the consumer were {} busy, and the node's cores were not saturated. {MORE_CPUS}",
            percent(share)
        ),
        Doubt::GeneratorLate { p99_ms } => format!(
            "The load generator itself sent 1 % of the requests at least {} late, which can explain the miss. {MORE_CPUS}",
            ms(p99_ms)
        ),
        Doubt::FewConnections { needed } => format!(
            "The load generator had {}, and this target needs {}. Repeat the run with more --connections.",
            counted(measured.connections as u64, "connection"),
            count(needed as f64)
        ),
        Doubt::FewHooks { hooks } => format!(
            "It had {}, and a p99 needs 1,000. Repeat the run with a longer --hold or a higher --rate.",
            counted(hooks, "hook")
        ),
        Doubt::Uneventful(seen) => {
            let traffic = Traffic {
                rate: target.rate.into(),
                body_bytes: measured.body_bytes,
                cores: measured.cores as f64,
                segment_bytes: measured.segment_bytes,
            };
            let needed = traffic.segment_time().max(traffic.default_hold(true));
            format!(
                "A pass needs a segment change, a checkpoint and a backup, and the metrics showed {}. At this rate, all three are due within {} s. Repeat the run with a longer --hold or a higher --rate.",
                events(seen),
                count(needed.as_secs_f64())
            )
        }
    }
}

/// A few words for the table of trials.
pub(super) fn summary(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Pass { .. } => "Pass".to_owned(),
        Verdict::Fail { limit, .. } => format!("Fail: {}", limit.name()),
        Verdict::Unknown { .. } => "Unknown".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_separators_and_few_digits() {
        assert_eq!(
            [0.0, 999.0, 1_000.0, 20_000.4, 1_234_567.0].map(count),
            ["0", "999", "1,000", "20,000", "1,234,567"]
        );
        assert_eq!(
            [0.314, 9.96, 1_234.5].map(ms),
            ["0.31 ms", "10.0 ms", "1,234 ms"]
        );
    }
}
