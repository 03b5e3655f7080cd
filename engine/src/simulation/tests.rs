//! Runs the seeds. `ANKUSA_SIM_SEED` is the first, and `ANKUSA_FLEET_SEEDS` their number. With one seed,
//! the log of the nodes is printed too.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use ankusa_net::dns::ResolverThreads;

use super::Report;
use super::mistakes::{ASSIGNED_SEEDS, MISTAKES};

const THREADS: usize = 2;
/// The seeds of `cargo test`. The gate runs more.
const DEFAULT_SEEDS: u64 = ASSIGNED_SEEDS.end - 1;
/// The seeds of the gate's second tier.
const COVERING_SEEDS: u64 = 200;
/// What the covering seeds must reach.
const REACHED: &str = "reply, probe, duplicate, limited, pulled, postponed, late delete, reload, takeover, retire, maintenance, unseen return, \
    exact node report, exact fleet report, all-clear, alarm, lost with the power, lost in a sync, \
    strict all-clear, kept, stall, small volume, slow upload, two replacements, cancelled, lapsed lease, \
    show hit, list hit, resend hit, erase hit, tenant show hit, tenant list hit, tenant resend hit, tenant erase hit, \
    end: delivered, end: erased, end: superseded, end: discarded, end: lost, end: quarantined, end: dead, end: mismatch, end: blocked";

pub(super) fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect(name))
}

/// The HTTP client of a node starts a task on the thread's executor. That task is never polled.
pub(super) fn on_executor<T>(work: impl FnOnce() -> T) -> T {
    ankusa_ring::testing::on_stopped_core(work)
}

fn run(seed: u64, resolver: &ResolverThreads) -> Report {
    // A panic names its thread.
    let thread = std::thread::Builder::new()
        .name(format!("seed {seed}"))
        .stack_size(8 << 20);
    let log = tracing::dispatcher::get_default(Clone::clone);
    let work =
        || tracing::dispatcher::with_default(&log, || on_executor(|| super::run(seed, resolver)));
    let report = std::thread::scope(|scope| thread.spawn_scoped(scope, work).unwrap().join());
    report.unwrap_or_else(|_| Report {
        violations: vec!["panicked".into()],
        ..Report::default()
    })
}

#[test]
fn the_fleet_keeps_its_invariants() {
    // A mutation gets as many seeds as the full gate runs without it.
    let is_mutated = std::env::var("ANKUSA_MUTATION").is_ok_and(|name| !name.is_empty());
    let (first, seeds) = (
        setting("ANKUSA_SIM_SEED", 1),
        setting(
            "ANKUSA_FLEET_SEEDS",
            if is_mutated { 2_000 } else { DEFAULT_SEEDS },
        ),
    );
    let (next, resolver) = (AtomicU64::new(first), ResolverThreads::start().unwrap());
    let (failures, counts) = (
        Mutex::new(Vec::new()),
        Mutex::new(BTreeMap::<_, u64>::new()),
    );
    let acked = AtomicU64::new(0);
    let work = || {
        let log = tracing_subscriber::fmt()
            .with_max_level(tracing::Level::DEBUG)
            .without_time()
            .with_target(false)
            .with_ansi(false);
        let _log = (seeds == 1).then(|| tracing::subscriber::set_default(log.finish()));
        while let seed = next.fetch_add(1, Ordering::Relaxed)
            && seed < first + seeds
            && failures.lock().unwrap().len() < setting("ANKUSA_FLEET_FAILURES", 1) as usize
        {
            let report = run(seed, &resolver);
            println!("trace hash of seed {seed}: {:016x}", report.hash());
            acked.fetch_add(report.acked, Ordering::Relaxed);
            for (event, count) in report.counts {
                *counts.lock().unwrap().entry(event).or_default() += count;
            }
            if let Some(text) = report.violations.first() {
                println!("seed {seed}: {text}\n");
                failures.lock().unwrap().push(seed);
            }
        }
    };
    std::thread::scope(|scope| (0..THREADS).for_each(|_| drop(scope.spawn(work))));
    let (failures, counts) = (failures.into_inner().unwrap(), counts.into_inner().unwrap());
    println!("{counts:?}");
    let excuses = counts
        .iter()
        .filter(|(kind, _)| kind.starts_with("excused: "));
    let excused: u64 = excuses.map(|(_, count)| count).sum();
    let requests = counts.get("request").copied().unwrap_or(0);
    let percent = 100.0 * excused as f64 / requests.max(1) as f64;
    println!("excused {excused} of {requests} requests ({percent:.1} %)");
    // `ankusa-drills all` reads these lines.
    println!("sim: did acked={}", acked.into_inner());
    println!("sim: {seeds} seeds, {} failed", failures.len());
    if !failures.is_empty() {
        println!("sim: violations: FailedSeeds={}", failures.len());
    }
    assert!(failures.is_empty(), "these seeds fail: {failures:?}");
    if is_mutated || first != 1 || seeds < DEFAULT_SEEDS || super::features::are_switched() {
        return;
    }
    for mistake in MISTAKES {
        assert!(counts.contains_key(mistake), "no seed has made `{mistake}`");
    }
    if seeds < COVERING_SEEDS {
        return;
    }
    // Each deletion leaves a marker in a versioned bucket, and `nodes/` is listed forever.
    // A reload changes the digest, which must be announced.
    let announcements = counts["deleted announcement"].saturating_sub(counts["reload"]);
    assert!(announcements * 10 < counts["deleted heartbeat"]);
    for kind in REACHED.split(", ") {
        assert!(counts.contains_key(kind), "no seed has reached `{kind}`");
    }
}

#[test]
fn a_seed_always_gives_the_same_run() {
    let resolver = ResolverThreads::start().unwrap();
    for seed in 1..=2 {
        let first = run(seed, &resolver);
        let second = run(seed, &resolver);
        assert_eq!(first.trace, second.trace, "seed {seed}");
        assert_eq!(first.counts, second.counts, "seed {seed}");
    }
}
