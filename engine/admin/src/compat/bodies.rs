//! The response bodies under `compat: reference` that differ from those of the default, *native* API. The *reference*
//! is the Elixir Ankusa, whose client libraries read them. An entry of a list is a native item with renamed members.

use serde::Serialize;
use serde_json::Value;

#[derive(Default, Serialize)]
pub(super) struct Entries<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total: Option<u64>,
    pub entries: Vec<Value>,
}

#[derive(Serialize)]
pub(super) struct AuditPage {
    pub entries: Vec<Value>,
    pub next_cursor: Option<String>,
}

#[derive(Serialize)]
pub(super) struct Deleted {
    pub deleted: u64,
    pub bytes: u64,
    /// The reference has this member. It is always null here.
    pub unarchived: (),
    pub more: bool,
}

#[derive(Serialize)]
pub(super) struct Jobs {
    pub replays: Vec<Job>,
}

#[derive(Serialize)]
pub(super) struct Job {
    pub filter: Value,
    pub rate: u16,
    pub created_at: u64,
    // The node does not track `max_lag_ms`, `delivered` and `dead`. They are 0, because typed clients require numbers.
    pub max_lag_ms: u64,
    pub delivered: u64,
    pub dead: u64,
    pub id: String,
    pub kind: String,
    pub state: String,
    pub scanned: u64,
    pub moved: u64,
    pub skipped: u64,
    pub updated_at: u64,
    pub finished_at: Option<u64>,
    pub error: Option<String>,
}
