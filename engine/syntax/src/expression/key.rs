//! The rule for the key of a group: a key with a missing part is missing, unless that part has a
//! `default`. Otherwise hooks of another shape would share the remaining parts as their key.

use minijinja::Error;
use minijinja::value::ValueKind;

use super::{Value, convert};

/// What `~` writes for a missing operand. No valid key has a control character.
const GAP: char = '\0';

/// The filters that pick among the items of a list, or count them, and so may be given missing ones.
const PICKING: [&str; 12] = [
    "count",
    "d",
    "default",
    "first",
    "last",
    "length",
    "list",
    "map",
    "reject",
    "rejectattr",
    "select",
    "selectattr",
];

/// Whether the value is missing, or is text with a missing part.
pub fn is_incomplete(value: &Value) -> bool {
    convert::is_missing(value) || value.as_str().is_some_and(|text| text.contains(GAP))
}

/// Like [`is_incomplete`], and also true for a list or map that is empty or has such an item.
fn has_gap(value: &Value) -> bool {
    let Some(object) = value.as_object() else {
        return is_incomplete(value);
    };
    value.len() == Some(0)
        || match value.kind() {
            ValueKind::Map => {
                (object.try_iter_pairs().into_iter().flatten()).any(|(_, item)| has_gap(&item))
            }
            _ => (object.try_iter().into_iter().flatten()).any(|item| has_gap(&item)),
        }
}

/// An operand of `~`.
pub(super) fn text(value: Value) -> Result<Value, Error> {
    match has_gap(&value) {
        true => Ok(Value::from(GAP)),
        false => convert::text(value),
    }
}

/// Applies the filter `name` with `call`, unless an argument is missing.
pub(super) fn filter(
    name: &str,
    mut args: Vec<Value>,
    call: impl FnOnce(Vec<Value>) -> Result<Value, Error>,
) -> Result<Value, Error> {
    let is_missing = match PICKING.contains(&name) {
        true => args.first().is_some_and(is_incomplete),
        false => args.iter().any(has_gap),
    };
    match (is_missing, name) {
        (true, "default" | "d") => args[0] = Value::UNDEFINED,
        (true, _) => return Ok(Value::UNDEFINED),
        (false, _) => {}
    }
    call(args)
}
