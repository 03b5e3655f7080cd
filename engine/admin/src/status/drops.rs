//! Reports the hooks that the node has deleted in the last day without an operator's request: those that no consumer
//! pulled, those that expired in quarantine, and those that an earlier release discarded as duplicates. This file does
//! no I/O.

use ankusa_config::Config;
use ankusa_jobs::drops::{Cause, Dropped};
use ankusa_problems::{Code, Loss, Problem, Subject};
use ankusa_runtime::text::time;

use super::mismatches;

pub(super) fn problem(
    config: &Config,
    node: &str,
    (cause, dropped): (Cause, Dropped),
) -> Option<Problem> {
    let (count, period) = (
        dropped.hooks,
        format!(
            "from {} to {}",
            time(dropped.from_ms),
            time(dropped.until_ms)
        ),
    );
    let problem = match &cause {
        Cause::Discarded(names) => Problem::warning(
            Code::SinkDiscarding,
            Subject::Sink(names.clone()),
            format!(
                "No consumer polled the sink {}. Discarded after discard_after_ms: {count}. They were received {period}.",
                names.full_name()
            ),
            "Start the consumer, or remove the sink if it is no longer needed.",
        ),
        Cause::Expired(names) => Problem::warning(
            Code::QuarantineExpired,
            Subject::Source(names.clone()),
            format!(
                "Quarantined hooks of source {} that were deleted after quarantine.retention_days: {count}.",
                names.full_name()
            ),
            format!("If they were genuine, ask the provider to resend the events {period}."),
        ),
        Cause::Mismatched(names, key_digest) => {
            return mismatches::discarded(config, names.as_deref(), key_digest, &dropped);
        }
    };
    Some(problem.with_loss(Loss {
        node: node.into(),
        from: Some(dropped.from_ms),
        until: Some(dropped.until_ms),
        only_quarantined: matches!(cause, Cause::Expired(_)),
    }))
}
