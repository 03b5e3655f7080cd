//! `recover`: restores an empty data directory, then passes the arguments to offline recovery.

use std::io::{self, Write};

use ankusa_config::Config;
use ankusa_operations::offline::{self, Request};
use ankusa_runtime::exit::Exit;

use super::args::RecoverArgs;

/// Runs `recover`.
pub(super) fn recover(config: Config, args: RecoverArgs, out: &mut impl Write) -> io::Result<Exit> {
    // A wrong mode or node id is reported below, before anything is written.
    if let Some(intake) = &config.intake
        && args
            .node
            .as_ref()
            .is_none_or(|node| *node == intake.node_id)
        && let Err(failure) = super::restore_command::before_recover(&config, args.dry_run)
    {
        return super::backup_commands::exit(&config, Err(failure));
    }
    let request = Request {
        node: args.node,
        start: args.from,
        dry_run: args.dry_run,
        allow_gap: args.allow_gap,
    };
    offline::recover(config, request, out)
}
