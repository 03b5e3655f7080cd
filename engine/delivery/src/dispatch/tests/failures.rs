//! Pins what follows each failure, for each kind of sink and each situation, in `failures.txt`.

use std::fmt::Write;

use ankusa_config::handler::HandlerRules;

use super::failures_rig::{Attempt, Response, Rig, SINK};
use super::*;
use crate::dispatch::retry::verdict::Verdict;
use crate::dispatch::scheduler::NoRetry;
use crate::dispatch::{AttemptCause, AttemptOutcome, BreakerState, RetryOptions};

const LEGEND: &str = "\
# What follows a failure. `UPDATE_FAILURES=1 drills/test unit dispatch::tests::failures` writes this file.
#
# Retries begin after 4 s and double up to 30 s, with max_attempts 6 and outage_ms 100 s. A run lasts 150 s.
# `!` marks a permanent failure, and `+N` a Retry-After of N seconds.
#
# hook:  the first hook that fails. `T=N` is an attempt at second T, after which N attempts have been counted.
# sink:  the breaker, the limits and the symptoms after 20 s.
# total: the requests, the dead letters, the probes, and the second of the last success of a hook that had failed.
";
const RETRY: RetryPolicy = RetryPolicy {
    base_ms: 4_000,
    max_ms: 30_000,
    attempts_max: 6,
    jitter: false,
};
const SNAPSHOT_MS: u64 = 20_000;
const END_MS: u64 = 150_000;
/// Further attempts of the hook are only counted.
const SHOWN_MAX: usize = 12;

pub(super) fn failures() -> Vec<(String, AttemptOutcome)> {
    let statuses =
        [400, 401, 404, 408, 429, 500, 502, 503, 504, 524, 530].map(AttemptCause::Status);
    let others = [
        AttemptCause::Redirect(302),
        AttemptCause::SuccessWhen,
        AttemptCause::Timeout,
        AttemptCause::Protocol,
        AttemptCause::Connect,
        AttemptCause::Resolve,
        AttemptCause::Tls,
        AttemptCause::Egress,
        AttemptCause::File,
        AttemptCause::Broker,
        AttemptCause::Throttled,
    ];
    let permanent = [400, 401, 404, 429, 500, 503].map(AttemptCause::Status);
    let permanent = (permanent.into_iter()).chain([
        AttemptCause::Transform,
        AttemptCause::TooLarge,
        AttemptCause::Broker,
    ]);
    let retried = statuses.into_iter().chain(others);
    let name = |cause: AttemptCause| {
        cause
            .status()
            .map_or(cause.word().into(), |status| status.to_string())
    };
    let mut all = Vec::from_iter(retried.map(|cause| (name(cause), AttemptOutcome::retry(cause))));
    all.extend(permanent.map(|cause| (name(cause) + "!", AttemptOutcome::Permanent { cause })));
    for (status, seconds) in [(404, 2), (429, 2), (500, 2), (503, 0), (503, 20)] {
        let outcome = AttemptOutcome::Retry {
            cause: AttemptCause::Status(status),
            retry_after_ms: Some(seconds * 1_000),
        };
        all.push((format!("{status}+{seconds}"), outcome));
    }
    let not_made = |cause| AttemptOutcome::NotMade {
        cause,
        again_ms: 5_000,
    };
    let special = [
        ("connect_timeout", AttemptOutcome::ConnectTimeout),
        ("broker_refusal", AttemptOutcome::BrokerRefused),
        ("broker_blocked", AttemptOutcome::BrokerBlocked),
        ("no_token", not_made(AttemptCause::Token)),
        ("busy", not_made(AttemptCause::Busy)),
    ];
    all.extend(special.map(|(name, outcome)| (name.into(), outcome)));
    all
}

pub(super) fn sinks() -> [(&'static str, RetryOptions); 5] {
    let http = RetryOptions {
        outage_ms: 100_000,
        is_probed: true,
        adds_tries: true,
        ..RetryOptions::default()
    };
    let broker = RetryOptions {
        is_broker: true,
        ..http
    };
    let handler = |is_adopted, is_probed| RetryOptions {
        timeout_delay_ms: 10_000,
        handler: HandlerRules {
            is_adopted,
            signs_as_provider: true,
            ..HandlerRules::default()
        },
        is_probed,
        adds_tries: is_probed,
        ..http
    };
    [
        ("broker", broker),
        ("HTTP", http),
        ("sign_as", handler(false, true)),
        ("adopted", handler(true, true)),
        ("adopted, with breaker times", handler(true, false)),
    ]
}

struct Situation {
    name: &'static str,
    /// One hook arrives per second.
    hooks: u64,
    fails: fn(u32, u64) -> bool,
    has_followers: bool,
    no_retry: Option<NoRetry>,
}

const OUTAGE: Situation = Situation {
    name: "outage: after one success, every attempt fails for 70 s",
    hooks: 12,
    fails: |hook, now_ms| hook > 0 && now_ms < 70_000,
    has_followers: false,
    no_retry: None,
};
const SITUATIONS: [Situation; 7] = [
    Situation {
        name: "one hook always fails, beside successes",
        hooks: 150,
        fails: |hook, _| hook == 1,
        ..OUTAGE
    },
    Situation {
        name: "six hooks in a row always fail, beside successes",
        hooks: 150,
        fails: |hook, _| (1..=6).contains(&hook),
        ..OUTAGE
    },
    OUTAGE,
    Situation {
        name: "no attempt has ever succeeded",
        hooks: 1,
        fails: |_, _| true,
        ..OUTAGE
    },
    Situation {
        name: "the first hook of an ordered group always fails",
        hooks: 2,
        fails: |hook, _| hook == 1,
        has_followers: true,
        ..OUTAGE
    },
    Situation {
        name: "decisions fail",
        no_retry: Some(NoRetry::Decision),
        ..OUTAGE
    },
    Situation {
        name: "unsigned test hooks fail",
        no_retry: Some(NoRetry::UnsignedTest),
        ..OUTAGE
    },
];

/// Whether a connection without a request fails too.
fn fails_probes(failure: AttemptOutcome) -> bool {
    matches!(
        failure.failure(),
        Some(
            AttemptCause::Connect
                | AttemptCause::Resolve
                | AttemptCause::Tls
                | AttemptCause::Egress
        )
    )
}

fn play(situation: &Situation, sink: RetryOptions, failure: AttemptOutcome) -> String {
    let mut rig = Rig::new(1, sink, RETRY);
    let mut snapshot = String::new();
    while rig.now_ms < END_MS {
        let now_ms = rig.now_ms;
        if now_ms.is_multiple_of(1_000) && now_ms / 1_000 < situation.hooks {
            rig.receive();
        }
        if now_ms == SNAPSHOT_MS {
            snapshot = describe_sink(&rig);
        }
        let is_down = (situation.fails)(u32::MAX, now_ms) && fails_probes(failure);
        rig.tick(!is_down, |hook| Response {
            outcome: match (situation.fails)(hook, now_ms) {
                true => failure,
                false => AttemptOutcome::Delivered,
            },
            took_ms: 0,
            has_followers: situation.has_followers,
            no_retry: situation.no_retry,
            random: 3_000,
        });
    }
    let hook = u32::from(situation.hooks > 1);
    let own = Vec::from_iter(rig.attempts.iter().filter(|attempt| attempt.hook == hook));
    let mut shown = Vec::from_iter(own.iter().take(SHOWN_MAX).map(|own| describe_attempt(own)));
    shown.extend((own.len() > SHOWN_MAX).then(|| format!("and {} more", own.len() - SHOWN_MAX)));
    let totals = describe_totals(&rig);
    format!(
        "  hook:  {}\n  sink:  {snapshot}\n  total: {totals}\n",
        shown.join(" ")
    )
}

fn describe_attempt(attempt: &Attempt) -> String {
    let result = match attempt.verdict {
        Verdict::Delivered => "delivered".into(),
        Verdict::RetryIn { attempts, .. } => attempts.to_string(),
        Verdict::Dead { attempts, reason } => format!("{attempts},{}", reason.word()),
        Verdict::Unchanged => "unsent".into(),
    };
    format!("{}={result}", attempt.started_ms as f64 / 1_000.0)
}

fn describe_sink(rig: &Rig) -> String {
    let scheduler = &rig.shards[0].scheduler;
    let pace = scheduler.pace(SINK, rig.now_ms).unwrap();
    let symptoms = scheduler.symptoms(SINK).unwrap();
    let mut words = vec![match scheduler.breaker(SINK) {
        BreakerState::Open { until_ms } => format!("open until {}", until_ms / 1_000),
        state => format!("{state:?}").to_lowercase(),
    }];
    words.push(format!("concurrency {}", pace.concurrency_limit()));
    words.extend(pace.rate_limit().map(|rate| format!("rate {rate:.1}")));
    let flags = [
        (scheduler.paused_until_ms(SINK).is_some(), "paused"),
        (symptoms.is_still_failing, "failing"),
        (symptoms.is_rejecting, "rejecting"),
        (symptoms.is_redirecting, "redirecting"),
        (symptoms.is_timing_out, "timing out"),
    ];
    let set = flags.into_iter().filter(|(is_set, _)| *is_set);
    words.extend(set.map(|(_, word)| word.into()));
    words.join(", ")
}

fn describe_totals(rig: &Rig) -> String {
    let attempts = || rig.attempts.iter();
    let requests = attempts().filter(|own| own.verdict != Verdict::Unchanged);
    let dead = attempts().filter(|own| matches!(own.verdict, Verdict::Dead { .. }));
    let is_retry = |own: &Attempt| {
        attempts().any(|other| other.hook == own.hook && other.started_ms < own.started_ms)
    };
    let resumed = attempts().rfind(|own| own.verdict == Verdict::Delivered && is_retry(own));
    format!(
        "{} requests, {} dead, {} probes{}",
        requests.count(),
        dead.count(),
        rig.probes,
        resumed.map_or(String::new(), |own| format!(
            ", resumed at {}",
            own.started_ms / 1_000
        ))
    )
}

/// Failures with equal results share an entry, and so do sinks.
fn table() -> String {
    fn add(groups: &mut Vec<(Vec<String>, String)>, name: &str, text: String) {
        match groups.iter_mut().find(|(_, own)| *own == text) {
            Some((names, _)) => names.push(name.into()),
            None => groups.push((vec![name.into()], text)),
        }
    }
    let mut table = LEGEND.to_owned();
    for situation in &SITUATIONS {
        let mut by_sink = Vec::new();
        for (sink_name, sink) in sinks() {
            let mut by_failure = Vec::new();
            for (name, failure) in failures() {
                add(&mut by_failure, &name, play(situation, sink, failure));
            }
            let entries = by_failure
                .iter()
                .map(|(names, text)| names.join(" ") + "\n" + text);
            add(&mut by_sink, sink_name, entries.collect());
        }
        for (names, text) in by_sink {
            write!(
                table,
                "\n== {} ({})\n{text}",
                situation.name,
                names.join("; ")
            )
            .unwrap();
        }
    }
    table
}

#[test]
fn each_failure_has_its_pinned_consequences() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/src/dispatch/tests/failures.txt"
    );
    let table = table();
    if std::env::var_os("UPDATE_FAILURES").is_some() {
        std::fs::write(path, &table).unwrap();
    }
    let pinned = std::fs::read_to_string(path).unwrap();
    for (number, (line, expected)) in (1..).zip(table.lines().zip(pinned.lines())) {
        assert_eq!(line, expected, "line {number} of {path}");
    }
    assert_eq!(table.len(), pinned.len());
}
