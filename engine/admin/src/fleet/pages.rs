//! Pages through a route on all nodes. The cursor holds one cursor for each node that has more.
//!
//! A node's cursor is opaque. If only some of its rows fit on the page, the node is asked again for
//! just that many, which gives the cursor after them.

use std::collections::BTreeMap;

use ankusa_net::types::StatusCode;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde_json::{Map, Value};

use super::ask::{Asker, Question};
use super::merge::{self, Rule};
use crate::input::{LIMIT_DEFAULT, invalid};
use crate::reply::{self, Refused};

/// The cursor of each node that has more rows, by node id. `None` stands for the node's first page.
type Cursors = BTreeMap<String, Option<String>>;

/// Returns the page size of the question, or `None` if `limit` is not a number. Every node then refuses the
/// question.
pub(super) fn limit(question: &Question) -> Option<usize> {
    (question.query.get("limit")).map_or(Some(LIMIT_DEFAULT), |text| text.parse().ok())
}

fn decode(text: &str) -> Option<Cursors> {
    let cursors: Cursors =
        serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(text).ok()?).ok()?;
    (1..=10_000).contains(&cursors.len()).then_some(cursors)
}

pub(super) async fn next(
    asker: &Asker<'_>,
    rule: Rule,
    nodes: Vec<String>,
    mut question: Question,
    mut body: Map<String, Value>,
) -> Result<(StatusCode, Value), Refused> {
    let in_query = question.query.remove("cursor").map(Value::from);
    let mut cursors = match in_query.or(body.remove("cursor")) {
        Some(text) => text
            .as_str()
            .and_then(decode)
            .ok_or_else(|| invalid("cursor"))?,
        None => nodes.into_iter().map(|node| (node, None)).collect(),
    };
    let of_node = |node: &String, cursor: &Option<String>, limit: Option<usize>| {
        let (mut question, cursor) = (question.clone(), cursor.clone());
        if question.method == "GET" {
            question
                .query
                .extend(cursor.map(|text| ("cursor".into(), text)));
            question
                .query
                .extend(limit.map(|n| ("limit".into(), n.to_string())));
        } else {
            let mut body = body.clone();
            body.extend(cursor.map(|text| ("cursor".into(), text.into())));
            question.body = reply::encode(&body).into();
        }
        (node.clone(), question)
    };
    let first = cursors
        .iter()
        .map(|(node, cursor)| of_node(node, cursor, None));
    let mut answers = asker.ask(first).await;
    let shares = merge::shares(rule, &answers, limit(&question).unwrap_or(LIMIT_DEFAULT));
    let cut = shares.iter().filter(|(_, count)| **count > 0);
    let again = cut.map(|(node, count)| of_node(node, &cursors[node], Some(*count)));
    let mut again: BTreeMap<_, _> = asker.ask(again).await.into_iter().collect();
    for (node, answer) in &mut answers {
        if let Some(shorter) = again.remove(node) {
            *answer = shorter;
        }
        match answer {
            Ok((_, page)) if shares.get(node) == Some(&0) => {
                page["items"] = Value::Array(Vec::new())
            }
            Ok((status, page)) if status.is_success() && page["next"].is_string() => {
                cursors.insert(node.clone(), page["next"].as_str().map(String::from));
            }
            // The node has no more rows, or has not answered. Either way, later pages do not ask it. If it has not
            // answered, this page lists it in `scope.unanswered`.
            _ => drop(cursors.remove(node)),
        }
    }
    let (status, mut page) = merge::merge(rule, asker.correct_unanswered(answers), None);
    if status.is_success() {
        let next = BASE64_URL_SAFE_NO_PAD.encode(reply::encode(&cursors));
        page["next"] = (!cursors.is_empty()).then_some(next).into();
    }
    Ok((status, page))
}
