//! `GET /v1/dlq` with the name of a source.

use serde_json::json;

use super::harness::*;

#[test]
fn an_empty_list_has_a_warning_only_if_the_source_is_unknown() {
    let sink = Sink::start(200);
    let node = Node::start(sink.address);
    for (query, warning) in [
        ("source=ap", json!("unknown_source")),
        ("source=app", json!(null)),
        ("source=app&sink=out", json!(null)),
    ] {
        let (status, page) = node.get(&format!("/v1/dlq?{query}"));
        assert_eq!((status, &page["items"]), (200, &json!([])), "{query}");
        assert_eq!(page["warning"], warning, "{query}");
    }
}
