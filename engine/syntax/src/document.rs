//! Parses a JSON body whose signature covers selected members rather than its bytes.
//!
//! A repeated member name is an error: the verifier and the consumer could otherwise read different
//! values. The parse does not yield, so its input is limited. Pure.

use std::cell::Cell;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::JsonPath;

/// The largest body that is parsed.
pub const BYTES_MAX: usize = 2 << 20;

/// The most JSON values in such a body, and the most fields in a form that is verified.
pub const VALUES_MAX: usize = 16_384;

/// Returns `None` if the body is not JSON, repeats a name or exceeds a limit.
pub fn parse(body: &[u8]) -> Option<Value> {
    parse_counting(body, &Cell::new(0))
}

/// As [`parse`]. Adds the values that it reads to `count`, which shows whether there were too many.
pub fn parse_counting(body: &[u8], count: &Cell<usize>) -> Option<Value> {
    if body.len() > BYTES_MAX {
        return None;
    }
    let mut input = serde_json::Deserializer::from_slice(body);
    let value = Strict(count).deserialize(&mut input).ok()?;
    input.end().ok().map(|()| value)
}

/// Returns the value at `path`.
pub fn find<'a>(root: &'a Value, path: &JsonPath) -> Option<&'a Value> {
    let mut segments = (0..).map_while(|depth| path.segment(depth));
    segments.try_fold(root, |value, segment| match value {
        Value::Array(items) => items.get(usize::try_from(segment.element?).ok()?),
        _ => value.get(std::str::from_utf8(&segment.name).ok()?),
    })
}

/// Returns the value at `path`, creating it as null along with its parents. Returns `None` if a
/// scalar is in the way.
pub fn entry<'a>(root: &'a mut Value, path: &JsonPath) -> Option<&'a mut Value> {
    let mut segments = (0..).map_while(|depth| path.segment(depth));
    segments.try_fold(root, |value, segment| {
        let index = segment
            .element
            .filter(|index| *index < VALUES_MAX as u64)
            .map(|index| index as usize);
        if value.is_null() {
            *value = if index.is_some() {
                Value::Array(Vec::new())
            } else {
                Value::Object(Map::new())
            };
        }
        match value {
            Value::Array(items) => {
                items.resize(items.len().max(index? + 1), Value::Null);
                items.get_mut(index?)
            }
            Value::Object(members) => Some(
                members
                    .entry(std::str::from_utf8(&segment.name).ok()?)
                    .or_insert(Value::Null),
            ),
            _ => None,
        }
    })
}

/// Builds a value; the cell counts the values of the document.
#[derive(Clone, Copy)]
struct Strict<'a>(&'a Cell<usize>);

impl<'de> DeserializeSeed<'de> for Strict<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<Value, D::Error> {
        if self.0.replace(self.0.get() + 1) == VALUES_MAX {
            return Err(Error::custom("too many values"));
        }
        input.deserialize_any(self)
    }
}

macro_rules! visit_scalars {
    ($($name:ident: $type:ty),*) => {$(
        fn $name<E>(self, value: $type) -> Result<Value, E> {
            Ok(value.into())
        }
    )*};
}

impl<'de> Visitor<'de> for Strict<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    visit_scalars!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64, visit_str: &str);

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut input: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| input.next_element_seed(self).transpose()).collect()
    }

    fn visit_map<A: MapAccess<'de>>(self, mut input: A) -> Result<Value, A::Error> {
        let mut members = Map::new();
        while let Some(name) = input.next_key()? {
            if members.insert(name, input.next_value_seed(self)?).is_some() {
                return Err(Error::custom("repeated member name"));
            }
        }
        Ok(Value::Object(members))
    }
}
