//! The `ankusa` binary is a thin caller of this library, which assembles a node from the crates in the directories
//! beside `src`. ARCHITECTURE.md has the map.
//!
//! The main thread starts the cores, and then only waits for their events and for signals. The fleet simulation is
//! here too, because it runs whole nodes.

#![warn(unreachable_pub, clippy::print_stderr)]

mod node;
#[cfg(test)]
mod simulation;

/// Parses the arguments and runs the command.
pub fn run(args: impl IntoIterator<Item = std::ffi::OsString>) -> ankusa_runtime::exit::Exit {
    ankusa_cli::run(args, node::serve)
}
