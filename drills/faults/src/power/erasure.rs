//! Records every flush while the node removes the bytes of erased hooks from its WAL.

use std::fs;
use std::sync::mpsc::channel;

use ankusa_harness::http::request;
use anyhow::{Result, ensure};
use serde_json::json;

use super::device::History;
use super::history_sync::TIMEOUT;
use super::rig::Rig;

/// Erases delivered hooks, which share their segments with waiting ones.
pub(super) fn record(rig: &mut Rig) -> Result<History> {
    rig.start_load()?;
    rig.wait_acked(400)?;
    rig.wait_delivered(100)?;
    rig.stop_load();
    let delivered = rig.delivered(usize::MAX);
    let erased = delivered.iter().step_by(delivered.len() / 20);
    let body = json!({ "ids": Vec::from_iter(erased.map(|hook| &hook.id)) }).to_string();
    let (done, recording) = channel();
    rig.device.lock().record(usize::MAX, done);
    let (status, text) = request(rig.node()?.admin, "POST", "/v1/erasures", &body, TIMEOUT)?;
    ensure!(status == 200, "the erasure failed: {text}");
    rig.wait("the erased bytes are removed", TIMEOUT, |rig| {
        Ok(fs::read_to_string(rig.log_file())?.contains("the bytes of erased hooks are removed"))
    })?;
    rig.device.lock().end_recording();
    Ok(recording.try_recv()?)
}
