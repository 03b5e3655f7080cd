//! Keeps an operator from setting up a new node where a replacement is needed.

use std::io::{self, IsTerminal};
use std::sync::mpsc;
use std::time::Duration;

use ankusa_config::Env;
use ankusa_fleet::Place;
use ankusa_fleet::configuration::record;
use ankusa_runtime::eprintln;
use ankusa_runtime::system::System;

use super::InitError;
use super::dual::DualArgs;
use crate::output::escape;

const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Warns that the store has `nodes`. Fails if the operator then declines; a script is not asked.
pub(super) fn confirm(nodes: &str) -> Result<(), InitError> {
    eprintln!(
        "warning: the store already has these nodes: {}. A new node recovers none of their hooks.\n\
         To replace a host, run `ankusa init --system --from STORE`, or start with that host's files.\n\
         To add a host to a fleet, use --join.",
        escape(nodes)
    );
    super::confirm("Set up a new, separate node?")
}

/// For `init` without `--system`, which needs no access to the store. It looks only if somebody can answer,
/// and ignores a store that it cannot read.
pub(super) fn check_local(args: &DualArgs) -> Result<(), InitError> {
    if !io::stdin().is_terminal() || !args.is_accessible() {
        return Ok(());
    }
    let store = args.store("backups").unwrap_or_default();
    let (sender, listed) = mpsc::channel();
    std::thread::spawn(move || sender.send(list(&store)));
    match listed.recv_timeout(LIST_TIMEOUT) {
        Ok(Some(nodes)) => confirm(&nodes.join(", ")),
        _ => Ok(()),
    }
}

fn list(store: &str) -> Option<Vec<String>> {
    // A listing verifies no signature, so any key will do.
    let key = "k".repeat(44);
    let yaml = format!("backup: {{ signing_key: {key}, store: {store} }}");
    let loaded =
        ankusa_config::load_bytes(yaml.as_bytes(), "the options".as_ref(), &Env::process()).ok()?;
    record::nodes(&Place::open(&System::REAL, &loaded.config).ok()?).ok()
}
