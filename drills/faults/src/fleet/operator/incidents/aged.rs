//! Gives a node the record of months in service: every list of gaps is full.

use std::fs;
use std::time::SystemTime;

use anyhow::Result;
use serde_json::{Value, json};

use super::node::Node;

const DAY_MS: u64 = 86_400_000;
const RESTARTS: u64 = 200;
const REFUSALS: u64 = 32;

/// Starts the node with three restarts on each past day, and one refusal for each of `sources`. None is in the period
/// of the daily check.
pub(super) fn start(node: &mut Node, sources: &[String]) -> Result<()> {
    node.start()?;
    node.stop()?;
    let file = node.dir.join("volume/data/uptime.json");
    let mut stored: Value = serde_json::from_slice(&fs::read(&file)?)?;
    let last_ms = SystemTime::UNIX_EPOCH.elapsed()?.as_secs() * 1000 - 2 * DAY_MS;
    let gaps = |count: u64, distance_ms: u64, cause: &str| {
        let times = (0..count).rev().map(|n| last_ms - n * distance_ms);
        Value::from_iter(
            times.map(|at_ms| json!({ "from_ms": at_ms, "until_ms": at_ms + 500, "cause": cause })),
        )
    };
    stored["down"] = gaps(RESTARTS, DAY_MS / 3, "restart");
    stored["gaps"]["node"] = stored["down"].clone();
    for source in sources {
        stored["gaps"]["sources"][format!("default/{source}")] =
            gaps(REFUSALS, DAY_MS, "verification");
    }
    fs::write(file, stored.to_string())?;
    node.start()
}
