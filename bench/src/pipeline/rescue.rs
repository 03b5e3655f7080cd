//! Starts a rescue and follows it, through the rescuer's admin API.

use ankusa_harness::http::request;
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::rig::TIMEOUT;
use crate::child::Node;

pub(super) fn start(rescuer: &Node, lost_id: &str) -> Result<()> {
    let body = json!({ "node": lost_id }).to_string();
    let (status, text) = request(rescuer.admin, "POST", "/v1/fleet/rescues", &body, TIMEOUT)?;
    ensure!(status == 202, "the rescue was refused: {text}");
    Ok(())
}

/// The number of copied hooks, or `None` while the rescue runs. Fails if it is paused or incomplete.
pub(super) fn copied(rescuer: &Node, lost_id: &str) -> Result<Option<u64>> {
    let (_, text) = request(rescuer.admin, "GET", "/v1/fleet/nodes", "", TIMEOUT)?;
    let nodes: Value = serde_json::from_str(&text)?;
    let mut rows = nodes["items"].as_array().into_iter().flatten();
    let rescue = rows
        .find(|row| row["id"] == lost_id)
        .map_or(&Value::Null, |row| &row["rescue"]);
    if rescue["state"] == "running" && rescue["paused"].is_null() {
        return Ok(None);
    }
    ensure!(rescue["state"] == "complete", "the rescue failed: {rescue}");
    let copied = rescue["copied"].as_u64();
    copied.context("the rescue has no count").map(Some)
}
