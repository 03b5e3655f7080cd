//! Converts operands to the kind that an operation needs, and implements the filters that encode and
//! decode text. Every function here does linear work.

use base64::Engine;
use minijinja::value::ValueKind;
use minijinja::{Error, filters};

use super::Value;
use super::json::{self, LongNumber};
use super::library::invalid;

pub(super) fn is_missing(value: &Value) -> bool {
    value.is_undefined() || value.is_none()
}

pub(super) fn null_as_missing(value: Value) -> Value {
    if value.is_none() {
        Value::UNDEFINED
    } else {
        value
    }
}

fn is_container(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Map)
}

pub(super) fn to_json(value: &Value) -> Result<String, Error> {
    json::to_json(value).map_err(|error| invalid(error.to_string()))
}

/// A value that is used as text. Null is empty, and a list or map is JSON.
pub(super) fn text(value: Value) -> Result<Value, Error> {
    Ok(match value.kind() {
        ValueKind::None | ValueKind::Undefined => Value::from(""),
        ValueKind::Plain => Value::from(value.to_string()),
        _ if is_container(&value) => Value::from(to_json(&value)?),
        _ => value,
    })
}

fn float_of(value: &Value) -> Option<f64> {
    value.downcast_object_ref::<LongNumber>()?.to_float()
}

fn has_digits(value: &Value) -> bool {
    let Some(object) = value.as_object() else {
        return false;
    };
    match value.kind() {
        ValueKind::Map => {
            (object.try_iter_pairs().into_iter().flatten()).any(|(_, v)| has_digits(&v))
        }
        ValueKind::Seq => (object.try_iter().into_iter().flatten()).any(|item| has_digits(&item)),
        _ => float_of(value).is_some(),
    }
}

/// A value that is calculated with or compared. The numbers in it no longer keep their digits.
pub(super) fn number(value: Value) -> Value {
    fn convert(value: Value) -> Value {
        let pairs = || value.as_object()?.try_iter_pairs();
        match value.kind() {
            ValueKind::Map => {
                Value::from_pairs(pairs().into_iter().flatten().map(|(k, v)| (k, convert(v))))
            }
            ValueKind::Seq => Value::from(Vec::from_iter(
                value.try_iter().into_iter().flatten().map(convert),
            )),
            _ => float_of(&value).map_or(value, Value::from),
        }
    }
    if !value.is_kwargs() && has_digits(&value) {
        convert(value)
    } else {
        value
    }
}

pub(super) fn from_json(value: Value) -> Result<Value, Error> {
    match value.as_str() {
        Some(text) => match json::parse(text.as_bytes()) {
            Some(Ok(value)) => Ok(value),
            Some(Err(error)) => Err(invalid(error.to_string())),
            None => Err(invalid(
                "fromjson needs a string of JSON, but got other text".into(),
            )),
        },
        None => Ok(value),
    }
}

/// Accepts both alphabets, with or without padding and line breaks.
pub(super) fn from_base64(value: Value) -> Result<Value, Error> {
    if is_missing(&value) {
        return Ok(Value::UNDEFINED);
    }
    let not_base64 = || invalid("the value is not base64".into());
    let digits = value.as_str().ok_or_else(not_base64)?.bytes();
    let digits = digits.filter(|byte| !byte.is_ascii_whitespace());
    let digits = digits.map(|byte| match byte {
        b'-' => b'+',
        b'_' => b'/',
        _ => byte,
    });
    let bytes = crate::BASE64
        .decode(Vec::from_iter(digits))
        .map_err(|_| not_base64())?;
    let text = String::from_utf8(bytes);
    text.map(Value::from)
        .map_err(|_| invalid("the decoded bytes are not UTF-8 text".into()))
}

pub(super) fn to_base64(value: Value) -> String {
    base64::prelude::BASE64_STANDARD.encode(value.to_string())
}

/// Encodes text, or a map as a form. A list is a repeated field, and a missing value is left out.
pub(super) fn urlencode(value: Value) -> Result<String, Error> {
    const RESERVED: &percent_encoding::AsciiSet = &percent_encoding::NON_ALPHANUMERIC
        .remove(b'/')
        .remove(b'.')
        .remove(b'-')
        .remove(b'_');
    let encode = |value: Value| {
        let text = match value.kind() {
            ValueKind::Bool => to_json(&value)?,
            _ => text(value)?.to_string(),
        };
        Ok::<_, Error>(percent_encoding::utf8_percent_encode(&text, RESERVED).to_string())
    };
    let Some(map) = value.as_object().filter(|_| value.kind() == ValueKind::Map) else {
        return encode(value);
    };
    let mut form = String::new();
    for (name, member) in map.try_iter_pairs().into_iter().flatten() {
        let (name, items) = match member.kind() {
            ValueKind::Seq => (encode(name)?, member.try_iter()?.collect()),
            _ => (encode(name)?, vec![member]),
        };
        for item in items.into_iter().filter(|item| !is_missing(item)) {
            // A long name is repeated for every item.
            if form.len() > 3 * super::DATA_BYTES_MAX {
                return Err(Error::from(minijinja::ErrorKind::OutOfFuel));
            }
            form += if form.is_empty() { "" } else { "&" };
            form += &format!("{name}={}", encode(item)?);
        }
    }
    Ok(form)
}

pub(super) fn join(
    values: Value,
    separator: Option<Value>,
    kwargs: minijinja::value::Kwargs,
) -> Result<String, Error> {
    let (attribute, named): (Option<&str>, _) = (kwargs.get("attribute")?, kwargs.get("d")?);
    kwargs.assert_all_used()?;
    let item_text = |item: Value| {
        let path = attribute.into_iter().flat_map(|path| path.split('.'));
        let member = |value: Value, name: &str| match name.parse::<usize>() {
            Ok(index) => value.get_item_by_index(index).unwrap_or_default(),
            Err(_) => value.get_attr(name).unwrap_or_default(),
        };
        Ok(text(path.fold(item, member))?.to_string())
    };
    let items = values.try_iter()?.map(item_text);
    let separator = text(separator.or(named).unwrap_or_default())?.to_string();
    Ok(items.collect::<Result<Vec<_>, Error>>()?.join(&separator))
}

/// Stands for a missing value while it is sliced. `minijinja` would make its slice an empty list, and no
/// other value has a slice of bytes.
pub(super) fn before_slice(value: Value) -> Value {
    if is_missing(&value) {
        Value::from_bytes(Vec::new())
    } else {
        value
    }
}

pub(super) fn after_slice(state: &minijinja::State, sliced: Value) -> Result<Value, Error> {
    match sliced.kind() {
        ValueKind::Bytes => Ok(Value::UNDEFINED),
        ValueKind::Iterable => filters::list(state, sliced),
        _ => Ok(sliced),
    }
}
