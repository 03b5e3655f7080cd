//! The queries and request bodies that the commands send. Members that are `None` are left out.

use ankusa_api::Names;
use serde::Serialize;
use serde_json::Value;

/// Selects hooks.
#[derive(Clone, Default, PartialEq, Serialize)]
pub(super) struct Filter {
    #[serde(flatten)]
    pub names: Names,
    pub since: Option<u64>,
    pub until: Option<u64>,
    pub died_until: Option<u64>,
    pub delivered_since: Option<u64>,
    pub delivered_until: Option<u64>,
    /// An HTTP status as a number, or a class or cause as a string.
    pub status: Option<Value>,
    pub reason: Option<String>,
    pub event_type: Option<String>,
    pub group: Option<String>,
    pub batch: Option<String>,
    pub state: Option<String>,
    pub outcome: Option<String>,
    #[serde(rename = "where")]
    pub condition: Option<String>,
    pub text: Option<String>,
    pub field: Option<String>,
}

#[derive(Default, Serialize)]
pub(super) struct Query {
    #[serde(flatten)]
    pub filter: Filter,
    /// Hook ids, separated by commas.
    pub id: Option<String>,
    pub key: Option<String>,
    pub details: Option<bool>,
    pub archived: Option<bool>,
    pub purpose: Option<&'static str>,
    pub cursor: Option<String>,
    pub limit: Option<usize>,
}

#[derive(Serialize)]
pub(super) struct PurgeRequest<'a> {
    #[serde(flatten)]
    pub filter: &'a Filter,
    pub ids: Option<&'a [String]>,
    pub all: bool,
    pub only_decisions: Option<bool>,
    pub dry_run: bool,
    pub cursor: Option<String>,
}

#[derive(Clone, Default, Serialize)]
pub(super) struct ReplayRequest {
    #[serde(flatten)]
    pub filter: Filter,
    pub to_source: Option<String>,
    pub to_sink: Option<String>,
    pub skip_decisions: Option<bool>,
    pub kind: &'static str,
    pub ids: Option<Vec<String>>,
    pub per_second: Option<serde_json::Value>,
    pub dry_run: Option<bool>,
}

#[derive(Serialize)]
pub(super) struct ReplayChange {
    pub state: &'static str,
    pub per_second: Option<serde_json::Value>,
}

#[derive(Serialize)]
pub(super) struct SinkChange {
    pub paused: Option<bool>,
    pub retry_now: Option<bool>,
}

impl From<Names> for Filter {
    fn from(names: Names) -> Filter {
        Filter {
            names,
            ..Filter::default()
        }
    }
}

impl From<Filter> for Query {
    fn from(filter: Filter) -> Query {
        Query {
            filter,
            ..Query::default()
        }
    }
}
