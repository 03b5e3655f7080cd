//! Reports missing replicas of the intake log, and adds the log's explanation to problems about refused hooks.
//!
//! The *intake log* holds the second copy of each hook in `dual` mode. Runs on the admin core.

use ankusa_cores::log::Intake;
use ankusa_problems::{Code, Listed, Problem, Subject};
use ankusa_runtime::advice::Advice;
use ankusa_runtime::text::size;

/// Warns of missing replicas before a publish fails. Otherwise an idle node would notice them only with its next hook.
pub(super) fn missing_replicas(intake: &Intake) -> Option<Problem> {
    intake.status.lacks_replicas().then(|| {
        Problem::warning(
            Code::IntakeReplicasMissing,
            Subject::Node,
            format!(
                "A partition of {} has too few replicas in sync to confirm hooks.",
                intake.topic.name
            ),
            "Start the brokers that are down.",
        )
    })
}

/// Adds the cause to the problems about refused hooks, where the log knows it.
pub(super) fn explain(intake: &Intake, all: &mut [Listed]) {
    let upload_rate = intake.adapter.bucket().and_then(|log| log.saturated_rate());
    for Listed { problem, .. } in all {
        match (problem.code, upload_rate) {
            // Another host has taken over this node's ID. Both report under the same node name, so the message must say
            // which host is affected.
            (Code::IntakeUnavailable, _) if intake.log.overlap.is_superseded() => {
                let host = ankusa_config::node::host_name();
                problem.message = format!(
                    "The host {host} was replaced, and only it is affected. {}",
                    problem.message
                );
            }
            (Code::IntakeUnavailable | Code::HooksUnavailable, Some(rate)) => {
                problem.message += &format!(
                    " Hooks arrived faster than the upload to backup.store, which carried {} per second.",
                    size(rate)
                );
                let first = Advice::from(
                    "Use a closer bucket, add a host, or move the intake log to Kafka.",
                );
                problem.advice = first.then(std::mem::take(&mut problem.advice));
            }
            _ => {}
        }
    }
}
