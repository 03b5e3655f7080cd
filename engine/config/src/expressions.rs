//! Redacts expressions for readers who may not see secrets. Pure.
//!
//! An expression cannot read a variable or a file, so a key that it sends or compares is written in it as a string.
//! Nothing shows which strings are secret, so an expression that has any string is redacted as a whole.

use serde_json::Value;

use super::key::Kind;
use super::{REDACTED, table};
use crate::areas::routing::EXPRESSION;

/// Redacts the expressions in `value`, which is the setting at `path`, such as `sources.pay.sinks[0]`. The path of
/// the whole configuration is empty.
pub fn redact_expressions(path: &str, value: &mut Value) {
    let mut pattern = String::new();
    for part in path.split_terminator('.') {
        pattern = match part.split_once('[') {
            Some((list, _)) => table::item(&pattern_of_child(&pattern, list)),
            None => pattern_of_child(&pattern, part),
        };
    }
    redact_at(&pattern, value);
}

/// The path in the key table, where `*` stands for a name that the user has chosen.
fn pattern_of_child(parent: &str, name: &str) -> String {
    match table::children(parent).contains(&name) {
        true => table::join(parent, name),
        false => table::join(parent, "*"),
    }
}

fn redact_at(pattern: &str, value: &mut Value) {
    let kind = table::row(pattern).map(|key| key.kind);
    let is_expression = matches!(kind, Some(Kind::Text(rule)) if std::ptr::eq(rule, &EXPRESSION));
    match value {
        Value::Object(members) => {
            for (name, member) in members {
                redact_at(&pattern_of_child(pattern, name), member);
            }
        }
        Value::Array(items) => {
            for item in items {
                redact_at(&table::item(pattern), item);
            }
        }
        Value::String(text) if is_expression && text.contains(['"', '\'']) => {
            *text = REDACTED.into();
        }
        _ => {}
    }
}
