#![allow(clippy::unwrap_used)]

use super::merge::{Answer, merge, rule, shares};
use super::*;

fn answer(node: &str, status: u16, body: Value) -> (String, Answer) {
    (
        node.into(),
        Ok((StatusCode::from_u16(status).unwrap(), body)),
    )
}

#[test]
fn the_scope_comes_from_the_query_or_the_header() {
    let (list, config) = (rule(Action::DeadLetters), rule(Action::Config));
    let scope = |query, header, rule| split_scope(query, header, rule).map(|(scope, _)| scope);
    assert_eq!(scope("", false, list), Ok(Scope::Own));
    assert_eq!(scope("", true, list), Ok(Scope::Fleet));
    assert_eq!(scope("", true, config), Ok(Scope::Own));
    assert_eq!(scope("scope=node", true, list), Ok(Scope::Own));
    assert_eq!(scope("node=b", true, config), Ok(Scope::Node("b".into())));
    for query in [
        "scope=all",
        "scope=fleet&node=b",
        "node=../b",
        "node=a&node=b",
    ] {
        assert!(scope(query, false, list).is_err(), "{query}");
    }
    assert!(scope("scope=fleet", false, config).is_err());
}

#[test]
fn rows_are_sorted_and_named_and_a_missing_node_is_reported() {
    let page = |times: &[u64]| {
        let items: Vec<_> = times.iter().map(|at| json!({ "died_at": at })).collect();
        json!({ "items": items, "total": times.len() })
    };
    let answers = vec![
        answer("a", 200, page(&[9, 4, 3])),
        answer("b", 200, page(&[8, 7])),
        answer("c", 200, page(&[1])),
        answer("d", 404, json!({ "error": "unknown_sink" })),
        answer("e", 503, json!({ "error": "starting" })),
        ("f".into(), Err("refused".into())),
    ];
    let rule = rule(Action::DeadLetters).unwrap();
    assert_eq!(json!(shares(rule, &answers, 4)), json!({ "a": 2, "c": 0 }));
    let (status, page) = merge(rule, answers, Some(2));
    let expected = json!({
        "items": [{ "died_at": 9, "node": "a" }, { "died_at": 8, "node": "b" }],
        "next": null,
        "total": 6,
        "scope": {
            "answered": ["a", "b", "c", "d"],
            "unanswered": [
                { "node": "e", "reason": "it answered 503: starting" },
                { "node": "f", "reason": "refused" },
            ],
        },
    });
    assert_eq!((status, page), (StatusCode::OK, expected));
}

#[test]
fn a_search_lists_a_hook_of_the_shared_archive_once() {
    let hook = |id: &str, place: &str| json!({ "id": id, "received_at": 1, "found_in": [place] });
    let answers = vec![
        answer(
            "a",
            200,
            json!({ "items": [hook("1", "archive"), hook("2", "archive")] }),
        ),
        answer(
            "b",
            200,
            json!({ "items": [hook("1", "history"), hook("2", "archive")] }),
        ),
    ];
    let (_, page) = merge(rule(Action::Search).unwrap(), answers, None);
    let rows = page["items"].as_array().unwrap().iter();
    let rows: Vec<_> = rows.map(|row| [&row["id"], &row["node"]]).collect();
    assert_eq!(json!(rows), json!([["2", "a"], ["1", "b"]]));
}

#[test]
fn a_job_runs_while_any_part_does() {
    let job = |id, state, finished_at: Option<u64>| json!({ "id": id, "state": state, "moved": 2, "per_second": 5, "finished_at": finished_at });
    let answers = vec![
        answer(
            "a",
            200,
            json!({ "items": [job("3", "done", Some(1)), job("1", "done", Some(1))] }),
        ),
        answer(
            "b",
            200,
            json!({ "items": [job("3", "running", None), job("2", "done", Some(1))] }),
        ),
    ];
    let (_, page) = merge(rule(Action::ReplayList).unwrap(), answers, Some(2));
    let members = ["state", "moved", "per_second", "finished_at", "nodes"];
    let first = members.map(|name| &page["items"][0][name]);
    assert_eq!(json!(first), json!(["running", 4, 5, null, ["a", "b"]]));
    assert_eq!(page["next"], "2");
}

#[test]
fn a_sink_shows_its_worst_node_and_an_unreadable_answer_is_named() {
    let failing =
        json!({ "breaker": "open", "waiting": 7, "last_failure": "timeout", "last_failure_at": 2 });
    let answers = vec![
        answer("a", 200, json!({ "breaker": "closed", "waiting": 1 })),
        answer("b", 200, failing),
        answer("c", 200, json!({ "waiting": "many" })),
    ];
    let (_, sink) = merge(rule(Action::SinkShow).unwrap(), answers, None);
    let members = ["breaker", "waiting", "last_failure"].map(|name| &sink[name]);
    assert_eq!(json!(members), json!(["open", 8, "timeout"]));
    assert_eq!(sink["scope"]["unanswered"][0]["node"], "c");
}

#[test]
fn a_hook_is_not_reported_absent_without_the_nodes_that_did_not_answer() {
    let answers = vec![
        answer("a", 404, json!({ "error": "not_found" })),
        ("b".into(), Err("refused".into())),
    ];
    let (status, body) = merge(rule(Action::Hook).unwrap(), answers, None);
    assert_eq!(
        (status.as_u16(), &body["scope"]["unanswered"][0]["node"]),
        (404, &json!("b"))
    );
}

#[test]
fn a_source_fails_the_status_only_if_it_is_silent_on_every_node() {
    let silent = |sources: &[&str]| {
        let problems = sources.iter().map(|source| {
            let message = format!("Source {source} has received no hook on this node for 2h.");
            json!({ "severity": "error", "code": "source_silent", "message": message, "id": format!("source_silent:{source}"), "subject": { "name": source } })
        });
        // A list of ten was cut, and may lack any source.
        let total = sources.len() + sources.len() / 10;
        json!({ "healthy": sources.is_empty(), "problems": problems.collect::<Vec<_>>(), "problems_total": total })
    };
    let many = ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"];
    for (other, is_healthy) in [
        (&[][..], true),
        (&["shop"], true),
        (&["pay"], false),
        (&many, false),
    ] {
        let answers = vec![
            answer("a", 200, silent(&["pay"])),
            answer("b", 200, silent(other)),
        ];
        let (_, status) = merge(Rule::Status, answers, None);
        assert_eq!(status["healthy"], is_healthy, "{status}");
    }
}

#[test]
fn problems_of_different_peers_are_kept_and_those_left_out_are_counted() {
    let status = |peers: [&str; 2], total: u64| {
        let problems =
            peers.map(|peer| json!({ "code": "peer_silent", "id": format!("peer_silent:{peer}") }));
        json!({ "problems": problems, "problems_total": total })
    };
    let answers = vec![
        answer("a", 200, status(["c", "d"], 2)),
        answer("b", 200, status(["d", "e"], 7)),
    ];
    let (_, status) = merge(Rule::Status, answers, None);
    assert_eq!(status["problems"][2]["id"], "peer_silent:e");
    assert_eq!(status["problems_total"], 8);
}
