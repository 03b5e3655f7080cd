//! Reports acknowledged hooks that may already be lost, because a store was restored or repaired. Runs on the admin
//! core.

use ankusa_api::Nodes;
use ankusa_cores::Core;
use ankusa_host_loss::recent_losses::{self, RecentLoss};
use ankusa_problems::{Code, Problem, Severity, Subject};
use ankusa_runtime::advice::Advice;
use ankusa_runtime::states::PeerState;
use ankusa_runtime::text::time;

use crate::Services;
use crate::fleet::problems::{LIKELY_LOSS, others};

/// The losses that the status shows. A restore from a backup that was taken at a clean stop is a planned replacement,
/// so it is left out here. Only `ankusa report` mentions it.
pub(super) fn problems(
    core: &Core,
    services: &Services,
    nodes: &Nodes,
) -> impl Iterator<Item = Problem> {
    let found = all(core, services, nodes).into_iter();
    found.filter_map(|(loss, problem)| (!loss.after_clean_stop).then_some(problem))
}

/// The recent losses of this node, and of the nodes that no longer report their own.
pub(super) fn all(core: &Core, services: &Services, nodes: &Nodes) -> Vec<(RecentLoss, Problem)> {
    let own = recent_losses::of_core(core, &services.losses);
    let mut found = Vec::from_iter(
        own.iter()
            .map(|loss| (*loss, problem(loss, &nodes.node, true))),
    );
    for node in others(nodes).filter(|node| node.state != PeerState::Live) {
        found.extend(
            node.losses
                .iter()
                .map(|loss| (*loss, problem(loss, &node.id, false))),
        );
    }
    found
}

fn problem(loss: &RecentLoss, id: &str, is_own: bool) -> Problem {
    let (subject, node, codes) = match is_own {
        true => (
            Subject::Node,
            "this node".to_owned(),
            [Code::HooksMayBeLost, Code::QuarantineMayBeLost],
        ),
        false => (
            Subject::Peer(id.into()),
            format!("node {id}"),
            [Code::PeerHooksMayBeLost, Code::PeerQuarantineMayBeLost],
        ),
    };
    let [since, until, end] = [loss.from, loss.until_ms(), loss.shown_until_ms()].map(time);
    let likely = if loss.is_likely { LIKELY_LOSS } else { "" };
    let (message, advice) = match (loss.only_quarantined, loss.from) {
        _ if loss.after_clean_stop => (
            format!("The store of {node} was restored from its clean stop at {since}. Nothing is lost, unless it ran again after that without reaching backup.store."),
            Advice::new(),
        ),
        (true, _) => (
            format!("If {node} quarantined any hooks between {since} and its restore, they are lost.{likely} This is shown until {end}."),
            format!("If a source was failing to verify genuine hooks, ask its provider to resend the events since {since}.").into(),
        ),
        (false, 0) => (
            format!("Undelivered hooks of any age may be lost on {node}. This warning ends at {end}."),
            "Ask the providers to resend the events that the consumers lack.".into(),
        ),
        (false, _) => (
            format!("Hooks that {node} acknowledged between {since} and {until} may be lost. This warning ends at {end}."),
            format!("Ask the providers to resend all events since {since}.").into(),
        ),
    };
    let (severity, code) = (
        Severity::error_if(loss.is_likely),
        codes[usize::from(loss.only_quarantined)],
    );
    Problem::new(severity, code, subject, message, advice).with_loss(loss.of_node(id))
}
