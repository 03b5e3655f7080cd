//! Reports the pull queues that need an operator: no consumer polls, its polls are refused, or the sink has reached its
//! limit of *leases*, the messages that were received and not yet deleted. Runs on the admin core.

use std::time::{Duration, Instant};

use ankusa_delivery::sinks::pull::{Queue, idle_time};
use ankusa_problems::{Code, Problem, Subject};
use ankusa_ring::lock;
use ankusa_runtime::advice::Advice;

use super::Port;
use crate::Services;

/// How long a sink must be at its limit on leases before that is reported. Busy consumers can reach the limit for a
/// moment.
const BLOCKED_TIME: Duration = Duration::from_secs(2);
const START_CONSUMER: &str = "Start the consumer, or remove the sink if it is no longer needed.";

pub(crate) fn warnings(services: &Services) -> Vec<Problem> {
    let Some(port) = &services.pull else {
        return Vec::new();
    };
    let (now, mut all) = (port.queues.clock.now(), port.peers.warnings());
    all.extend(port.queues.all().iter().filter_map(|queue| {
        blocked(port, queue, now).or_else(|| without_consumer(port, queue, now))
    }));
    all
}

fn blocked(port: &Port, queue: &Queue, now: Instant) -> Option<Problem> {
    lock(&queue.usage)
        .blocked_since
        .filter(|since| now - *since >= BLOCKED_TIME)?;
    let limit = port.config().pull_sink(&queue.name)?.leases_max;
    let waiting = lock(&queue.usage)
        .backlog()
        .saturating_sub(queue.demand.leased() as u64);
    (waiting > 0 && queue.demand.received.count() >= limit).then(|| {
        let options = queue.name.name_options();
        Problem::warning(
            Code::SinkLeasesFull,
            Subject::Sink(queue.name.clone()),
            format!(
                "Receives from the sink {} return nothing, because it has reached its limit of {limit} leases. Waiting hooks: {waiting}.",
                queue.name.full_name()
            ),
            Advice::new()
                .step("Check that the consumers delete their messages. If the sink sets concurrency, raise or remove it.")
                .run(
                    "If they have stopped, end all leases",
                    format!("ankusa sink retry {options}"),
                ),
        )
    })
}

fn without_consumer(port: &Port, queue: &Queue, now: Instant) -> Option<Problem> {
    let waiting = Some(lock(&queue.usage).backlog()).filter(|count| *count > 0)?;
    let age = port.config().pull_sink(&queue.name)?.discard_after;
    let (usage, name) = (lock(&queue.usage), queue.name.full_name());
    let subject = Subject::Sink(queue.name.clone());
    if let Some(error) = usage.refusal(idle_time(age), now) {
        return Some(Problem::warning(
            Code::SinkPollsRefused,
            subject,
            format!("Polls of the sink {name} are refused. {error} Waiting hooks: {waiting}."),
            "Give the consumer the sink's current secret, and check its clock. Nothing is discarded meanwhile.",
        ));
    }
    let consequence = match age {
        Some(_) => "They will be discarded after discard_after_ms.",
        None => "They stay in the store.",
    };
    usage.is_unpolled(idle_time(age)).then(|| {
        Problem::warning(
            Code::SinkNotPolled,
            subject,
            format!("No consumer polls the sink {name}. Waiting hooks: {waiting}. {consequence}"),
            START_CONSUMER,
        )
    })
}
