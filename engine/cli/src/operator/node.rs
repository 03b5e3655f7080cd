//! `ankusa node …`: lists, rescues and retires the nodes of a fleet.

use std::time::Duration;

use ankusa_api::{FleetNode, Nodes, Rescue};
use ankusa_runtime::eprintln;
use ankusa_runtime::states::{PeerState, RescueState};
use ankusa_runtime::text::{counted, duration};
use clap::Subcommand;
use serde_json::json;

use super::{Context, Failure, Format};
use crate::admin_client::Response;
use crate::output::{date, escape, table_with_optional, text};
use crate::progress::Progress;

const ROUTE: &str = "/v1/fleet/nodes";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List the nodes that have a heartbeat or a backup in backup.store
    List(Format),
    /// Make the running node copy and deliver the undelivered hooks of another node
    Rescue {
        /// The id of the other node
        id: String,
        /// Accept the losses that the rescue reports
        #[arg(long)]
        allow_gap: bool,
        /// Return when the rescue has started
        #[arg(long)]
        no_wait: bool,
        #[command(flatten)]
        format: Format,
    },
    /// Drain and stop the running node, and wait until another node has its remaining hooks
    Retire {
        /// Instead, rescue this node, which must be stopped or lost, and mark it as retired
        id: Option<String>,
        /// How long to wait for deliveries before the node stops
        #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = milliseconds)]
        drain: u64,
        #[command(flatten)]
        format: Format,
    },
    /// End a fork of the settings log: import this node's settings into the log that the store has
    Rejoin(Format),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum NodeError {
    #[error("expected a duration such as 30s or 5m")]
    Duration,
    #[error("the rescue is incomplete: {}. {}", escape(.faults), escape(.next_step))]
    Incomplete { faults: String, next_step: String },
    #[error("node {} is running, and delivers its hooks itself", escape(.0))]
    Running(String),
    #[error("the node is not retired: {}", escape(.0))]
    NotRetired(String),
}

fn milliseconds(text: &str) -> Result<u64, NodeError> {
    ankusa_config::parse_duration_ms(text).ok_or(NodeError::Duration)
}

pub(crate) fn run(context: &mut Context<'_>, command: NodeCommand) -> Result<(), Failure> {
    match command {
        NodeCommand::List(format) => {
            let nodes = context.call::<Nodes>("GET", ROUTE, json!({ "backups": true }))?;
            context.print(format, &nodes.json, list(&nodes))?;
            match &nodes.error {
                Some(error) => eprintln!("warning: {}", escape(error)),
                None => return Ok(()),
            }
            Err(Failure::Failed("the list may be outdated"))
        }
        NodeCommand::Rescue {
            id,
            allow_gap,
            no_wait,
            format,
        } => {
            let mut nodes = start_rescue(context, &id, allow_gap)?;
            let mut summary = format!("The rescue of {} has started.", escape(&id));
            if !no_wait {
                nodes = await_rescue(context, &id, allow_gap)?;
                let rescue = rescue_of(&nodes, &id).unwrap_or_default();
                summary = format!(
                    "Rescued {} of {}.",
                    counted(rescue.copied, "hook"),
                    escape(&id)
                );
                warn_of_losses(&nodes, &id);
            }
            context.print(format, &nodes.json, summary)
        }
        NodeCommand::Retire { id, drain, format } => {
            let nodes = context.get::<Nodes>(ROUTE)?;
            let id = id.unwrap_or_else(|| nodes.node.clone());
            let state = nodes
                .items
                .iter()
                .find(|node| node.id == id)
                .and_then(|node| node.state.known());
            let request = json!({ "node": id, "drain_ms": drain });
            let retire =
                |context: &Context<'_>| context.call::<Nodes>("POST", "/v1/fleet/retire", &request);
            let nodes = match state {
                _ if id == nodes.node => retire(context).map(|_| await_retirement(context))??,
                Some(PeerState::Live) => return Err(NodeError::Running(id).into()),
                Some(PeerState::Retired | PeerState::Rescued) => retire(context)?,
                _ => {
                    start_rescue(context, &id, false)?;
                    await_rescue(context, &id, false)?;
                    retire(context)?
                }
            };
            warn_of_losses(&nodes, &id);
            let mut summary = format!("Node {} is retired.", escape(&id));
            if let Some(Rescue {
                by: Some(by),
                copied: copied @ 1..,
                ..
            }) = rescue_of(&nodes, &id)
            {
                summary += &format!(
                    " Node {} has taken over {}.",
                    escape(&by),
                    counted(copied, "hook")
                );
            }
            context.print(format, &nodes.json, summary)
        }
        NodeCommand::Rejoin(format) => {
            let nodes =
                context.call::<Nodes>("POST", "/v1/fleet/rejoin", json!({ "confirm": true }))?;
            let conflicts = nodes.settings.iter().flat_map(|log| &log.conflicts);
            let lines =
                conflicts.map(|key| format!("\nConflict: {}. Set or delete it once.", escape(key)));
            let summary = format!(
                "The node follows the settings log again.{}",
                lines.collect::<String>()
            );
            context.print(format, &nodes.json, summary)
        }
    }
}

fn list(nodes: &Nodes) -> String {
    let row = |node: &FleetNode| {
        let mut state = node.state.to_string().replace('_', " ");
        if let Some(ms) = node.silent_ms {
            state += &format!(" for {}", duration(ms));
        }
        let notes = [
            (node.id == nodes.node).then(|| "this node".to_owned()),
            (node.stopped && node.state != PeerState::Retired).then(|| "stopped cleanly".into()),
            node.sources_differ.then(|| "other sources".into()),
            node.rescue.as_ref().map(describe),
            node.error.clone(),
        ];
        let notes: Vec<_> = notes.into_iter().flatten().collect();
        [
            text(&node.id),
            state,
            text(&node.version),
            text(node.undelivered.filter(|_| {
                !matches!(
                    node.state.known(),
                    Some(PeerState::Rescued | PeerState::Retired)
                )
            })),
            text(
                node.backup_at
                    .map(|at| duration(nodes.now.saturating_sub(at))),
            ),
            date(node.log_covers_until),
            text(Some(notes.join("; ")).filter(|notes| !notes.is_empty())),
        ]
    };
    let header = [
        "NODE",
        "STATE",
        "VERSION",
        "BACKLOG",
        "BACKUP AGE",
        "LOG COVERS UNTIL",
        "NOTES",
    ];
    table_with_optional(
        header,
        &["LOG COVERS UNTIL", "BACKUP AGE", "VERSION"],
        nodes.items.iter().map(row),
    )
}

fn describe(rescue: &Rescue) -> String {
    let by = rescue
        .by
        .as_ref()
        .map(|by| format!(" by {by}, {} of {} hooks", rescue.copied, rescue.total));
    let paused = rescue.paused.as_ref().map(|why| format!(", paused: {why}"));
    format!(
        "rescue {}{}{}",
        rescue.state,
        by.unwrap_or_default(),
        paused.unwrap_or_default()
    )
}

fn rescue_of(nodes: &Nodes, id: &str) -> Option<Rescue> {
    nodes
        .items
        .iter()
        .find(|node| node.id == id)?
        .rescue
        .clone()
}

fn warn_of_losses(nodes: &Nodes, id: &str) {
    for warning in rescue_of(nodes, id).unwrap_or_default().warnings {
        eprintln!("warning: {}", escape(&warning));
    }
}

fn start_rescue(
    context: &Context<'_>,
    id: &str,
    allow_gap: bool,
) -> Result<Response<Nodes>, Failure> {
    let request = json!({ "node": id, "allow_gap": allow_gap });
    Ok(context.call("POST", "/v1/fleet/rescues", request)?)
}

/// Shows the progress of a rescue, and each reason for which it waits once.
struct Watcher(Progress, Option<String>);

impl Watcher {
    fn show(&mut self, rescue: Option<Rescue>, waits_for: Option<String>) {
        let rescue = rescue.unwrap_or_default();
        let reason = rescue.paused.or(waits_for);
        if let Some(reason) = reason.as_ref().filter(|_| reason != self.1) {
            eprintln!("waiting: {}", escape(reason));
        }
        self.1 = reason;
        self.0.show(rescue.copied, rescue.total);
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn await_rescue(
    context: &Context<'_>,
    id: &str,
    allow_gap: bool,
) -> Result<Response<Nodes>, Failure> {
    let mut watcher = Watcher(Progress::new("rescuing"), None);
    loop {
        let nodes = context.get::<Nodes>(ROUTE)?;
        let rescue = rescue_of(&nodes, id);
        let has_warnings = rescue
            .as_ref()
            .is_some_and(|rescue| !rescue.warnings.is_empty());
        // The rescue of a node that is back in service is not listed.
        let state = rescue
            .as_ref()
            .map_or(Some(RescueState::Reopened), |rescue| rescue.state.known());
        match state {
            Some(RescueState::Complete) if allow_gap && has_warnings => {
                drop(start_rescue(context, id, true)?)
            }
            Some(RescueState::Complete) => return Ok(nodes),
            Some(RescueState::Incomplete) if allow_gap => drop(start_rescue(context, id, true)?),
            Some(RescueState::Incomplete) => {
                let rescue = rescue.unwrap_or_default();
                let faults = rescue.faults.join("; ");
                let next_step = rescue.advice(id).to_string();
                return Err(NodeError::Incomplete { faults, next_step }.into());
            }
            Some(RescueState::Reopened) if nodes.error.is_none() => {
                return Err(NodeError::Running(id.into()).into());
            }
            _ => watcher.show(rescue, nodes.body.error),
        }
    }
}

fn await_retirement(context: &Context<'_>) -> Result<Response<Nodes>, Failure> {
    let mut watcher = Watcher(Progress::new("retiring"), None);
    loop {
        let nodes = context.get::<Nodes>(ROUTE)?;
        let (step, rescue) = (nodes.retirement.clone(), rescue_of(&nodes, &nodes.node));
        let step = step.ok_or_else(|| NodeError::NotRetired("it has restarted".into()))?;
        let is_alone = nodes
            .items
            .iter()
            .all(|n| n.id == nodes.node || n.state != PeerState::Live);
        match (step.state.as_str(), step.error) {
            ("done", _) => return Ok(nodes),
            (_, Some(error)) => return Err(NodeError::NotRetired(error).into()),
            _ => {
                let is_requested = rescue
                    .as_ref()
                    .is_some_and(|r| r.state == RescueState::Requested);
                let advice = format!("run `ankusa node rescue {}` on another node", nodes.node);
                let reason = match step.state.as_str() {
                    "draining" => {
                        Some("for deliveries to finish, at most until --drain has passed".into())
                    }
                    _ => (is_requested && is_alone).then_some(advice),
                };
                watcher.show(rescue, nodes.body.error.or(reason));
            }
        }
    }
}
