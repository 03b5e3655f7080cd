//! Merges the pages of `GET /v1/events` from several nodes into one page that lists each hook once. The cursor is a
//! hook id, so the same cursor is valid on every node. This file does no I/O.

use ankusa_net::types::StatusCode;
use serde_json::Value;

use super::merge::{self, Answer};

/// If several nodes know a hook, the row with the first of these states is shown.
const STATES: [&str; 11] = [
    "dead",
    "waiting",
    "quarantined",
    "delivered",
    "purged",
    "superseded",
    "discarded",
    "expired",
    "duplicate",
    "split",
    "handed_over",
];

pub(super) fn merge(answers: Vec<(String, Answer)>, limit: Option<usize>) -> (StatusCode, Value) {
    let cursors = answers
        .iter()
        .filter_map(|(_, answer)| answer.as_ref().ok()?.1["next"].as_str());
    // The nodes search from the newest id down. Below the highest of their cursors, some node has not searched yet, so
    // the page must end there.
    let mut next = cursors.max().map(String::from);
    let (status, mut page) = merge::merge(merge::EVENTS, answers, None);
    let Some(items) = page.get_mut("items").and_then(Value::as_array_mut) else {
        return (status, page);
    };
    let rank = |row: &Value| {
        STATES
            .iter()
            .position(|state| row["state"] == *state)
            .unwrap_or(STATES.len())
    };
    items.retain(|row| row["id"].as_str() >= next.as_deref());
    items.sort_by(|a, b| (b["id"].as_str(), rank(a)).cmp(&(a["id"].as_str(), rank(b))));
    items.dedup_by(|a, b| a["id"] == b["id"]);
    if let Some(limit) = limit.filter(|limit| items.len() > *limit) {
        items.truncate(limit);
        next = items
            .last()
            .and_then(|row| row["id"].as_str())
            .map(String::from);
    }
    page["next"] = next.into();
    (status, page)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_hook_is_listed_once_and_not_before_every_node_has_searched_that_far() {
        let page = |node: &str, rows: &[(&str, &str)], next: Option<&str>| {
            let items: Vec<_> = rows
                .iter()
                .map(|(id, state)| json!({ "id": id, "state": state }))
                .collect();
            (
                node.to_owned(),
                Ok((StatusCode::OK, json!({ "items": items, "next": next }))),
            )
        };
        let answers = vec![
            page(
                "a",
                &[("9", "delivered"), ("7", "unknown"), ("2", "dead")],
                None,
            ),
            page("b", &[("8", "dead"), ("7", "waiting")], Some("5")),
        ];
        let (_, all) = merge(answers.clone(), Some(10));
        assert_eq!(
            all["items"][2],
            json!({ "id": "7", "state": "waiting", "node": "b" })
        );
        assert_eq!((all["items"].get(3), &all["next"]), (None, &json!("5")));
        assert_eq!(merge(answers, Some(2)).1["next"], "8");
    }
}
