//! Generates `openapi.json` from the route table and the response types. Compiled only for tests:
//! the binary embeds the generated file.
#![allow(clippy::unwrap_used)]

mod fleet;
mod operations;
mod recorded;

use schemars::Schema;
use schemars::generate::{SchemaGenerator, SchemaSettings};
use schemars::transform::RecursiveTransform;
use serde_json::{Map, Value, json};

use self::operations::{Operation, operation, parameter};
use super::routes::{ROUTES, Route};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/openapi.json");

#[test]
fn openapi_json_is_up_to_date() {
    let generated = format!("{:#}\n", document());
    if std::env::var_os("UPDATE_OPENAPI").is_some() {
        return std::fs::write(FILE, generated).unwrap();
    }
    assert!(
        generated == super::OPENAPI,
        "{FILE} is out of date; run `UPDATE_OPENAPI=1 drills/test admin openapi`"
    );
}

fn document() -> Value {
    let settings = SchemaSettings::draft2020_12().for_serialize();
    let mut schemas = settings
        .with(|settings| settings.definitions_path = "/components/schemas".into())
        .with_transform(RecursiveTransform(simplify))
        .into_generator();
    let mut paths = json!({});
    for route in ROUTES {
        paths[route.path][route.method.to_lowercase()] = describe(route, &mut schemas);
    }
    // The schemas are sorted below, so that the order in which types are first used does not change the file.
    let members = fleet::members(&mut schemas);
    let mut schemas = schemas.take_definitions(true);
    fleet::add_members(&mut schemas, members);
    schemas.sort_keys();
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "ankusa administration",
            "version": "1",
            "description": "The admin API. Unknown query parameters and body fields are rejected. \
                Times are milliseconds since 1970. With wal.type none, all changes and all routes \
                that read stored state return 409 wal_disabled.",
        },
        "security": [{ "token": [] }],
        "paths": paths,
        "components": {
            "securitySchemes": { "token": {
                "type": "http",
                "scheme": "bearer",
                "description": "`admin.token`, `admin.read_token`, a token of `admin.credentials`, or a JWT of \
                    `admin.oidc`. Required only if `admin.token` is set. `x-role` is the lowest role that may \
                    call an operation, and `x-tenant-rule` applies to a caller that is limited to tenants.",
            }},
            "schemas": schemas,
        },
    })
}

fn describe(route: &Route, schemas: &mut SchemaGenerator) -> Value {
    let Operation {
        summary,
        description,
        required,
        responses,
    } = operation(route.action);
    let mut json = json!({ "summary": summary });
    json["x-role"] = route.role.word().into();
    json["x-tenant-rule"] = format!("{:?}", route.tenants).into();
    if let Some(description) = description {
        json["description"] = description.into();
    }
    let in_path = route
        .path
        .split('/')
        .filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let in_path = in_path.map(|name| json!({ "name": name, "in": "path", "required": true, "schema": operations::name() }));
    let in_query = route.query.iter().map(|name| {
        let mut schema = parameter(route.action, name);
        let description = schema.as_object_mut().unwrap().shift_remove("description");
        let mut json = json!({ "name": name, "in": "query", "schema": schema });
        if required.contains(name) {
            json["required"] = true.into();
        }
        if let Some(description) = description {
            json["description"] = description;
        }
        json
    });
    let parameters: Vec<_> = in_path
        .chain(in_query)
        .chain(fleet::parameters(route))
        .collect();
    if !parameters.is_empty() {
        json["parameters"] = parameters.into();
    }
    if !route.body().is_empty() {
        let members = route
            .body()
            .iter()
            .map(|name| (name.to_string(), parameter(route.action, name)));
        let members: Map<_, _> = members.collect();
        let mut schema =
            json!({ "type": "object", "additionalProperties": false, "properties": members });
        match required {
            [] => {}
            [operations::ANY_MEMBER] => schema["minProperties"] = 1.into(),
            names => schema["required"] = names.into(),
        }
        json["requestBody"] =
            json!({ "required": true, "content": { "application/json": { "schema": schema } } });
    }
    for response in responses {
        let described = &mut json["responses"][response.status];
        *described = json!({ "description": response.description });
        if let Some((media_type, schema)) = response.body {
            described["content"][media_type] = json!({ "schema": schema(schemas) });
        }
    }
    json
}

/// Removes the keywords that the derive adds for deserialization and for Rust's integer types, and joins the wrapped
/// lines of descriptions.
fn simplify(schema: &mut Schema) {
    let required = schema
        .get("required")
        .and_then(Value::as_array)
        .cloned()
        .unwrap_or_default();
    let members = schema.get_mut("properties").and_then(Value::as_object_mut);
    for (name, member) in members.into_iter().flatten() {
        // With `serde(default)`, every member has a `default` in its schema, except those that are omitted when they
        // are `None`. Such a member is never null in a response, so null is removed from its type.
        let Some(member) = member.as_object_mut() else {
            continue;
        };
        if member.shift_remove("default").is_none() && !required.iter().any(|own| own == name) {
            remove_null(member);
        }
    }
    let Some(schema) = schema.as_object_mut() else {
        return;
    };
    schema.retain(|key, _| !matches!(key.as_str(), "format" | "minimum" | "maximum"));
    if let Some(Value::String(text)) = schema.get_mut("description") {
        *text = text.replace('\n', " ");
    }
    let is_nullable = schema.get("type").is_some_and(Value::is_array);
    if let Some(Value::Array(names)) = schema.get_mut("enum") {
        names.extend(is_nullable.then_some(Value::Null));
    }
}

fn remove_null(schema: &mut Map<String, Value>) {
    if let Some(types) = schema.get_mut("type").filter(|types| types.is_array()) {
        *types = types[0].take();
    }
    if let Some(mut choices) = schema.shift_remove("anyOf") {
        schema.append(choices[0].as_object_mut().unwrap());
    }
}
