//! Fault injection for the memory log of a running node, for tests and trials.
//!
//! A thread polls the file `control` in the log's directory until the process ends. An empty or
//! missing file means no faults. Each line is one command:
//!
//! - `down`: the log is unreachable and stores no record.
//! - `refuse`: the log is reachable but fails every record.
//! - `missing`: the topic does not exist.
//! - `silent`: records are lost without a response.
//! - `latency_ms N`: responses are delayed by `N` milliseconds.
//! - `bad_topic`: the check of the topic's settings fails.
//! - `recreate N`: deletes and recreates the log, once for each new value of `N`.
//! - `lose_from PARTITION POSITION N`: truncates a partition, once each time the numbers change.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ankusa_intake::memory::{Fault, MemoryLog};
use ankusa_intake::{Class, Readiness, wait_for};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The parsed control file.
#[derive(Debug, Default, PartialEq, Eq)]
struct Commands {
    fault: Option<Fault>,
    ready: Option<Readiness>,
    is_bad: bool,
    latency: Duration,
    recreate: Option<u64>,
    lose_from: Option<(u32, u64, u64)>,
}

impl Commands {
    fn parse(text: &str) -> Commands {
        let mut commands = Commands::default();
        for line in text.lines() {
            let mut words = line.split_whitespace();
            let name = words.next().unwrap_or_default();
            let numbers: Vec<u64> = words.filter_map(|w| w.parse().ok()).collect();
            match (name, &numbers[..]) {
                ("down", []) => {
                    commands.ready = Some(Readiness::Unreachable);
                    commands.fault = Some(Fault::Fail(Class::Unavailable));
                }
                ("missing", []) => {
                    commands.ready = Some(Readiness::NotFound);
                    commands.fault = Some(Fault::Fail(Class::NotFound));
                }
                ("refuse", []) => commands.fault = Some(Fault::Fail(Class::Unavailable)),
                ("bad_topic", []) => commands.is_bad = true,
                ("silent", []) => commands.fault = Some(Fault::Lost),
                ("latency_ms", [ms]) => commands.latency = Duration::from_millis(*ms),
                ("recreate", [no]) => commands.recreate = Some(*no),
                ("lose_from", [partition, position, no]) => {
                    commands.lose_from = Some((*partition as u32, *position, *no));
                }
                ("", _) => {}
                _ => tracing::warn!("memory log: unknown control command {line:?}"),
            }
        }
        commands
    }
}

/// Applies the control file in `dir` and starts the thread that watches it.
pub(super) fn watch_control_file(log: &MemoryLog, dir: PathBuf) -> std::io::Result<()> {
    let log = log.clone();
    // Do not repeat one-time commands that were in the file before this process started.
    let mut applied = read(&dir);
    let mut last = Commands::parse(&applied);
    follow(&log, &last);
    std::thread::Builder::new()
        .name("ankusa-memctl".into())
        .spawn(move || {
            loop {
                std::thread::sleep(POLL_INTERVAL);
                let text = read(&dir);
                if text == applied {
                    continue;
                }
                let now = Commands::parse(&text);
                follow(&log, &now);
                if now.recreate.is_some() && now.recreate != last.recreate {
                    log_failure("recreate", wait_for(log.recreate()));
                }
                if let Some((partition, position, _)) =
                    now.lose_from.filter(|_| now.lose_from != last.lose_from)
                {
                    log_failure("lose_from", wait_for(log.lose_from(partition, position)));
                }
                tracing::warn!("memory log: applied the control file");
                (applied, last) = (text, now);
            }
        })?;
    Ok(())
}

fn log_failure(order: &str, result: Result<(), ankusa_intake::AskError>) {
    match result {
        Ok(()) => tracing::warn!("memory log: ran the control command {order}"),
        Err(error) => tracing::warn!(%error, "memory log: the control command {order} failed"),
    }
}

fn follow(log: &MemoryLog, commands: &Commands) {
    log.always(commands.fault);
    log.set_latency(commands.latency);
    log.set_as_it_must_be(!commands.is_bad);
    log.set_ready(commands.ready.unwrap_or(Readiness::Up));
}

fn read(dir: &Path) -> String {
    std::fs::read_to_string(dir.join("control")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_read_by_line_and_unknown_ones_are_ignored() {
        assert_eq!(Commands::parse(""), Commands::default());
        let commands =
            Commands::parse("down\nlatency_ms 5\nrecreate 2\nnonsense 1\nlose_from 3 10 1\n");
        assert_eq!(commands.ready, Some(Readiness::Unreachable));
        assert!(commands.fault.is_some());
        assert_eq!(commands.latency, Duration::from_millis(5));
        assert_eq!(
            (commands.recreate, commands.lose_from),
            (Some(2), Some((3, 10, 1)))
        );
        assert_eq!(Commands::parse("refuse").ready, None);
    }
}
