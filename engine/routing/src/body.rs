//! Reads a body as JSON, as a form or as text, decompressing gzip.

use std::borrow::Cow;
use std::ops::Range;

use ankusa_syntax::expression::{self, DATA_BYTES_MAX, EvalError, Input, InputBudget, Value};
use ankusa_syntax::field_scan::{FieldScan, FieldSet, FoundFields};

use super::{Request, RoutingError, Unreadable, form, gzip};
use crate::dedupe::{MissingKey, is_gzip};

pub(super) const FORM_TYPE: &[u8] = b"application/x-www-form-urlencoded";

/// A body that is decoded and scanned at most once, and only as far as its readers need.
pub(super) struct Body<'a> {
    /// Decompressed, once `decoded` is set.
    raw: Cow<'a, [u8]>,
    turn_queue: Option<gzip::TurnQueue<'a>>,
    /// Held while `raw` is a large decompressed body.
    turn: Option<gzip::Turn>,
    content_type: &'a [u8],
    decoded: Option<Result<(), Unreadable>>,
    /// The JSON in a form's only field.
    payload: Option<Vec<u8>>,
    scan: FieldScan<'a>,
    /// Set by [`Body::check`].
    format: Option<Result<Format, Unreadable>>,
}

#[derive(Clone, Copy, PartialEq)]
enum Format {
    Json,
    Form,
}

impl<'a> Body<'a> {
    /// `fields` must have every path that will be read.
    pub(super) fn new(request: &Request<'a>, fields: &'a FieldSet) -> Body<'a> {
        Body {
            raw: request.body.into(),
            content_type: request.content_type,
            turn_queue: request.turn_queue,
            turn: None,
            decoded: None,
            payload: None,
            scan: FieldScan::whole(fields),
            format: None,
        }
    }

    /// The positions of all fields, if the body is JSON as it is stored, and has been checked.
    pub(super) fn into_found(self) -> Option<FoundFields> {
        let is_as_stored = matches!(self.raw, Cow::Borrowed(_)) && self.payload.is_none();
        (is_as_stored && self.format == Some(Ok(Format::Json))).then(|| self.scan.finish())
    }

    /// Takes the result of [`Body::into_found`] for the same body and the same fields.
    pub(super) fn reuse(&mut self, found: &FoundFields) {
        if found.body_bytes == self.raw.len() {
            self.scan.reuse(found.clone());
        }
    }

    pub(super) fn set_unreadable(&mut self, why: Unreadable) {
        self.decoded = Some(Err(why));
    }

    pub(super) async fn decode<F: Future<Output = ()>>(
        &mut self,
        pause: &impl Fn() -> F,
    ) -> Result<(), Unreadable> {
        if let Some(decoded) = self.decoded {
            return decoded;
        }
        if is_gzip(&self.raw) {
            // Boxed, so that its state does not enlarge the future of every other request.
            match Box::pin(gzip::for_reading(
                &self.raw,
                self.turn_queue,
                &mut self.turn,
                pause,
            ))
            .await
            {
                Ok(bytes) => self.raw = bytes.into(),
                Err(why) => return *self.decoded.insert(Err(why.into())),
            }
        }
        self.payload = payload(self.content_type, &self.raw);
        *self.decoded.insert(Ok(()))
    }

    /// Checks the whole body, so that a filter never skips a hook because of a part of a broken one.
    /// Fails only if it cannot be decoded.
    pub(super) async fn check<F: Future<Output = ()>>(
        &mut self,
        pause: &impl Fn() -> F,
    ) -> Result<(), Unreadable> {
        if self.format.is_some() {
            return Ok(());
        }
        self.decode(pause).await?;
        let is_form = self.payload.is_none() && is_form(self.content_type, &self.raw);
        self.format = Some(match is_form {
            true if self.raw.len() > DATA_BYTES_MAX => Err(Unreadable::LargeForm),
            true => Ok(Format::Form),
            false => loop {
                match self.scan.step(self.payload.as_deref().unwrap_or(&self.raw)) {
                    Ok(false) => pause().await,
                    Ok(true) => break Ok(Format::Json),
                    Err(why) => break Err(MissingKey::from(why).into()),
                }
            },
        });
        Ok(())
    }

    /// The position in [`Body::json`] of the first value at `path`. What follows it may be broken.
    pub(super) async fn first<F: Future<Output = ()>>(
        &mut self,
        path: &[String],
        pause: &impl Fn() -> F,
    ) -> Result<Range<usize>, Unreadable> {
        self.decode(pause).await?;
        let json = self.payload.as_deref().unwrap_or(&self.raw);
        while !self.scan.step_to(json, path).map_err(MissingKey::from)? {
            pause().await;
        }
        Ok(self.scan.first(path).ok_or(MissingKey::NotFound)?)
    }

    pub(super) fn raw(&self) -> &[u8] {
        &self.raw
    }

    pub(super) fn json(&self) -> &[u8] {
        self.payload.as_deref().unwrap_or(&self.raw)
    }

    pub(super) fn text(&self, budget: &mut InputBudget) -> Result<Value, EvalError> {
        budget.take(self.raw.len())?;
        form::decode(
            form::charset(self.content_type).unwrap_or(encoding_rs::UTF_8),
            &self.raw,
        )
    }

    /// A value on the way to the input's path, and the segments that remain.
    pub(super) fn get<'p>(
        &self,
        input: &'p Input,
        budget: &mut InputBudget,
    ) -> Result<(Value, &'p [String]), RoutingError> {
        debug_assert!(self.format.is_some(), "the body was not checked");
        if self.format.transpose()? == Some(Format::Form) {
            let is_index = |name: &String| name.parse::<u32>().is_ok();
            return match input.path.iter().skip(1).all(is_index) {
                true => Ok((
                    form::read(&self.raw, self.content_type, input, budget)?,
                    &input.path,
                )),
                false => Err(Unreadable::NestedInForm.into()),
            };
        }
        let (text, rest) = self.find(&input.path);
        Ok(match rest.is_empty() || text.starts_with(b"\"") {
            true => (expression::from_json(text, budget)?, rest),
            false => (Value::UNDEFINED, &[]),
        })
    }

    fn find<'p>(&self, path: &'p [String]) -> (&[u8], &'p [String]) {
        let (span, rest) = self.scan.find(path);
        (&self.json()[span], rest)
    }

    /// Whether `path` looks for a member of an array that has items. PHP writes an empty object as `[]`.
    pub(super) fn has_array_on(&self, path: &[String]) -> bool {
        match self.find(path) {
            ([b'[', items @ ..], [name, ..]) if self.format == Some(Ok(Format::Json)) => {
                items.trim_ascii_start() != b"]" && name.parse::<u64>().is_err()
            }
            _ => false,
        }
    }

    /// Says how to read `path` if it looks for a member of a string.
    pub(super) fn hint(&self, path: &[String]) -> Option<String> {
        (self.format == Some(Ok(Format::Json))).then_some(())?;
        let (text, rest) = self.find(path);
        let text = text.strip_prefix(b"\"")?;
        rest.first().filter(|name| name.parse::<u32>().is_err())?;
        let segment =
            |name: &String| match name.bytes().all(|b| b == b'_' || b.is_ascii_alphanumeric()) {
                true => format!(".{name}"),
                false => format!("[{name:?}]"),
            };
        let [string, rest] = [&path[..path.len() - rest.len()], rest]
            .map(|part| String::from_iter(part.iter().map(segment)));
        let filters = match text.trim_ascii_start() {
            [b'{' | b'[', ..] => "fromjson",
            // `{"`, `{ ` or `{` and a line break, in base64.
            [b'e', b'y' | b'w', ..] => "b64decode | fromjson",
            _ => {
                return Some(format!(
                    "body{string} is a string, so body{string}{rest} is missing"
                ));
            }
        };
        Some(format!(
            "body{string} is a string; write (body{string} | {filters}){rest}"
        ))
    }
}

/// GitHub and Slack can send their JSON as the only field of a form, which is called `payload`.
fn payload(content_type: &[u8], bytes: &[u8]) -> Option<Vec<u8>> {
    let is_wrapped = bytes.starts_with(b"payload=%7B") && bytes.len() <= DATA_BYTES_MAX;
    if !is_wrapped || !is_form(content_type, bytes) || bytes.contains(&b'&') {
        return None;
    }
    let (_, json) = form_urlencoded::parse(bytes).next()?;
    Some(json.into_owned().into_bytes())
}

pub(super) fn declares_form(content_type: &[u8]) -> bool {
    let start = content_type.get(..FORM_TYPE.len());
    start.is_some_and(|start| start.eq_ignore_ascii_case(FORM_TYPE))
}

/// Many clients declare a form by default, so the content type alone does not show that it is one.
pub(super) fn is_form(content_type: &[u8], bytes: &[u8]) -> bool {
    let bytes = &bytes[..bytes.len().min(DATA_BYTES_MAX)];
    let is_encoded = |byte: &u8| byte.is_ascii_graphic() && !b"{}<>\"".contains(byte);
    declares_form(content_type) && bytes.iter().all(is_encoded) && bytes.contains(&b'=')
}
