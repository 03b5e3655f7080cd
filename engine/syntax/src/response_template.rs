//! The body of a source's success response, which can repeat values of the request.
//!
//! Pure; parsed at boot and on reload.

use super::template::Field;

/// One part of the body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResponsePart {
    Literal(String),
    Field(Field),
    /// HMAC-SHA256 of a field with the source's secret, in hex.
    Hmac(Field),
    /// The time at which the request arrived, in RFC 3339.
    Time,
    /// The same in seconds since 1970.
    TimeSeconds,
    /// The same in milliseconds.
    TimeMillis,
}

impl ResponsePart {
    fn of_placeholder(name: &str) -> Option<ResponsePart> {
        Some(match (name, name.strip_prefix("hmac:")) {
            ("time", _) => ResponsePart::Time,
            ("time_s", _) => ResponsePart::TimeSeconds,
            ("time_ms", _) => ResponsePart::TimeMillis,
            (_, Some(field)) => ResponsePart::Hmac(Field::parse(field)?),
            (field, None) => ResponsePart::Field(Field::parse(field)?),
        })
    }
}

/// Parses a body. Any other text in braces is literal, because a body has no way to escape a brace.
pub fn parse(text: &str) -> Vec<ResponsePart> {
    let (mut parts, mut done) = (Vec::new(), 0);
    for (open, _) in text.match_indices('{') {
        if open >= done
            && let Some((name, _)) = text[open + 1..].split_once('}')
            && let Some(part) = ResponsePart::of_placeholder(name)
        {
            parts.extend([ResponsePart::Literal(text[done..open].into()), part]);
            done = open + name.len() + 2;
        }
    }
    parts.push(ResponsePart::Literal(text[done..].into()));
    parts
}
