//! The problems and metrics that follow from the list of nodes. Pure.
//!
//! A code that starts with `peer_` describes another node, so all nodes report the same problem.

use std::collections::BTreeMap;
use std::fmt::Write;

use ankusa_api::{FleetNode, Nodes, SettingsLog};
use ankusa_fleet::registry::Setting;
use ankusa_problems::{Code, Problem, Severity, Subject};
use ankusa_runtime::advice::Advice;
use ankusa_runtime::metrics::PEER_FAMILIES;
use ankusa_runtime::names::SourceId;
use ankusa_runtime::states::{PeerState, Presence, RescueState, SettingsState};
use ankusa_runtime::text::time;

/// For this long after a clean stop, a node that still holds hooks is only a warning. Then it becomes an error.
const RESTART_MS: u64 = 5 * 60 * 1000;
pub(crate) const LIKELY_LOSS: &str =
    " It was quarantining hooks shortly before, so a loss is likely.";

/// The other nodes whose problems this one reports: all of them with `fleet.shared`, and otherwise those that it
/// rescues or has rescued.
pub(crate) fn others(nodes: &Nodes) -> impl Iterator<Item = &FleetNode> {
    nodes.items.iter().filter(|node| {
        let by = node.rescue.as_ref().and_then(|rescue| rescue.by.as_ref());
        node.id != nodes.node && (nodes.shared || by == Some(&nodes.node))
    })
}

pub(crate) fn find(nodes: &Nodes) -> Vec<Problem> {
    let mut found: Vec<_> = nodes.settings.iter().flat_map(of_settings).collect();
    if let Some(error) = &nodes.error {
        found.push(Problem::warning(
            Code::HeartbeatFailing,
            Subject::Node,
            format!("This node cannot exchange heartbeats ({error}). Others may deliver its hooks a second time."),
            Advice::check("backup.store"),
        ));
    }
    if let Some(error) = &nodes.erasures_error {
        found.push(Problem::warning(
            Code::ErasuresNotApplied,
            Subject::Node,
            format!("This node cannot apply the list of erased hooks ({error}). It may deliver hooks that were erased."),
            Advice::new()
                .run("Check backup.store", "ankusa doctor")
                .step("If an object is named, add its key to backup.signing_key, or delete it if it is forged."),
        ));
    }
    found.extend(others(nodes).flat_map(of_node));
    found.extend(nodes.items.iter().filter_map(|node| stranded(nodes, node)));
    for FleetNode { id, .. } in nodes.items.iter().filter(|node| node.sources_differ) {
        found.push(Problem::warning(
            Code::PeerSourcesDiffer,
            Subject::Peer(id.clone()),
            format!("The sources in the configuration file of {id} differ from those of other nodes."),
            Advice::new()
                .run(
                    "Give every node the same sources and secrets, and reload it",
                    "ankusa reload",
                )
                .run(
                    "If the hosts are joined, run this instead on the one that reports configuration_outdated",
                    "sudo ankusa config pull",
                ),
        ));
    }
    found.extend(nodes.items.iter().filter_map(differing_settings));
    found.extend(unordered_sources(nodes));
    found
}

/// Returns a warning for each missing node, if this one is the only live node of its fleet.
pub(crate) fn last_node(fleet: &ankusa_fleet::Fleet) -> Vec<Problem> {
    let view = fleet.registry.view();
    let is_alone = fleet.is_shared && fleet.live_nodes().len() == 1;
    let missed = view
        .iter()
        .filter(|(id, node)| is_alone && **id != fleet.id && node.is_missed());
    Vec::from_iter(missed.map(|(id, _)| {
        Problem::warning(
            Code::PeerMissing,
            Subject::Peer(id.clone()),
            format!("The fleet is down to one host, because node {id} is not running."),
            Advice::new().step("Start or replace it.").run(
                "If it is not needed, retire it",
                format!("ankusa node retire {id}"),
            ),
        )
    }))
}

/// Returns the problem of a node whose hooks nobody delivers: it sends no heartbeats, does not seem to run, and may
/// have hooks. `None` if its rescue is already reported as running or incomplete.
fn stranded(nodes: &Nodes, node: &FleetNode) -> Option<Problem> {
    let presence = node
        .presence
        .as_ref()
        .filter(|own| **own != Presence::Running)?;
    let has_own_problem = node.rescue.as_ref().is_some_and(|rescue| {
        matches!(
            rescue.state.known(),
            Some(RescueState::Running | RescueState::Incomplete)
        ) && (nodes.shared || rescue.by.as_ref() == Some(&nodes.node))
    });
    if has_own_problem {
        return None;
    }
    let id = &node.id;
    let hooks = node.undelivered.unwrap_or(0);
    let facts = match (node.backup_at.map(time), &node.error) {
        (Some(at), _) if node.stopped && hooks > 0 => {
            format!("stopped at {at} with {hooks} undelivered hooks")
        }
        (Some(at), _) => format!(
            "has taken no backup since {at}. It had {hooks} undelivered hooks then, and may have accepted more"
        ),
        (None, Some(error)) => {
            format!("takes no backups, and this node cannot read its last one ({error})")
        }
        (None, None) => "has an intake log in backup.store, but no backup and no heartbeat".into(),
    };
    Some(Problem::new(
        Severity::error_if(*presence == Presence::Absent),
        Code::PeerHooksStranded,
        Subject::Peer(id.clone()),
        format!("Node {id} {facts}. No other node delivers its hooks."),
        Advice::new()
            .run(
                "If it is not running, start it or rescue its hooks",
                format!("ankusa node rescue {id}"),
            )
            .step("A replacement recovers the hooks by itself only if it has the same node ID."),
    ))
}

fn differing_settings(
    FleetNode {
        id,
        settings_differ,
        ..
    }: &FleetNode,
) -> Option<Problem> {
    let differing = Setting::ALL
        .iter()
        .filter(|setting| settings_differ.iter().any(|key| key == setting.key()));
    let effects = Vec::from_iter(differing.map(|setting| setting.effect()));
    (!effects.is_empty()).then(|| {
        Problem::warning(
            Code::PeerSettingsDiffer,
            Subject::Peer(id.clone()),
            format!("Node {id} differs from other nodes. {}", effects.join(" ")),
            format!(
                "Configure {} alike on all nodes, and restart those that change.",
                settings_differ.join(", ")
            ),
        )
    })
}

fn unordered_sources(nodes: &Nodes) -> impl Iterator<Item = Problem> {
    let mut receivers = BTreeMap::<_, Vec<&str>>::new();
    for node in &nodes.items {
        for (tenant, source) in node
            .ordered_sources
            .iter()
            .filter_map(|name| name.split_once('/'))
        {
            receivers
                .entry(SourceId { tenant, source })
                .or_default()
                .push(&node.id);
        }
    }
    receivers.retain(|_, ids| ids.len() > 1);
    receivers.into_iter().map(|(names, ids)| {
        Problem::warning(
            Code::SourceOnSeveralNodes,
            Subject::source(names),
            format!(
                "Source {} has an ordered sink, but its hooks reach the nodes {}. Order is kept only within each node.",
                names.full_name(),
                ids.join(", ")
            ),
            "Make the load balancer send this source to one node. If it does, the hooks have changed nodes during a restart or an outage.",
        )
    })
}

fn of_settings(log: &SettingsLog) -> Vec<Problem> {
    let error = log.error.as_deref().unwrap_or("it has not answered yet");
    let mut effects = String::from("Changes to sources and limits are refused.");
    if log.deliveries_held {
        effects += " The deliveries of managed sources are held.";
    }
    if !log.pending_pauses.is_empty() {
        effects += &format!(
            " Only this node has paused {}.",
            log.pending_pauses.join(", ")
        );
    }
    let message = format!("This node cannot follow the settings log: {error}. {effects}");
    let (severity, code, advice) = match log.state.known() {
        Some(SettingsState::Forked) => (
            Severity::Error,
            Code::SettingsForked,
            Advice::new().run("Rejoin the fleet on this node", "ankusa node rejoin"),
        ),
        Some(SettingsState::Invalid) => (
            Severity::Error,
            Code::SettingsInvalid,
            "Give every node the same backup.signing_key list and release, or restore the object."
                .into(),
        ),
        _ if log.deliveries_held => (
            Severity::Error,
            Code::SettingsUnavailable,
            Advice::check("backup.store"),
        ),
        _ => (
            Severity::Warning,
            Code::SettingsUnavailable,
            Advice::check("backup.store"),
        ),
    };
    let fault = (log.state != SettingsState::Current)
        .then(|| Problem::new(severity, code, Subject::Node, message, advice));
    let conflict = (!log.conflicts.is_empty()).then(|| {
        let shown = &log.conflicts[..log.conflicts.len().min(10)];
        Problem::error(
            Code::SettingsConflict,
            Subject::Node,
            format!(
                "This node keeps its own value of {}, which differs from the fleet's.",
                shown.join(", ")
            ),
            "Set or delete each of them once, on any node.",
        )
    });
    fault.into_iter().chain(conflict).collect()
}

fn of_node(node: &FleetNode) -> Vec<Problem> {
    let (id, hooks, mut found) = (&node.id, node.undelivered.unwrap_or(0), Vec::new());
    let rescue = node.rescue.clone().unwrap_or_default();
    let if_incomplete = rescue.advice(id);
    let (by, paused) = (rescue.by.unwrap_or_default(), rescue.paused);
    let mut add = |severity, code, message: String, advice: Advice| {
        let mut problem = Problem::new(severity, code, Subject::Peer(id.clone()), message, advice);
        match code {
            Code::PeerRescueRunning => problem.former_id = Some(format!("{}:{by}", code.word())),
            Code::PeerRescueIncomplete | Code::PeerRescueWarning => {
                problem.loss = rescue.loss.clone()
            }
            _ => {}
        }
        found.push(problem);
    };
    if let Some(error) = &node.error {
        let advice = "Check backup.signing_key on both nodes, and who can write to backup.store.";
        add(
            Severity::Error,
            Code::PeerInvalid,
            format!("Node {id}: {error}."),
            advice.into(),
        );
    }
    let deadline = node.log_covers_until.filter(|_| !node.stopped);
    let deadline = deadline.map(|at| format!(" The intake log covers it until {}.", time(at)));
    let deadline = deadline.unwrap_or_default();
    let start = Advice::new().run(
        "Start or replace it, or rescue its hooks",
        format!("ankusa node rescue {id}"),
    );
    if !rescue.warnings.is_empty()
        && matches!(
            rescue.state.known(),
            Some(RescueState::Complete | RescueState::Incomplete)
        )
    {
        let is_likely = rescue.was_quarantining && rescue.loss.is_some();
        let likely = if is_likely { LIKELY_LOSS } else { "" };
        add(
            Severity::error_if(is_likely),
            Code::PeerRescueWarning,
            format!(
                "After the rescue of node {id}: {}.{likely}",
                rescue.warnings.join("; ")
            ),
            Advice::new().run(
                "When that is done, clear this problem",
                format!("ankusa node rescue {id} --allow-gap"),
            ),
        );
    }
    match (node.state.known(), rescue.state.known(), paused) {
        (Some(PeerState::Retired), ..) => {}
        (_, Some(RescueState::Incomplete), _) => add(
            Severity::Error,
            Code::PeerRescueIncomplete,
            format!(
                "The rescue of node {id} is incomplete: {}.",
                rescue.faults.join("; ")
            ),
            if_incomplete,
        ),
        (_, _, Some(why)) => add(
            Severity::Error,
            Code::PeerRescuePaused,
            format!(
                "The rescue of node {id} is paused after {} hooks: {why}.{deadline}",
                rescue.copied
            ),
            Advice::new().run(
                "Remove the cause, or start the rescue on another node",
                format!("ankusa node rescue {id}"),
            ),
        ),
        (_, Some(RescueState::Running), _) => add(
            Severity::Warning,
            Code::PeerRescueRunning,
            format!(
                "Node {by} is rescuing node {id}: {} of at most {} hooks.",
                rescue.copied, rescue.total
            ),
            Advice::new().run("Follow its progress", "ankusa node list"),
        ),
        (Some(PeerState::Silent), ..) if node.stopped && hooks == 0 => {}
        (Some(PeerState::Silent), ..) => {
            let silent_ms = node.silent_ms.unwrap_or(0);
            let is_harmless = node.stopped && silent_ms < RESTART_MS;
            let verb = if node.stopped { "stopped" } else { "silent" };
            add(
                if is_harmless {
                    Severity::Warning
                } else {
                    Severity::Error
                },
                Code::PeerSilent,
                format!(
                    "Node {id} has been {verb} for {} s, and last reported {hooks} undelivered hooks.{deadline}",
                    silent_ms / 1000
                ),
                start,
            );
        }
        (Some(PeerState::NoHeartbeat), Some(RescueState::Reopened), _) => add(
            Severity::Warning,
            Code::PeerRescueReopened,
            format!("Node {id} has received hooks since its rescue."),
            Advice::new().run(
                "If it is not running now, rescue it again",
                format!("ankusa node rescue {id}"),
            ),
        ),
        (Some(PeerState::NoHeartbeat), ..)
            if node.backup_at.is_some() && (hooks > 0 || !node.stopped) =>
        {
            add(
                Severity::Warning,
                Code::PeerWithoutHeartbeat,
                format!(
                    "Node {id} has backups but no heartbeat, so it shares no settings and is not rescued automatically.{deadline}"
                ),
                Advice::new().step("Upgrade it and set fleet.shared.").run(
                    "If it is gone, rescue its hooks",
                    format!("ankusa node rescue {id}"),
                ),
            )
        }
        _ => {}
    }
    found
}

/// The values of [`PEER_FAMILIES`] for one node.
fn gauges(node: &FleetNode) -> [Option<u64>; PEER_FAMILIES.len()] {
    let is_silent = node.state == PeerState::Silent;
    let rescue = node
        .rescue
        .as_ref()
        .filter(|_| node.state != PeerState::Retired);
    [
        Some(is_silent.into()),
        node.undelivered.filter(|_| is_silent),
        (node.log_covers_until.filter(|_| is_silent && !node.stopped)).map(|ms| ms / 1000),
        rescue.map(|rescue| {
            (rescue.state == RescueState::Incomplete || rescue.paused.is_some()).into()
        }),
        Some(node.sources_differ.into()),
    ]
}

/// Appends the metrics in Prometheus text format. A node id needs no escaping.
pub(crate) fn write_metrics(nodes: &Nodes, out: &mut String) {
    for (at, (name, help)) in PEER_FAMILIES.into_iter().enumerate() {
        let mut series = others(nodes)
            .filter_map(|node| Some((&node.id, gauges(node)[at]?)))
            .peekable();
        if series.peek().is_some() {
            let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} gauge");
        }
        for (id, value) in series {
            let _ = writeln!(out, "{name}{{peer=\"{id}\"}} {value}");
        }
    }
}

/// Whether this node's settings may differ from those in the settings log, through which a fleet shares them.
pub(crate) fn has_settings_fault(nodes: &Nodes) -> bool {
    (nodes.settings.as_ref()).is_some_and(|log| !of_settings(log).is_empty())
}
