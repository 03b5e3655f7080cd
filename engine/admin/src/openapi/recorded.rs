//! Checks that the response types still have every member that a node has returned, with its type.
//!
//! Each line of the fixture is a method, a path, a status and the members of the recorded responses,
//! with their JSON types in place of values. New members and routes need no entry.

use serde_json::Value;

const RECORDED: &str = include_str!("../../../tests/fixtures/admin-responses.txt");

#[test]
fn recorded_members_keep_their_types() {
    assert_eq!(incompatibilities(&super::document()), [""; 0]);
}

#[test]
fn only_a_removed_or_retyped_member_is_incompatible() {
    let with_version = |name: &str, json_type: &str| {
        let mut document = super::document();
        let members = &mut document["components"]["schemas"]["Health"]["properties"];
        members.as_object_mut().unwrap().remove("version");
        members[name]["type"] = json_type.into();
        members["added"]["type"] = "string".into();
        incompatibilities(&document)
    };
    assert_eq!(with_version("version", "string"), [""; 0]);
    assert_eq!(
        with_version("release", "string"),
        ["GET /health 200 .version is missing"]
    );
    assert_eq!(
        with_version("version", "integer"),
        ["GET /health 200 .version cannot be string"]
    );
}

fn incompatibilities(document: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for line in RECORDED.lines() {
        let parts: Vec<_> = line.splitn(4, ' ').collect();
        let (method, path, status) = (parts[0], parts[1], parts[2]);
        let response = &document["paths"][path][method.to_lowercase()]["responses"][status];
        let schema = &response["content"]["application/json"]["schema"];
        let recorded = serde_json::from_str(parts[3]).unwrap();
        check(
            document,
            schema,
            &recorded,
            &format!("{method} {path} {status} "),
            &mut found,
        );
    }
    found
}

/// Adds to `found` each way in which `schema` does not allow the `recorded` form. That form is an object, an array with
/// one item, or a list of types such as `integer|null`. The member `?` marks an object that can be null, and `*` stands
/// for all members of a map.
fn check(document: &Value, schema: &Value, recorded: &Value, at: &str, found: &mut Vec<String>) {
    if schema.is_null() {
        return found.push(format!("{at} is missing"));
    }
    let choices = schema["anyOf"]
        .as_array()
        .map_or(vec![schema], |all| all.iter().collect());
    let resolve = |link: &Value| document.pointer(&link.as_str()?[1..]);
    let choices: Vec<_> = choices
        .into_iter()
        .map(|own| resolve(&own["$ref"]).unwrap_or(own))
        .collect();
    let allows = |schema: &Value, name: &str| match &schema["type"] {
        Value::Array(types) => types
            .iter()
            .any(|own| own == name || own == "number" && name == "integer"),
        own => own == name,
    };
    let types = match recorded {
        Value::Object(members) if members.contains_key("?") => "object|null",
        Value::Object(_) => "object",
        Value::Array(_) => "array",
        types => types.as_str().unwrap(),
    };
    for name in types.split('|').filter(|name| *name != "any") {
        if !choices.iter().any(|schema| allows(schema, name)) {
            return found.push(format!("{at} cannot be {name}"));
        }
    }
    for item in recorded.as_array().into_iter().flatten() {
        check(
            document,
            &choices[0]["items"],
            item,
            &format!("{at}[]"),
            found,
        );
    }
    for (name, member) in recorded.as_object().into_iter().flatten() {
        let schema = match name.as_str() {
            "?" => continue,
            "*" => &choices[0]["additionalProperties"],
            _ => &choices[0]["properties"][name],
        };
        check(document, schema, member, &format!("{at}.{name}"), found);
    }
}
