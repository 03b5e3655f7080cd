//! Generates the JSON Schema of the configuration file and the reference page from the key table.
//!
//! The schema is an aid for editors. The validator is authoritative, and only it checks rules between keys.
//! The schema also accepts a number as a string with a unit or a `${…}`, and accepts a YAML number or boolean
//! where a string is expected.

use std::fmt::Write as _;

use serde_json::{Map, Value, json};

use super::key::{Fallback, Key, Kind, Unit};
use super::table::{children, join, row, rows, spoken};

/// The JSON Schema, draft 2020-12.
pub fn json_schema() -> Value {
    let mut schema = object("");
    schema["$schema"] = json!("https://json-schema.org/draft/2020-12/schema");
    schema["patternProperties"] = json!({ "^x-": {} });
    schema["title"] = json!("ankusa.yml");
    schema
}

fn object(pattern: &str) -> Value {
    let mut properties = Map::new();
    let mut required = Vec::new();
    let mut schema = json!({ "type": "object" });
    for name in children(pattern) {
        let child = join(pattern, name);
        if name == "*" {
            schema["propertyNames"] = json!({ "pattern": super::text::NAME.pattern });
            schema["additionalProperties"] = match row(&child).map(|key| key.kind) {
                Some(Kind::Text(_)) => property(&child),
                _ => object(&child),
            };
            return schema;
        }
        properties.insert(name.to_string(), property(&child));
        // A key that is required only for some types is left to the validator.
        if row(&child)
            .is_some_and(|k| matches!(k.fallback, Fallback::Required) && k.types.is_empty())
        {
            required.push(json!(name));
        }
    }
    schema["properties"] = Value::Object(properties);
    schema["additionalProperties"] = json!(false);
    // A provider preset supplies `verify` and its `type`.
    if pattern == "sources.*" {
        required.retain(|name| name != "verify");
        schema["if"] = json!({ "required": ["provider"] });
        schema["else"] =
            json!({ "required": ["verify"], "properties": { "verify": { "required": ["type"] } } });
    } else if pattern == "sources.*.verify" {
        required.clear();
    }
    if !required.is_empty() {
        schema["required"] = Value::Array(required);
    }
    schema
}

fn property(pattern: &str) -> Value {
    let Some(key) = row(pattern) else {
        return object(pattern);
    };
    let scalar = json!(["string", "number", "boolean"]);
    let secret = json!({ "type": scalar, "minLength": 1 });
    let reference = json!({ "type": "string", "pattern": "\\$\\{" });
    let mut schema = match key.kind {
        Kind::Int(min, max, unit) => {
            let number = json!({ "type": "integer", "minimum": min, "maximum": max });
            let text = match unit {
                _ if key.has_auto => format!("^[0-9_]+$|{}", any_case(&["auto"])),
                Unit::Of(_) => "^[0-9_]+$|\\$\\{".to_string(),
                _ => "^[0-9][0-9_. A-Za-z%]*$|\\$\\{".to_string(),
            };
            json!({ "anyOf": [number, { "type": "string", "pattern": text }] })
        }
        Kind::Bool => {
            let text = any_case(&["true", "false", "yes", "no", "on", "off"]);
            json!({ "anyOf": [{ "type": "boolean" }, { "type": "string", "pattern": text }] })
        }
        Kind::Word(words) => {
            json!({ "anyOf": [{ "enum": &*words }, { "type": "string", "pattern": any_case(&words) }] })
        }
        Kind::Text(rule) if rule.pattern.is_empty() => json!({ "type": scalar }),
        Kind::Text(rule) => {
            json!({ "anyOf": [{ "type": scalar, "pattern": rule.pattern }, reference] })
        }
        Kind::Secret => secret,
        Kind::Secrets => json!({ "anyOf": [
            secret, { "type": "array", "items": secret, "minItems": 1, "maxItems": 8 },
        ] }),
        Kind::Texts(_) => {
            json!({ "anyOf": [{ "type": scalar }, { "type": "array", "items": { "type": scalar } }] })
        }
        Kind::Pairs(_) => {
            json!({ "type": "object", "additionalProperties": { "type": scalar } })
        }
        Kind::Cores => json!({ "anyOf": [
            { "const": "all" }, { "type": "integer", "minimum": 1, "maximum": 1024 },
            { "type": "string", "pattern": "^[1-9][0-9_]*$" },
            { "type": "array", "items": { "type": "integer", "minimum": 0, "maximum": 1023 }, "minItems": 1, "uniqueItems": true }, reference,
        ] }),
        Kind::Map(None) => {
            let mut schema = object(pattern);
            // The value of `type` may stand for the whole map.
            if let Some(Kind::Word(words)) = row(&join(pattern, "type")).map(|key| key.kind) {
                schema["type"] = json!(["object", "string"]);
                schema["pattern"] = json!(any_case(&words));
            }
            schema
        }
        Kind::Map(Some(name)) => {
            json!({ "anyOf": [property(&join(pattern, name)), object(pattern)] })
        }
        Kind::List(min, max) => {
            json!({ "type": "array", "minItems": min, "maxItems": max, "items": object(&super::table::item(pattern)) })
        }
    };
    schema["description"] = json!(key.doc);
    if let (Fallback::Value(text), false) = (key.fallback, key.hidden()) {
        schema["default"] = match key.read(&super::expand::Given::plain(text)) {
            Ok(super::key::Data::Int(n)) => json!(n),
            Ok(super::key::Data::Bool(on)) => json!(on),
            _ => json!(text),
        };
    }
    schema
}

/// A pattern that matches these words in any letter case, or a `${…}`.
fn any_case(words: &[&str]) -> String {
    let letter = |c: char| match c {
        '-' | '_' => "[-_]?".to_string(),
        _ => format!("[{}{}]", c.to_ascii_lowercase(), c.to_ascii_uppercase()),
    };
    let words: Vec<String> = words
        .iter()
        .map(|word| word.chars().map(letter).collect())
        .collect();
    format!("^({})$|\\$\\{{", words.join("|"))
}

/// The reference page, `docs/reference/configuration.md`.
pub fn reference() -> String {
    let mut out = String::from(HEAD);
    let mut area = "";
    let mut keys = Vec::from_iter(rows());
    let sections = Vec::from_iter(keys.iter().map(|key| section(key.path)));
    keys.sort_by_key(|key| sections.iter().position(|own| *own == section(key.path)));
    for key in &keys {
        let first_alike = keys.iter().find(|other| other.doc == key.doc);
        let here = section(key.path);
        if here != area {
            area = here;
            let _ = write!(
                out,
                "\n## `{}`\n\n| Key | Default | Allowed | Description |\n|---|---|---|---|\n",
                spoken(area)
            );
        }
        let _ = writeln!(
            out,
            "| `{}` | {} | {} | {} |",
            spoken(key.path),
            fallback(key),
            allowed(key),
            about(key, first_alike.map_or(key.path, |first| first.path))
        );
    }
    out
}

const HEAD: &str = include_str!("reference_intro.md");

/// The section of the reference page that lists a key.
fn section(path: &'static str) -> &'static str {
    for long in ["sources.*.verify", "sources.*.sinks", "sources.*"] {
        if path
            .strip_prefix(long)
            .is_some_and(|rest| rest.starts_with('.'))
        {
            return long;
        }
    }
    path.split('.').next().unwrap_or(path)
}

fn fallback(key: &Key) -> String {
    match key.fallback {
        Fallback::Required => "required".into(),
        Fallback::Absent => "–".into(),
        Fallback::Computed(what) => what.replace('<', "\\<"),
        Fallback::Value("") => "empty".into(),
        Fallback::Value(text) => match (key.kind, key.read(&super::expand::Given::plain(text))) {
            (Kind::Int(_, _, unit), Ok(super::key::Data::Int(n))) => match unit.short(n) {
                Some(short) => format!("`{n}` ({short})"),
                None => format!("`{n}`"),
            },
            _ => format!("`{text}`"),
        },
    }
}

fn allowed(key: &Key) -> String {
    match key.kind {
        Kind::Word(words) => words
            .iter()
            .map(|w| format!("`{w}`"))
            .collect::<Vec<_>>()
            .join(", "),
        Kind::Map(Some(name)) => format!("a map, or the value of its `{name}`"),
        Kind::List(min, max) => format!("a list of {min} to {max}"),
        Kind::Texts(rule) => format!("a list; each {}", rule.want),
        Kind::Pairs(_) => "a map of names to strings".into(),
        Kind::Int(min, max, unit) if !key.has_auto => {
            unit.short_range(min, max).unwrap_or_else(|| key.range())
        }
        _ => key.range(),
    }
}

/// `first_alike` is the first key with the same description. The others refer to it, unless that is longer.
fn about(key: &Key, first_alike: &str) -> String {
    let mut text = format!("As for `{}`.", spoken(first_alike));
    if first_alike == key.path || key.doc.len() <= text.len() {
        text = key.doc.to_string();
    }
    if !key.types.is_empty() {
        let types: Vec<_> = key.types.iter().map(|t| format!("`{t}`")).collect();
        let _ = write!(text, " For {}.", types.join(", "));
    }
    if key.live {
        text.push_str(" *live*");
    }
    text.replace('|', "\\|")
}
