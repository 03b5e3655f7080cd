//! Adaptive pacing beside `pacing: off`, which leaves only the backoff of each hook and the circuit breaker.
//!
//! A burst of hooks goes to a consumer that accepts a fixed number in each tenth of a second, and refuses the others
//! without `Retry-After`. The burst is as large as the consumer can accept in `--duration`. A round ends when no delivery
//! waits, or after `--hold`. Each round has a new node with default settings.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use ankusa_harness::http::{Connection, Server};
use anyhow::Result;

use super::rig::{Rig, fill};
use crate::measure::Round;
use crate::report::Report;

const WINDOW: Duration = Duration::from_millis(100);
const HOOKS_PER_WINDOW: u64 = 30;

/// The consumer's rate limit, and what it has counted.
#[derive(Default)]
struct Limiter {
    window: u128,
    accepted_in_window: u64,
    accepted: u64,
    requests: u64,
}

impl Limiter {
    fn admit(&mut self, since_start: Duration) -> bool {
        let window = since_start.as_nanos() / WINDOW.as_nanos();
        if window > self.window {
            (self.window, self.accepted_in_window) = (window, 0);
        }
        let is_accepted = self.accepted_in_window < HOOKS_PER_WINDOW;
        self.accepted_in_window += u64::from(is_accepted);
        self.accepted += u64::from(is_accepted);
        self.requests += 1;
        is_accepted
    }
}

struct Drained {
    /// The share of the hooks that the consumer has accepted.
    delivered: f64,
    /// The share of the consumer's capacity that was used until the end of the round.
    capacity: f64,
    requests_per_hook: f64,
}

pub(super) fn run(rig: &Rig<'_>, report: &mut Report, hold: Duration) -> Result<()> {
    for status in [429, 503] {
        let mut subjects = [("adaptive", true, Vec::new()), ("off", false, Vec::new())];
        for round in rig.rounds() {
            for (_, is_paced, results) in &mut subjects {
                results.push(drain(rig, &round, status, *is_paced, hold)?);
            }
        }
        for (name, _, results) in &subjects {
            let mut add = |what, value: fn(&Drained) -> f64| {
                let values = Vec::from_iter(results.iter().map(value));
                report.add(format!("{status}, pacing {name}: {what}"), "", &values);
            };
            add("share delivered", |round| round.delivered);
            add("share of the capacity", |round| round.capacity);
            add("requests per hook", |round| round.requests_per_hook);
        }
    }
    Ok(())
}

fn drain(
    rig: &Rig<'_>,
    round: &Round,
    status: u16,
    is_paced: bool,
    hold: Duration,
) -> Result<Drained> {
    let limiter = Arc::new(Mutex::new(Limiter::default()));
    let (shared, created) = (Arc::clone(&limiter), Instant::now());
    let consumer = Server::start(Connection::KeepAlive, move |_| {
        let mut limiter = shared.lock().unwrap_or_else(PoisonError::into_inner);
        if limiter.admit(created.elapsed()) {
            200
        } else {
            status
        }
    })?;
    let mut setup = rig.setup("paced");
    setup.sink()["url"] = format!("http://{}/in", consumer.address()).into();
    setup.sink()["pacing"] = is_paced.into();
    let running = rig.node(setup)?;

    let capacity_of = |time: Duration| time.div_duration_f64(WINDOW) * HOOKS_PER_WINDOW as f64;
    let hooks = capacity_of(round.duration).ceil() as u64;
    let began = Instant::now();
    fill(&running.subject, round, hooks)?;
    loop {
        // The gauges are sampled, so they may not show the burst at once.
        std::thread::sleep(2 * WINDOW);
        if running.metric("ankusa_sink_backlog")? == 0.0 || began.elapsed() >= hold {
            break;
        }
    }
    let took = began.elapsed();
    drop(running);
    consumer.stop();
    let limiter = limiter.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(Drained {
        delivered: limiter.accepted as f64 / hooks as f64,
        capacity: limiter.accepted as f64 / capacity_of(took),
        requests_per_hook: limiter.requests as f64 / limiter.accepted.max(1) as f64,
    })
}

#[test]
fn the_consumer_accepts_a_fixed_number_in_each_window() {
    let mut limiter = Limiter::default();
    for millisecond in 0..300 {
        let is_accepted = limiter.admit(Duration::from_millis(millisecond));
        assert_eq!(is_accepted, millisecond % 100 < HOOKS_PER_WINDOW);
    }
    assert_eq!((limiter.accepted, limiter.requests), (90, 300));
}
