//! What a fleet adds to the routes. The merge adds these members to the JSON of the response types.

use ankusa_api::{NodeStatus, Scope};
use schemars::SchemaGenerator;
use serde_json::{Map, Value, json};

use crate::fleet::rule;
use crate::routes::{Action, Route};

/// A member, its schema, and the types that can have it.
type Member = (&'static str, Value, &'static [&'static str]);

pub(super) fn parameters(route: &Route) -> Vec<Value> {
    let parameter = |name, schema, description| json!({ "name": name, "in": "query", "schema": schema, "description": description });
    match rule(route.action) {
        None if route.action != Action::Settle => Vec::new(),
        _ => vec![
            parameter(
                "scope",
                json!({ "enum": ["node", "fleet"], "default": "node" }),
                "With `fleet.shared`, `fleet` merges the responses of all nodes.",
            ),
            parameter(
                "node",
                super::operations::node_id(),
                "Forwards the request to the node with this id. Not allowed with `scope=fleet`.",
            ),
        ],
    }
}

#[rustfmt::skip]
pub(super) fn members(schemas: &mut SchemaGenerator) -> Vec<Member> {
    let ids = |description: &str| json!({ "type": "array", "items": { "type": "string" }, "description": description });
    vec![
        ("scope", schemas.subschema_for::<Scope>().into(), &[
            "Audit", "Cancellation", "DeadLetterCauses", "DeadLetterPurge", "DeadLetters", "DryRun", "Erasure", "Error", "Events", "History", "Hook", "HookHistory",
            "Preview", "Quarantine", "QuarantinePurge", "Quarantined", "Replay", "Replays", "Search", "Sink", "Status",
            "Report", "Tenants", "Timeline", "Traffic", "Waiting",
        ]),
        ("node", json!({ "type": "string", "description": "With `scope=fleet`: the node that this comes from." }), &[
            "AuditRow", "DeadLetter", "Event", "HistoryEvent", "Hook", "HookHistory", "Preview", "Problem", "Quarantined", "SinkStatus",
            "WaitingDelivery",
        ]),
        ("nodes", ids("With `scope=fleet`: the nodes whose counts are included."), &[
            "Cancellation", "DeadLetterCause", "DeadLetterPurge", "DryRun", "Erasure", "QuarantinePurge", "Replay", "ReportSource", "Sink", "Tenant", "Timeline",
        ]),
        ("nodes", json!({ "type": "array", "items": schemas.subschema_for::<NodeStatus>() }), &["Status"]),
        ("not_applied", ids("After a change with `fleet.shared`: the nodes that have not applied it yet."), &[
            "Sink", "Source", "RateLimit", "Settled",
        ]),
    ]
}

pub(super) fn add_members(schemas: &mut Map<String, Value>, members: Vec<Member>) {
    for (member, schema, types) in members {
        for name in types {
            assert!(
                schemas.contains_key(*name),
                "no type {name} in {:?}",
                schemas.keys().collect::<Vec<_>>()
            );
            schemas[*name]["properties"][member] = schema.clone();
        }
    }
}
