//! Which nodes a command asks, and which of them did not answer. A process runs one command, so both
//! are process-wide.

use std::collections::BTreeMap;
use std::sync::{Mutex, OnceLock, PoisonError};

use ankusa_api::Scope;
use ankusa_runtime::eprintln;
use ankusa_runtime::exit::Exit;
use clap::{Arg, ArgMatches, Command};
use serde_json::Value;

use super::output::{escape, text};

/// The commands that cover all nodes by default.
const COMMANDS: [&str; 7] = [
    "status",
    "report",
    "hook",
    "dlq",
    "replay",
    "sink",
    "quarantine",
];
const OPTION: &str = "only_node";

/// The value of `--node`. It is empty for the node that the command calls.
static NODE: OnceLock<String> = OnceLock::new();
static UNANSWERED: Mutex<BTreeMap<String, String>> = Mutex::new(BTreeMap::new());

pub(super) fn add_option(parser: Command) -> Command {
    let option = Arg::new(OPTION)
        .long("node")
        .value_name("ID")
        .num_args(0..=1)
        .default_missing_value("")
        .global(true)
        .help("With fleet.shared, cover only this node, or only the one with this id");
    let add = |parser: Command, name| parser.mut_subcommand(name, |own| own.arg(option.clone()));
    COMMANDS.into_iter().fold(parser, add)
}

pub(super) fn read_option(matches: &ArgMatches) {
    let own = matches
        .subcommand()
        .filter(|(name, _)| COMMANDS.contains(name));
    if let Some(node) = own.and_then(|(_, own)| own.get_one::<String>(OPTION)) {
        NODE.get_or_init(|| node.clone());
    }
}

pub(super) fn is_fleet() -> bool {
    NODE.get().is_none()
}

/// The request target for the node that `--node` names.
pub(super) fn target(path: &str) -> String {
    let Some(node) = NODE.get().filter(|node| !node.is_empty()) else {
        return path.into();
    };
    let node: String = form_urlencoded::byte_serialize(node.as_bytes()).collect();
    let separator = if path.contains('?') { '&' } else { '?' };
    format!("{path}{separator}node={node}")
}

/// Notes the nodes that a response does not cover.
pub(super) fn note(response: &Value) {
    let mut all = UNANSWERED.lock().unwrap_or_else(PoisonError::into_inner);
    let scope = serde_json::from_value::<Scope>(response["scope"].clone()).unwrap_or_default();
    all.extend(
        scope
            .unanswered
            .into_iter()
            .map(|gap| (gap.node, gap.reason)),
    );
    for node in response["not_applied"].as_array().into_iter().flatten() {
        let reason = "it has not applied the change yet, and will when it reads the settings log";
        all.insert(text(node), reason.into());
    }
}

/// Whether a node did not answer.
pub(super) fn is_partial() -> bool {
    !UNANSWERED
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .is_empty()
}

/// The NODE column of a row in a response.
pub(super) fn node_of(response: &Value, member: &str, row: usize) -> String {
    text(&response[member][row]["node"])
}

/// Names the nodes that did not answer. A command that would have succeeded is then partial.
pub(super) fn finish(exit: Exit) -> Exit {
    let all = UNANSWERED.lock().unwrap_or_else(PoisonError::into_inner);
    for (node, reason) in all.iter() {
        eprintln!(
            "warning: the result is partial; node {}: {}",
            escape(node),
            escape(reason)
        );
    }
    match exit {
        Exit::Ok if !all.is_empty() => Exit::Partial,
        exit => exit,
    }
}
