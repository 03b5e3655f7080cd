//! Reports the problems of a source's *backfill*, which asks GitHub to send failed deliveries again: runs that fail or
//! are rate-limited, events that were given up, and periods that no run has examined. Runs on the admin core.

use ankusa_operations::backfill::{GIVEN_UP_MAX, Worker};
use ankusa_problems::{Code, Problem, Severity, Subject};
use ankusa_runtime::advice::Advice;
use ankusa_runtime::text::duration;
use ankusa_wal::Host;

/// After this many failed runs in a row, the problem is an error instead of a warning.
const FAILURES_MAX: u32 = 3;

pub(super) fn problems(worker: &Worker, host: &dyn Host) -> Vec<Problem> {
    let now_ms = host.wall_ms();
    let (position, mut found) = (worker.position.borrow(), Vec::new());
    let mut add = |severity, code, text: String, advice: Advice| {
        let message = format!("Source {}: {text}.", worker.name.full_name());
        found.push(Problem::new(
            severity,
            code,
            Subject::Source(worker.name.clone()),
            message,
            advice,
        ));
    };
    if let Some(error) = worker
        .last
        .borrow()
        .as_ref()
        .and_then(|run| run.error.as_ref())
    {
        let severity = Severity::error_if(worker.failures.get() >= FAILURES_MAX);
        let advice = "Check the webhook, the token and its permissions in the source's backfill, and the egress rules.".into();
        add(
            severity,
            Code::BackfillFailing,
            format!("the backfill failed: {error}"),
            advice,
        );
    }
    if let pause_ms @ 1.. = worker.paused_until_us.get().saturating_sub(host.mono_us()) / 1000 {
        let text = format!(
            "the backfill waits {} for GitHub's rate limit",
            duration(pause_ms)
        );
        add(
            Severity::Warning,
            Code::BackfillRateLimited,
            text,
            "If this recurs, lower backfill.rate or use a token that nothing else uses.".into(),
        );
    }
    if let Some(oldest_ms) = position.given_up.values().min() {
        let count = position.given_up.len();
        let or_more = if count == GIVEN_UP_MAX {
            " or more"
        } else {
            ""
        };
        let source_options = worker.name.name_options();
        let hours = now_ms.saturating_sub(*oldest_ms) / 3_600_000 + 2;
        let advice = Advice::new()
            .step("Read the responses in the webhook's recent deliveries at GitHub and remove the cause.")
            .run(
                "Then repeat the backfill",
                format!("ankusa source backfill {source_options} --since {hours}h"),
            );
        add(
            Severity::Warning,
            Code::BackfillGaveUp,
            format!("events that the backfill gave up on: {count}{or_more}"),
            advice,
        );
    }
    if let Some(gap_ms) = worker.recent_gap_ms(now_ms) {
        let [from, to] = gap_ms.map(|at_ms| duration(now_ms.saturating_sub(at_ms)));
        let text = format!("the backfill could not examine the deliveries from {from} to {to} ago");
        add(
            Severity::Warning,
            Code::BackfillGap,
            text,
            "Hooks that failed in that period are missing. Read the current state from GitHub's API.".into(),
        );
    }
    found
}
