//! Checks that a busy sink catches up after a fault.
//!
//! Hooks arrive steadily, at half of the consumer's capacity. The backlog must begin to fall within
//! [`Case::allowed_ms`] of the fault's end, and then fall at two thirds of the rate that the consumer allows.

use ankusa_limits::budget::Budgets;
use ankusa_wal::SinkName;
use ankusa_wal::sim::SimRng;

use super::failures_rig::{Response, Rig, SINK};
use super::*;
use crate::dispatch::retry::verdict::Verdict;
use crate::dispatch::{AttemptCause, AttemptOutcome, RetryOptions};

/// One hook arrives per tick.
const TICK_MS: u64 = 10;
const SERVICE_MS: u64 = TICK_MS / 2;
const FAULT_BEGINS_MS: u64 = 8_000;
const CONNECT_TIMEOUT_MS: u64 = 5_000;
/// The time for a probe and the ramp.
const RESUME_MS: u64 = 5_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Http,
    FixedHttp,
    Adopted,
    Broker,
    File,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// Requests are answered when it ends, unless they have timed out.
    Hang,
    /// The requests of one connection get no answer, and those of the others do.
    DeadConnection,
    Refused,
    /// New connections time out.
    Dropped,
    Errors(AttemptCause),
}

#[derive(Clone, Copy, Debug)]
struct Case {
    kind: Kind,
    fault: Fault,
    fault_ms: u64,
    shards: usize,
    latency_ms: u64,
    timeout_ms: u64,
    adds_tries: bool,
}

impl Kind {
    fn faults(self) -> Vec<Fault> {
        let errors = match self {
            Kind::File => return vec![Fault::Errors(AttemptCause::File)],
            Kind::Broker => vec![AttemptCause::Broker],
            _ => [500, 502, 503].map(AttemptCause::Status).into(),
        };
        let of_network = [
            Fault::Hang,
            Fault::DeadConnection,
            Fault::Refused,
            Fault::Dropped,
        ];
        errors
            .into_iter()
            .map(Fault::Errors)
            .chain(of_network)
            .collect()
    }
}

impl Case {
    fn draw(kind: Kind, fault: Fault, rng: &mut SimRng) -> Case {
        Case {
            kind,
            fault,
            fault_ms: match fault {
                Fault::Hang => 28_000 + rng.below(40_000),
                Fault::DeadConnection => 20 + rng.below(150),
                Fault::Refused | Fault::Dropped => 1_000 + rng.below(60_000),
                Fault::Errors(_) => 200 + rng.below(12_000),
            },
            shards: 1 + rng.below(4) as usize,
            latency_ms: rng.below(40),
            timeout_ms: if kind == Kind::Broker { 27_000 } else { 30_000 },
            adds_tries: true,
        }
    }

    fn ends_ms(&self) -> u64 {
        FAULT_BEGINS_MS + self.fault_ms
    }

    fn allowed_ms(&self) -> u64 {
        RESUME_MS
            + match self.fault {
                Fault::Hang | Fault::DeadConnection | Fault::Refused => 0,
                Fault::Dropped if self.kind == Kind::Broker => CONNECT_TIMEOUT_MS,
                // No probe shows the end of these faults, and the breaker doubles its waits.
                Fault::Dropped => CONNECT_TIMEOUT_MS + self.fault_ms,
                Fault::Errors(_) => self.fault_ms,
            }
    }

    fn rig(&self) -> Rig {
        let mut retry_options = RetryOptions {
            is_probed: self.kind != Kind::File,
            is_broker: self.kind == Kind::Broker,
            adds_tries: self.adds_tries,
            ..RetryOptions::default()
        };
        if self.kind == Kind::Adopted {
            retry_options.handler.is_adopted = true;
            retry_options.timeout_delay_ms = self.timeout_ms;
        }
        let config = LaneConfig {
            tenant: TenantNo(0),
            concurrency: if self.kind == Kind::Broker { 1024 } else { 32 },
            retry: RetryPolicy::default(),
            paused: false,
        };
        let name = SinkName {
            sink: SINK,
            tenant: Box::default(),
            source: Box::default(),
            name: Box::default(),
        };
        let budgets = Budgets::new(self.shards);
        let mut rig = Rig::new(self.shards, retry_options, config.retry);
        rig.tick_ms = TICK_MS;
        for scheduler in rig.shards.iter_mut().map(|shard| &mut shard.scheduler) {
            scheduler.share_limits(&budgets);
            scheduler.share_sink(&name, config.tenant);
            scheduler.set_sink(SINK, LaneState::Live(config));
            scheduler.set_pacing(SINK, self.kind != Kind::File, None);
            if !matches!(self.kind, Kind::Http | Kind::Adopted) {
                scheduler.set_auto_concurrency(SINK, false, None);
            }
        }
        rig
    }

    fn fault_at(&self, now_ms: u64) -> Option<Fault> {
        (FAULT_BEGINS_MS..self.ends_ms())
            .contains(&now_ms)
            .then_some(self.fault)
    }

    /// The consumer has one queue, which is empty from `free_ms` on.
    fn respond(&self, free_ms: &mut u64, now_ms: u64, random: u64) -> Response {
        let after = |took_ms, outcome| Response {
            outcome,
            took_ms,
            has_followers: false,
            no_retry: None,
            random,
        };
        let timeout = after(
            self.timeout_ms,
            AttemptOutcome::retry(AttemptCause::Timeout),
        );
        let read_ms = match self.fault_at(now_ms) {
            None => now_ms,
            Some(Fault::Hang) if self.ends_ms() < now_ms + self.timeout_ms => self.ends_ms(),
            Some(Fault::Hang | Fault::DeadConnection) => return timeout,
            Some(Fault::Refused) => return after(0, AttemptOutcome::retry(AttemptCause::Connect)),
            Some(Fault::Dropped) => {
                return after(CONNECT_TIMEOUT_MS, AttemptOutcome::ConnectTimeout);
            }
            Some(Fault::Errors(cause)) => return after(0, AttemptOutcome::retry(cause)),
        };
        *free_ms = read_ms.max(*free_ms) + SERVICE_MS;
        match *free_ms + self.latency_ms - now_ms {
            took_ms if took_ms < self.timeout_ms => after(took_ms, AttemptOutcome::Delivered),
            _ => timeout,
        }
    }

    /// The largest backlog that is allowed, in milliseconds of arrivals.
    fn backlog_ms_max(&self, now_ms: u64) -> u64 {
        let falls_ms = self.ends_ms() + self.allowed_ms();
        let peak_ms = match self.fault {
            Fault::DeadConnection => 0,
            _ => falls_ms - FAULT_BEGINS_MS,
        };
        1_000 + peak_ms.saturating_sub(now_ms.saturating_sub(falls_ms) * 2 / 3)
    }

    /// Describes the first violation. Hooks that wait for their own retry are not part of the backlog.
    fn violation(&self, rng: &mut SimRng) -> Option<String> {
        let mut rig = self.rig();
        let mut free_ms = 0;
        let last_ms =
            self.ends_ms() + 2 * self.timeout_ms + 2 * (self.fault_ms + self.allowed_ms());
        while rig.now_ms < last_ms {
            let now_ms = rig.now_ms;
            let can_connect = matches!(
                self.fault_at(now_ms),
                None | Some(Fault::Errors(_) | Fault::DeadConnection)
            );
            rig.receive();
            rig.tick(can_connect, |_| {
                self.respond(&mut free_ms, now_ms, rng.below(u64::MAX))
            });
            let has_dead = rig
                .attempts
                .drain(..)
                .any(|own| matches!(own.verdict, Verdict::Dead { .. }));
            assert!(!has_dead, "a dead letter in {self:?}");
            let backlog: u32 = rig
                .shards
                .iter()
                .map(|own| own.scheduler.sink_load(SINK).0)
                .sum();
            if u64::from(backlog) * TICK_MS > self.backlog_ms_max(now_ms) {
                let pace = rig.shards[0].scheduler.pace(SINK, now_ms).unwrap();
                return Some(format!(
                    "{self:?}: {backlog} hooks wait {} ms after the fault, at a concurrency of {} and a rate of {:?}",
                    now_ms.saturating_sub(self.ends_ms()),
                    pace.concurrency_limit(),
                    pace.rate_limit()
                ));
            }
        }
        None
    }
}

fn check(seeds: u64) {
    let first = std::env::var("ANKUSA_SIM_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut violations = Vec::new();
    for seed in first..first + seeds {
        let mut cases = SimRng::stream(seed, 0);
        for kind in [
            Kind::Http,
            Kind::FixedHttp,
            Kind::Adopted,
            Kind::Broker,
            Kind::File,
        ] {
            for fault in kind.faults() {
                let found =
                    Case::draw(kind, fault, &mut cases).violation(&mut SimRng::stream(seed, 1));
                violations.extend(found.map(|text| format!("seed {seed}: {text}")));
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
#[ignore = "slow"]
fn the_backlog_falls_soon_after_any_fault() {
    check(1);
}

#[test]
#[ignore = "slow: full gate"]
fn the_backlog_falls_with_many_seeds() {
    check(20);
}

#[test]
fn a_short_burst_of_errors_needs_the_added_tries() {
    let mut rng = SimRng::stream(1, 0);
    for adds_tries in [false, true] {
        let case = Case {
            fault_ms: 2_000,
            adds_tries,
            ..Case::draw(
                Kind::Http,
                Fault::Errors(AttemptCause::Status(502)),
                &mut rng,
            )
        };
        assert_eq!(case.violation(&mut rng).is_none(), adds_tries);
    }
}

#[test]
fn added_tries_do_not_lower_the_automatic_limit() {
    let limit_late_in_the_fault = |adds_tries| {
        let case = Case {
            kind: Kind::Http,
            fault: Fault::Refused,
            fault_ms: 25_000,
            shards: 4,
            latency_ms: 1_000,
            timeout_ms: 30_000,
            adds_tries,
        };
        let mut rig = case.rig();
        let mut free_ms = 0;
        while rig.now_ms < case.ends_ms() {
            let now_ms = rig.now_ms;
            // The requests in flight end before the fault begins.
            if !(FAULT_BEGINS_MS - 2_000..FAULT_BEGINS_MS).contains(&now_ms) {
                rig.receive();
            }
            let can_connect = case.fault_at(now_ms).is_none();
            rig.tick(can_connect, |_| case.respond(&mut free_ms, now_ms, 0));
        }
        let pace = rig.shards[0].scheduler.pace(SINK, rig.now_ms).unwrap();
        pace.concurrency_limit()
    };
    let without = limit_late_in_the_fault(false);
    assert!(without > 32, "{without}");
    assert_eq!(limit_late_in_the_fault(true), without);
}
