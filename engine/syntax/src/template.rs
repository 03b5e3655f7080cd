//! Names for the values in a request (`json:data.id`), and templates that combine them with text
//! (`{ts}.{body}`). Signed messages and handshake responses are both templates.
//!
//! Pure; parsed at boot and on reload.

use std::collections::BTreeSet;

use super::{JsonPath, target};

/// The location of one value in a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Field {
    /// A header; the name is in lower case.
    Header(String),
    Query(String),
    /// A field of a URL-encoded body.
    Form(String),
    Json(JsonPath),
}

impl Field {
    /// Parses `header:NAME`, `query:NAME`, `form:NAME` or `json:PATH`.
    pub fn parse(text: &str) -> Option<Field> {
        match text.split_once(':')? {
            (_, name) if name.is_empty() || name.trim() != name => None,
            ("header", name) => {
                let name = http::HeaderName::try_from(name).ok()?;
                Some(Field::Header(name.as_str().into()))
            }
            ("query", name) => Some(Field::Query(name.into())),
            ("form", name) => Some(Field::Form(name.into())),
            ("json", path) => JsonPath::parse(path).ok().map(Field::Json),
            _ => None,
        }
    }

    pub fn is_in_body(&self) -> bool {
        matches!(self, Field::Form(_) | Field::Json(_))
    }
}

/// One part of a template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    Literal(String),
    Field(Field),
    /// A field with its ASCII letters in lower case.
    Lower(Field),
    Body,
    /// CRC-32 of the body, in decimal.
    BodyCrc32,
    /// SHA-256 of the body, in hex.
    BodySha256,
    /// The name and value of every form field, sorted, without separators.
    Form,
    /// `name\nvalue\n` for each of these JSON members that is present.
    JsonLines(Vec<String>),
    Timestamp,
    Method,
    Url,
    /// The path and query of the URL.
    Path,
    /// The same after `target::escaped`.
    PathEscaped,
    /// `name:value` of each header that this header lists, sorted and joined with `;`.
    Headers(String),
    Audience,
    /// HMAC-SHA256 of a field with the source's secret, in hex.
    Hmac(Field),
}

impl Part {
    fn parse(text: &str) -> Option<Part> {
        Some(match (text, text.split_once(':')) {
            ("body", _) => Part::Body,
            ("body_crc32", _) => Part::BodyCrc32,
            ("body_sha256", _) => Part::BodySha256,
            ("form", _) => Part::Form,
            ("ts", _) => Part::Timestamp,
            ("method", _) => Part::Method,
            ("url", _) => Part::Url,
            ("path", _) => Part::Path,
            ("path_escaped", _) => Part::PathEscaped,
            (_, Some(("headers", name))) => {
                Part::Headers(http::HeaderName::try_from(name).ok()?.as_str().into())
            }
            ("audience", _) => Part::Audience,
            (_, Some(("lower", field))) => Part::Lower(Field::parse(field)?),
            (_, Some(("hmac", field))) => Part::Hmac(Field::parse(field)?),
            (_, Some(("json_lines", names))) if !names.is_empty() => {
                Part::JsonLines(names.split(',').map(|name| name.trim().into()).collect())
            }
            _ => Part::Field(Field::parse(text)?),
        })
    }

    pub fn reads_url(&self) -> bool {
        matches!(self, Part::Url | Part::Path | Part::PathEscaped)
    }

    /// The value of a part that [reads the URL](Part::reads_url).
    pub fn of_url(&self, url: &str) -> String {
        debug_assert!(self.reads_url());
        match self {
            Part::Path => target::of_url(url),
            Part::PathEscaped => target::escaped(&target::of_url(url)),
            _ => url.into(),
        }
    }

    /// Whether the value depends on the entire body.
    pub fn covers_body(&self) -> bool {
        matches!(
            self,
            Part::Body | Part::BodyCrc32 | Part::BodySha256 | Part::Form
        )
    }

    /// Whether the value depends on the body or on a field of it.
    pub fn reads_body(&self) -> bool {
        self.covers_body() || self.parses_body()
    }

    /// Whether the body must be parsed to get the value.
    pub fn parses_body(&self) -> bool {
        match self {
            Part::Field(field) | Part::Lower(field) | Part::Hmac(field) => field.is_in_body(),
            other => matches!(other, Part::Form | Part::JsonLines(_)),
        }
    }
}

/// The names in the header of a [`Part::Headers`], in lower case.
pub fn listed_headers(list: &str) -> BTreeSet<String> {
    let names = list
        .split(',')
        .map(str::trim)
        .filter(|name| !name.is_empty());
    names.map(str::to_ascii_lowercase).collect()
}

/// Parses a template. A `{` starts a placeholder only if a letter follows, so JSON needs no
/// escaping. The error is the reason in words.
pub fn parse(text: &str) -> Result<Vec<Part>, &'static str> {
    let mut parts = Vec::new();
    let mut rest = text;
    loop {
        let opens = |pair: &[u8]| pair[0] == b'{' && pair[1].is_ascii_alphabetic();
        let open = rest.as_bytes().windows(2).position(opens);
        let (literal, tail) = rest.split_at(open.unwrap_or(rest.len()));
        if !literal.is_empty() {
            parts.push(Part::Literal(literal.into()));
        }
        if tail.is_empty() {
            return Ok(parts);
        }
        let (name, tail) = tail[1..].split_once('}').ok_or("a { has no closing }")?;
        parts
            .push(Part::parse(name).ok_or("unknown placeholder; see docs/guides/verification.md")?);
        rest = tail;
    }
}
