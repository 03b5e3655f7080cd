//! The fields of a query or a URL-encoded form, as a value of an expression.

use std::borrow::Cow;
use std::collections::HashMap;

use ankusa_syntax::expression::{EvalError, Input, InputBudget, Value};
use ankusa_syntax::form::{pairs, unescape};
use encoding_rs::{Encoding, UTF_8};

/// The `charset` parameter of a content type.
pub(super) fn charset(content_type: &[u8]) -> Option<&'static Encoding> {
    let mut parameters = str::from_utf8(content_type).ok()?.split(';');
    parameters.find_map(|parameter| {
        let (name, value) = parameter.split_once('=')?;
        let is_charset = name.trim().eq_ignore_ascii_case("charset");
        Encoding::for_label(value.trim().trim_matches('"').as_bytes()).filter(|_| is_charset)
    })
}

/// Senders often label UTF-8 as another character set, and other text is rarely valid UTF-8.
fn as_utf8<'a>(encoding: &'static Encoding, bytes: &'a [u8]) -> Option<&'a str> {
    let may_be_utf8 = encoding.is_single_byte() || encoding == UTF_8;
    str::from_utf8(bytes).ok().filter(|_| may_be_utf8)
}

/// Fails instead of replacing a character.
pub(super) fn decode(encoding: &'static Encoding, bytes: &[u8]) -> Result<Value, EvalError> {
    let text = as_utf8(encoding, bytes).map(Cow::from);
    let text = text.or_else(|| encoding.decode_without_bom_handling_and_without_replacement(bytes));
    text.map(|text| Value::from(&*text))
        .ok_or(EvalError::InvalidInput)
}

/// Converts text of another character set. The result can have invalid bytes.
fn to_utf8<'a>(encoding: &'static Encoding, bytes: Cow<'a, [u8]>) -> Cow<'a, [u8]> {
    if encoding == UTF_8 || as_utf8(encoding, &bytes).is_some() {
        return bytes;
    }
    let (text, _) = encoding.decode_without_bom_handling(&bytes);
    text.into_owned().into_bytes().into()
}

pub(super) fn body_as_utf8<'a>(body: &'a [u8], content_type: &[u8]) -> Cow<'a, [u8]> {
    to_utf8(charset(content_type).unwrap_or(UTF_8), body.into())
}

/// A whole form with its names and values decoded.
pub(super) fn unescaped_as_utf8<'a>(encoded: &'a [u8], content_type: &[u8]) -> Cow<'a, [u8]> {
    let bytes = unescape(encoded);
    // The search for a declaration reads every field.
    match simdutf8::basic::from_utf8(&bytes) {
        Ok(_) => bytes,
        Err(_) => to_utf8(encoding_of(encoded, content_type), bytes),
    }
}

/// A form can declare its character set in a field.
fn encoding_of(encoded: &[u8], content_type: &[u8]) -> &'static Encoding {
    let declared = pairs(encoded).find(|[name, _]| matches!(*name, b"charset" | b"_charset_"));
    let declared = declared.and_then(|[_, label]| Encoding::for_label(&unescape(label)));
    declared
        .or(charset(content_type))
        .map_or(UTF_8, Encoding::output_encoding)
}

/// A map of the fields that `input` can reach. A repeated field is a list.
pub(super) fn read(
    encoded: &[u8],
    content_type: &[u8],
    input: &Input,
    budget: &mut InputBudget,
) -> Result<Value, EvalError> {
    budget.take(encoded.len())?;
    let encoding = encoding_of(encoded, content_type);
    let (mut fields, mut places) = (Vec::<(Value, Vec<Value>)>::new(), HashMap::new());
    for [name, value] in pairs(encoded) {
        budget.take(0)?;
        let name = decode(encoding, &unescape(name));
        let is_named = |wanted: &String| {
            name.as_ref()
                .is_ok_and(|name| name.as_str() == Some(wanted))
        };
        if input.path.first().is_none_or(is_named) {
            let name = name?;
            let place = *places.entry(name.to_string()).or_insert(fields.len());
            if place == fields.len() {
                fields.push((name, Vec::new()));
            }
            fields[place].1.push(decode(encoding, &unescape(value))?);
        }
    }
    let is_single = input.is_single && input.path.len() == 1;
    Ok(Value::from_pairs(fields.into_iter().map(
        |(name, mut values)| match is_single || values.len() == 1 {
            true => (name, values.pop().unwrap_or_default()),
            false => (name, Value::from(values)),
        },
    )))
}
