//! Parses a request's query string and JSON body, and checks their keys against those of the route. An
//! unknown or repeated key is an error, and is never ignored.

use std::borrow::Cow;
use std::fmt;

use ankusa_net::types::StatusCode;
use serde::de::{Deserialize, Deserializer, Error as _, MapAccess, Visitor};
use serde_json::{Map, Value};

pub(super) use super::invalid::invalid;
use ankusa_config::is_name;
use ankusa_jobs::replay::Wanted;
use ankusa_jobs::replay::job::is_sink_name;

use super::invalid::out_of_range;
use super::reply::Refused;

/// The default page size.
pub(super) const LIMIT_DEFAULT: usize = 100;
/// The maximum page size.
const LIMIT_MAX: usize = 1000;

/// The query of a request.
#[derive(Debug, Default)]
pub(crate) struct Query<'a> {
    pairs: Vec<(Cow<'a, str>, Cow<'a, str>)>,
}

impl<'a> Query<'a> {
    /// Decodes a query whose keys are among `known`.
    pub(crate) fn parse(query: &'a str, known: &[&str]) -> Result<Query<'a>, Refused> {
        let mut pairs = Vec::new();
        for (key, value) in form_urlencoded::parse(query.as_bytes()) {
            if !known.contains(&&*key) {
                return Err(Refused::bad("unknown_key").with("key", &*key));
            }
            if pairs.iter().any(|(name, _)| *name == key) {
                return Err(Refused::bad("repeated_key").with("key", &*key));
            }
            pairs.push((key, value));
        }
        Ok(Query { pairs })
    }

    /// The value of a key.
    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        let mut pairs = self.pairs.iter();
        pairs.find(|(name, _)| *name == key).map(|(_, v)| &**v)
    }

    /// The value of a key, which must be a valid name.
    pub(crate) fn name(&self, key: &str) -> Result<Option<String>, Refused> {
        match self.get(key) {
            Some(value) if is_name(value) => Ok(Some(value.to_string())),
            Some(_) => Err(invalid(key)),
            None => Ok(None),
        }
    }

    /// The delivery filter given by `tenant`, `source` and `sink`.
    pub(crate) fn wanted(&self) -> Result<Wanted, Refused> {
        Ok(Wanted {
            tenant: self.name("tenant")?,
            source: self.name("source")?,
            sink: match self.get("sink") {
                Some(sink) if !is_sink_name(sink) => return Err(invalid("sink")),
                sink => sink.map(String::from),
            },
        })
    }

    /// The page size given by `limit`.
    pub(crate) fn limit(&self) -> Result<usize, Refused> {
        match self.get("limit") {
            None => Ok(LIMIT_DEFAULT),
            Some(text) => match text.parse() {
                Ok(limit) if (1..=LIMIT_MAX).contains(&limit) => Ok(limit),
                _ => Err(out_of_range("limit", LIMIT_MAX)),
            },
        }
    }

    /// The value of a boolean key. An absent key is false.
    pub(crate) fn flag(&self, key: &str) -> Result<bool, Refused> {
        match self.get(key) {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(_) => Err(invalid(key)),
        }
    }
}

/// Parses a body as a JSON object whose keys must be among `known`.
pub(crate) fn object(
    content_type: Option<&[u8]>,
    body: &[u8],
    known: &[&str],
) -> Result<Map<String, Value>, Refused> {
    // Requiring this type prevents CSRF: a browser cannot send it cross-origin without a preflight request.
    let media = content_type.unwrap_or_default();
    let media = media.split(|b| *b == b';').next().unwrap_or_default();
    if !media.trim_ascii().eq_ignore_ascii_case(b"application/json") {
        let refused = Refused::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported_media_type");
        return Err(refused.with("reason", "expected Content-Type: application/json"));
    }
    let Members(map) = serde_json::from_slice(body).map_err(malformed)?;
    match map.keys().find(|key| !known.contains(&key.as_str())) {
        Some(key) => Err(Refused::bad("unknown_key").with("key", key.as_str())),
        None => Ok(map),
    }
}

fn malformed(error: serde_json::Error) -> Refused {
    // The text of a data error can quote the body, which may contain a secret.
    let reason = match error.is_data() {
        true => format!(
            "expected an object without duplicate members at line {} column {}",
            error.line(),
            error.column()
        ),
        false => error.to_string(),
    };
    Refused::bad("malformed_json").with("reason", reason)
}

/// An object without duplicate members. `{"paused":true,"paused":false}` would be ambiguous.
struct Members(Map<String, Value>);

/// A JSON value without a duplicate member at any depth.
#[derive(serde::Deserialize)]
#[serde(untagged)]
enum Member {
    Text(String),
    Object(Members),
    List(Vec<Member>),
    Number(serde_json::Number),
    Bool(bool),
    Null,
}

impl From<Member> for Value {
    fn from(member: Member) -> Value {
        match member {
            Member::Text(text) => text.into(),
            Member::Object(Members(map)) => map.into(),
            Member::List(items) => items.into(),
            Member::Number(number) => number.into(),
            Member::Bool(value) => value.into(),
            Member::Null => Value::Null,
        }
    }
}

impl<'de> Deserialize<'de> for Members {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Members, D::Error> {
        struct Each;
        impl<'de> Visitor<'de> for Each {
            type Value = Members;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Members, A::Error> {
                let mut map = Map::new();
                while let Some((name, value)) = access.next_entry::<String, Member>()? {
                    if map.insert(name, value.into()).is_some() {
                        return Err(A::Error::custom("duplicate JSON member"));
                    }
                }
                Ok(Members(map))
            }
        }
        from.deserialize_map(Each)
    }
}

/// The value of a member, which must be a valid name.
pub(crate) fn name_of(map: &Map<String, Value>, key: &str) -> Result<Option<String>, Refused> {
    match map.get(key) {
        None => Ok(None),
        Some(Value::String(name)) if is_name(name) => Ok(Some(name.clone())),
        Some(_) => Err(invalid(key)),
    }
}
