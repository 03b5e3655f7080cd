//! Reports acknowledged hooks that may already be lost.

use crate::admin::api::Status;
use crate::admin::fleet::problems::LIKELY_LOSS;
use crate::cores::Core;
use crate::health::problems::{Code, Loss, Problem, Severity, Subject};
use crate::host_loss::backup::text::time;
use crate::host_loss::lost_periods::{QuarantineLoss, WARNING_MS, was_quarantining};
use crate::platform::metrics::Registry;
use crate::platform::metrics::added::AddedMetric;

/// The request to resend, for a limited time after a loss.
pub(super) fn problem(registry: &Registry, node: &str, now_ms: u64) -> Option<Problem> {
    let [since_ms, from_ms] = [
        AddedMetric::PossibleLoss,
        AddedMetric::PossibleLossResendFrom,
    ]
    .map(|metric| registry.total(metric, 0) * 1000);
    let end_ms = since_ms.saturating_add(WARNING_MS);
    if since_ms == 0 || now_ms >= end_ms {
        return None;
    }
    let (hooks, events) = match from_ms {
        0 => (
            "Undelivered hooks of any age".into(),
            "the events that the consumers lack".into(),
        ),
        _ => (
            format!(
                "Hooks that this node acknowledged between {} and {}",
                time(from_ms),
                time(since_ms)
            ),
            format!("all events since {}", time(from_ms)),
        ),
    };
    let loss = Loss {
        node: node.into(),
        from: Some(from_ms).filter(|ms| *ms > 0),
        // The gauge is rounded down to a second.
        until: Some(since_ms + 999),
        only_quarantined: false,
    };
    Some(
        Problem::warning(
            Code::HooksMayBeLost,
            Subject::Node,
            format!(
                "{hooks} may be lost. This warning ends at {}.",
                time(end_ms)
            ),
            format!("Ask the providers to resend {events}."),
        )
        .with_loss(loss),
    )
}

/// The same for the quarantined hooks of a lost host, which the intake log does not have.
pub(super) fn quarantine_problem(core: &Core, node: &str, now_ms: u64) -> Option<Problem> {
    let loss = core.service::<QuarantineLoss>()?;
    let (since, end_ms) = (
        time(loss.backup_ms),
        loss.restored_ms.saturating_add(WARNING_MS),
    );
    let is_likely = was_quarantining(loss.newest_ms, loss.backup_ms);
    let likely = if is_likely { LIKELY_LOSS } else { "" };
    (now_ms < end_ms && (is_likely || core.config.borrow().may_quarantine())).then(|| {
        Problem::new(
            Severity::error_if(is_likely),Code::QuarantineMayBeLost, Subject::Node,
            format!(
                "This node was restored, so any hooks that it quarantined after {since} are lost.{likely} This is shown until {}.",
                time(end_ms)
            ),
            format!("If a source was failing to verify genuine hooks, ask its provider to resend the events since {since}."),
        )
        .with_loss(Loss {
            node: node.into(),
            from: Some(loss.backup_ms),
            until: Some(loss.restored_ms),
            only_quarantined: true,
        })
    })
}

/// Replaces `at_risk` while the node refuses to start because of a gap in the intake log.
pub(super) fn add_gap(view: &mut Status) {
    let reason = view.intake.as_ref().and_then(|log| log.reason.as_deref());
    let cause = match reason.unwrap_or_default().split(':').next() {
        Some("intake_truncated") => "has deleted records that this store has not read",
        Some("intake_recreated") => "is not the one that this store last read, or has lost records",
        _ => return,
    };
    view.at_risk = format!(
        "The intake log {cause}. Any undelivered hooks of this node in that gap are missing."
    );
}
