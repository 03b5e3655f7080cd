//! `compat: reference`: members that typed client libraries refuse to decode if they are null.

use serde_json::json;

use super::harness::*;

#[test]
fn replay_jobs_and_audit_entries_have_no_null_where_a_value_is_required() {
    let sink = Sink::start(422);
    let settings = "compat: reference\nwal: { segment_bytes: 2 MiB }\n";
    let node = Node::start_as(sink.address, &[], settings, "");
    node.post("app", &json!({}));
    node.until("a dead letter", || node.get("/v1/dlq").1["total"] == 1);

    let (status, job) = node.order("POST", "/v1/replays", &json!({ "kind": "dlq" }));
    assert_eq!(status, 202, "{job}");
    for key in [
        "rate",
        "max_lag_ms",
        "created_at",
        "updated_at",
        "moved",
        "scanned",
        "skipped",
        "delivered",
        "dead",
    ] {
        assert!(job[key].is_u64(), "{key} in {job}");
    }

    node.until("the audit trail", || node.get("/v1/audit").0 == 200);
    let entry = &node.get("/v1/audit").1["entries"][0];
    for key in [
        "at",
        "actor",
        "remote_ip",
        "action",
        "resource",
        "before_hash",
        "after_hash",
        "request_id",
        "result",
    ] {
        assert!(entry[key].is_string(), "{key} in {entry}");
    }
}
