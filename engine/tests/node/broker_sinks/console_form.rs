//! A sink that is entered in the console's form, in Chromium, must reach its real server.

use super::*;

pub(super) struct Form<'a> {
    /// The sink type, as the form offers it.
    pub(super) kind: &'a str,
    /// The addresses for `egress.brokers`, separated by commas.
    pub(super) brokers: &'a str,
    /// What is typed into each field, by the field's name.
    pub(super) fields: Value,
    /// Reads all messages with the server's usual client.
    pub(super) read: &'a dyn Fn() -> Vec<Value>,
}

/// Creates the source `default/s` with the sink `out0`, and then edits and saves it without entering its secrets again.
pub(super) fn enter(node: &Node, kind: &str, fields: &Value) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../drills/console/run");
    let sink = json!({ "admin": format!("http://{}", node.admin), "type": kind, "fields": fields });
    output(Command::new(script).args(["sink-form", &sink.to_string()]));
    assert_eq!(node.get("/v1/tenants/default/sources/s").1["revision"], 2);
}

pub(super) fn check(form: Form<'_>) {
    let settings = format!("{SETTINGS}source_store: {{ type: persistent }}\n");
    let node = Node::start_as(free_port(), &[], &settings, "");
    let brokers = json!(Vec::from_iter(form.brokers.split_terminator(',')));
    let egress = format!("egress: {{ managed_allow: [127.0.0.1], brokers: {brokers},");
    crate::reload::edit(&node, "egress: {", &egress);
    node.reload();
    enter(&node, form.kind, &form.fields);
    let body = json!({ "from": "the form" });
    let id = node.post("default/s", &body);
    wait_delivered(&node, &id);
    message_of(&(form.read)(), &id, &body);
}
