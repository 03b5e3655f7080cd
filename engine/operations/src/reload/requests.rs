//! Reload requests whose senders wait for the result.
//!
//! A sender queues a request and then wakes the main thread as SIGHUP does. The main thread takes
//! the queue before it reads the file, so a result always covers the edits made before the request.

use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ankusa_cores::Event;
use ankusa_ring::lock;
use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use signal_hook::consts::SIGHUP;

/// How long a sender waits. It allows for a reload that is already in progress, followed by the sender's own.
pub const TIMEOUT: Duration = Duration::from_secs(50);
const QUEUED_MAX: usize = 64;

/// The result of a reload that was applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[schemars(rename = "Reload")]
#[serde(default)]
pub struct Report {
    /// `node.name` of the node that reloaded.
    pub instance: String,
    /// The absolute path of the file that the node read, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// The SHA-256 of that file as the node sees it, in hexadecimal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_sha256: Option<String>,
    /// The keys whose new values are in effect.
    pub changed: Vec<String>,
    /// `changed` as text, with added and removed sources and sinks named once.
    pub summary: String,
    /// The keys whose values in the file are not in effect.
    pub restart_needed: Vec<String>,
    /// The settings because of which a replacement host would miss hooks until the restart.
    pub replacement_unsafe: Vec<String>,
    /// The stores that keep their old credentials, because the new ones have not worked yet. Absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub credentials_pending: Vec<String>,
    /// Warnings about the file, and about removed sinks that have a backlog.
    pub warnings: Vec<String>,
}

/// The SHA-256 of a file in hexadecimal, or `None` if it is not a readable regular file. Blocks.
pub fn file_sha256(file: &Path) -> Option<String> {
    let bytes = file.is_file().then(|| std::fs::read(file).ok())??;
    Some(hex::encode(digest(&SHA256, &bytes)))
}

/// Why a requested reload was not applied, or is not known to be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum ReloadError {
    /// The new configuration is invalid or cannot be applied. The text says why.
    #[error("reload refused; the old configuration stays in effect:\n{0}")]
    Refused(String),
    /// The node is starting or stopping.
    #[error("the node is starting or stopping, and did not reload")]
    NotServing,
    /// The queue of requests is full.
    #[error("too many reloads are waiting")]
    Busy,
    /// No result arrived within [`TIMEOUT`]. The reload may still be applied.
    #[error("the reload did not finish in time; check the node's log")]
    Timeout,
}

/// What the sender of a request receives.
pub type Outcome = Result<Report, ReloadError>;

/// The queue of a node's reload requests. It holds `None` while the node does not serve.
#[derive(Clone, Default)]
pub struct Requests(Arc<Mutex<Option<Vec<SyncSender<Outcome>>>>>);

impl Requests {
    /// Requests a reload. The receiver is disconnected if the node stops first.
    pub fn submit(&self, events: &Sender<Event>) -> Result<Receiver<Outcome>, ReloadError> {
        let (sender, receiver) = sync_channel(1);
        match lock(&self.0).as_mut() {
            None => return Err(ReloadError::NotServing),
            Some(queued) if queued.len() >= QUEUED_MAX => return Err(ReloadError::Busy),
            Some(queued) => queued.push(sender),
        }
        events
            .send(Event::Signal(SIGHUP))
            .map_err(|_| ReloadError::NotServing)?;
        Ok(receiver)
    }

    /// Accepts requests from now on.
    pub fn open(&self) {
        lock(&self.0).get_or_insert_default();
    }

    /// Refuses requests from now on, including the queued ones.
    pub fn close(&self) {
        *lock(&self.0) = None;
    }

    /// Removes and returns the queued requests, which the next reload must answer.
    pub fn take(&self) -> Vec<SyncSender<Outcome>> {
        lock(&self.0)
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default()
    }
}
