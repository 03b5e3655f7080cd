//! Reads named values from a request: headers, query parameters, form fields and JSON members.
//!
//! The body is parsed at most once, and only when one of its fields is read. A value that occurs
//! twice is an error, because the consumer might use the other one. Runs on a shard core.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell};

use ankusa_net::server::{Head, Request};
use ankusa_routing::yield_if_due;
use ankusa_syntax::form::{self, unescape};
use ankusa_syntax::template::Field;
use ankusa_syntax::{Lookup, document};
use ankusa_wal::Host;
use futures_util::FutureExt as _;
use serde_json::Value;

use super::form::Form;
use super::verify::Reason;

/// A value from a request; not necessarily UTF-8.
pub(super) type Text<'a> = Cow<'a, [u8]>;

/// The fields of one request.
pub(super) struct Fields<'a> {
    pub head: Head<'a>,
    pub body: &'a [u8],
    json: OnceCell<Option<Value>>,
    form: OnceCell<Option<Form>>,
    /// The number of JSON values that were parsed.
    values: Cell<usize>,
}

/// A decoded name and value.
type Pair = (Vec<u8>, Vec<u8>);

impl<'a> Fields<'a> {
    pub(super) fn new(request: &'a Request) -> Fields<'a> {
        Fields {
            head: request.head(),
            body: &request.body,
            json: OnceCell::new(),
            form: OnceCell::new(),
            values: Cell::new(0),
        }
    }

    /// Whether parsing the body stopped at [`document::VALUES_MAX`].
    pub(super) fn has_too_many_values(&self) -> bool {
        self.values.get() > document::VALUES_MAX || matches!(self.form.get(), Some(None))
    }

    /// The value of a field, or `None` if it is absent.
    pub(super) fn get(&self, field: &Field) -> Result<Option<Text<'_>>, Reason> {
        match field {
            Field::Header(name) => match Lookup::of(name, self.head.headers()) {
                Lookup::Absent => Ok(None),
                Lookup::One(value) => Ok(Some(value.into())),
                Lookup::Many => Err(Reason::MalformedSignature),
            },
            Field::Query(name) => {
                let query = split(self.head.target(), b'?').1;
                single(
                    pairs(query)
                        .filter(|pair| pair.0 == name.as_bytes())
                        .map(|pair| pair.1.into()),
                )
            }
            Field::Form(name) => {
                let named = self.form()?.iter().filter(|pair| pair.0 == name.as_bytes());
                single(named.map(|pair| pair.1.as_slice().into()))
            }
            Field::Json(path) => scalar(document::find(self.json()?, path)),
        }
    }

    /// Whether the body has this field, with any value.
    pub(super) fn body_has(&self, field: &Field) -> bool {
        match field {
            Field::Header(_) | Field::Query(_) => false,
            // This does not yield, so it reads only the start of a large form.
            Field::Form(name) => {
                form::pairs(&self.body[..self.body.len().min(document::BYTES_MAX)])
                    .any(|[own, _]| unescape(own) == name.as_bytes())
            }
            Field::Json(path) => self
                .json()
                .is_ok_and(|json| document::find(json, path).is_some()),
        }
    }

    pub(super) fn require(&self, field: &Field) -> Result<Text<'_>, Reason> {
        self.get(field)?.ok_or(Reason::MissingSignature)
    }

    pub(super) fn json(&self) -> Result<&Value, Reason> {
        let json = self
            .json
            .get_or_init(|| document::parse_counting(self.body, &self.values));
        json.as_ref().ok_or(Reason::MalformedSignature)
    }

    /// Reads the body as a form, unless that has been done, and yields to `host` meanwhile. Await this before reading a
    /// form field of a body that can be large.
    pub(super) async fn read_form(&self, host: Option<&dyn Host>) -> Result<&Form, Reason> {
        if self.form.get().is_none() {
            let pause = || async {
                if let Some(host) = host {
                    yield_if_due(host).await;
                }
            };
            let form = super::form::read(self.body, pause).await;
            self.form.get_or_init(|| form);
        }
        let form = self.form.get().and_then(Option::as_ref);
        form.ok_or(Reason::MalformedSignature)
    }

    fn form(&self) -> Result<&Form, Reason> {
        (self.read_form(None).now_or_never()).expect("nothing waits without a host")
    }
}

/// A JSON string, number or Boolean as text. `null` counts as absent.
pub(super) fn scalar(value: Option<&Value>) -> Result<Option<Text<'_>>, Reason> {
    match value {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text.as_bytes().into())),
        Some(Value::Array(_) | Value::Object(_)) => Err(Reason::MalformedSignature),
        Some(other) => Ok(Some(other.to_string().into_bytes().into())),
    }
}

/// The first value of a query parameter.
pub(super) fn parameter(target: &[u8], name: &str) -> Option<Vec<u8>> {
    let found = pairs(split(target, b'?').1).find(|pair| pair.0 == name.as_bytes());
    found.map(|pair| pair.1)
}

/// The request target without the query parameter `name`. All other bytes are unchanged.
pub(super) fn without_parameter(target: &[u8], name: &str) -> Vec<u8> {
    let (path, query) = split(target, b'?');
    let other = |pair: &&[u8]| unescape(split(pair, b'=').0) != name.as_bytes();
    let kept: Vec<_> = query.split(|byte| *byte == b'&').filter(other).collect();
    match kept.join(&b'&') {
        query if query.is_empty() => path.to_vec(),
        query => [path, b"?", &query].concat(),
    }
}

/// The bytes before and after the first `separator`.
pub(super) fn split(text: &[u8], separator: u8) -> (&[u8], &[u8]) {
    match text.iter().position(|byte| *byte == separator) {
        Some(at) => (&text[..at], &text[at + 1..]),
        None => (text, &[]),
    }
}

fn pairs(text: &[u8]) -> impl Iterator<Item = Pair> {
    form::pairs(text).map(|[name, value]| (unescape(name).into(), unescape(value).into()))
}

pub(super) fn replace(text: &[u8], from: u8, to: u8) -> Vec<u8> {
    text.iter()
        .map(|&byte| if byte == from { to } else { byte })
        .collect()
}

fn single<'a>(mut values: impl Iterator<Item = Text<'a>>) -> Result<Option<Text<'a>>, Reason> {
    match (values.next(), values.next()) {
        (value, None) => Ok(value),
        _ => Err(Reason::MalformedSignature),
    }
}
