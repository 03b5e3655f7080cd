//! What a tenant's team can do with its own credentials, and what it cannot reach.

use super::super::commands::expect;
use super::access::{add_credentials, ask, get};
use super::*;

#[test]
fn managed_sources_have_their_own_egress_list() {
    let sink = Sink::start(200);
    let node = Node::start_as(
        sink.address,
        &[],
        "source_store: { type: persistent }\n",
        "",
    );
    add_credentials(&node);
    let create = |name: &str| {
        let sinks = json!([{ "name": "out", "type": "http", "url": format!("http://{}/", sink.address), "allow_unsigned": true }]);
        let source = json!({ "name": name, "verify": { "type": "none" }, "sinks": sinks });
        ask(
            &node,
            "acme-admin",
            "POST /v1/tenants/acme/sources",
            &source,
        )
    };
    let until_history = |id: &str, part: &str| {
        node.until(part, || {
            get(&node, "root", &format!("/v1/hooks/{id}/history"))
                .1
                .to_string()
                .contains(part)
        });
    };
    assert_eq!(create("pay").0, 201);
    until_history(&node.post("acme/pay", &json!({})), "\"delivered\"");
    for command in ["check-config", "status"] {
        expect(&node, command, 0, &["Set egress.managed_allow"]);
    }

    edit(&node, "egress: {", "egress: { managed_allow: [],");
    expect(&node, "reload", 0, &["egress.managed_allow"]);
    assert!(!expect(&node, "status", 0, &[]).contains("managed_allow"));
    let (status, answer) = create("other");
    assert!(
        status == 400 && answer.to_string().contains("egress.managed_allow"),
        "{answer}"
    );
    let refused = node.post("acme/pay", &json!({}));
    until_history(&refused, "egress_refused");
    until_history(&node.post("app", &json!({})), "\"delivered\"");

    edit(&node, "managed_allow: []", "managed_allow: [127.0.0.1/32]");
    expect(&node, "reload", 0, &[]);
    until_history(&node.post("acme/pay", &json!({})), "\"delivered\"");
}
