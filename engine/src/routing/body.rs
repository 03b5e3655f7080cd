//! Reads a body as JSON, as a form or as text, decompressing gzip.

use std::borrow::Cow;

use super::{Request, RoutingError, Unreadable, form};
use crate::dedupe::{Chunks, MissingKey};
use crate::expression::{self, DATA_BYTES_MAX, EvalError, Input, InputBudget, Value};
use crate::syntax::field_scan::{FieldScan, FieldSet};

/// The limit on a decompressed body, which is held in memory.
const DECOMPRESSED_BYTES_MAX: usize = 4 << 20;
const FORM_TYPE: &[u8] = b"application/x-www-form-urlencoded";

/// A body in which the fields of some expressions have been located.
pub(super) struct Body<'a> {
    /// Decompressed.
    raw: Cow<'a, [u8]>,
    content_type: &'a [u8],
    /// The JSON in a form's only field.
    payload: Option<Vec<u8>>,
    /// `None` for a form.
    scan: Result<Option<FieldScan<'a>>, Unreadable>,
}

impl<'a> Body<'a> {
    /// Checks the whole body, so that a filter never skips a hook because of a part of a broken one.
    pub(super) async fn read<F: Future<Output = ()>>(
        request: &Request<'a>,
        fields: &'a FieldSet,
        pause: &impl Fn() -> F,
    ) -> Result<Body<'a>, Unreadable> {
        if request.is_whole_batch {
            return Err(Unreadable::WholeBatch);
        }
        let raw = decompress(request.body, pause).await?;
        let payload = payload(request, &raw);
        let scan = match payload.is_none() && is_form(request, &raw) {
            true if raw.len() > DATA_BYTES_MAX => Err(Unreadable::LargeForm),
            true => Ok(None),
            false => {
                let mut scan = FieldScan::whole(fields);
                let scanned = finish(&mut scan, payload.as_deref().unwrap_or(&raw), pause).await;
                scanned.map(|()| Some(scan)).map_err(Unreadable::from)
            }
        };
        Ok(Body {
            raw,
            content_type: request.content_type,
            payload,
            scan,
        })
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
        let Some(scan) = self.scan.as_ref().map_err(|why| *why)? else {
            let is_index = |name: &String| name.parse::<u32>().is_ok();
            return match input.path.iter().skip(1).all(is_index) {
                true => Ok((
                    form::read(&self.raw, self.content_type, input, budget)?,
                    &input.path,
                )),
                false => Err(Unreadable::NestedInForm.into()),
            };
        };
        let (text, rest) = self.find(scan, &input.path);
        Ok(match rest.is_empty() || text.starts_with(b"\"") {
            true => (expression::from_json(text, budget)?, rest),
            false => (Value::UNDEFINED, &[]),
        })
    }

    fn find<'p>(&self, scan: &FieldScan<'_>, path: &'p [String]) -> (&[u8], &'p [String]) {
        let (span, rest) = scan.find(path);
        (&self.payload.as_deref().unwrap_or(&self.raw)[span], rest)
    }

    /// Whether `path` looks for a member of an array that has items. PHP writes an empty object as `[]`.
    pub(super) fn has_array_on(&self, path: &[String]) -> bool {
        let Ok(Some(scan)) = &self.scan else {
            return false;
        };
        match self.find(scan, path) {
            ([b'[', items @ ..], [name, ..]) => {
                items.trim_ascii_start() != b"]" && name.parse::<u64>().is_err()
            }
            _ => false,
        }
    }

    /// Says how to read `path` if it looks for a member of a string.
    pub(super) fn hint(&self, path: &[String]) -> Option<String> {
        let (text, rest) = self.find(self.scan.as_ref().ok()?.as_ref()?, path);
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

pub(super) async fn finish<F: Future<Output = ()>>(
    scan: &mut FieldScan<'_>,
    bytes: &[u8],
    pause: &impl Fn() -> F,
) -> Result<(), MissingKey> {
    while !scan.step(bytes)? {
        pause().await;
    }
    Ok(())
}

pub(super) async fn decompress<'a, F: Future<Output = ()>>(
    body: &'a [u8],
    pause: &impl Fn() -> F,
) -> Result<Cow<'a, [u8]>, MissingKey> {
    let mut chunks @ Chunks::Gzip(_) = Chunks::of(body) else {
        return Ok(body.into());
    };
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.next_chunk()? {
        if bytes.len() + chunk.len() > DECOMPRESSED_BYTES_MAX {
            return Err(MissingKey::ExpansionLimit);
        }
        bytes.extend_from_slice(chunk);
        pause().await;
    }
    Ok(bytes.into())
}

/// GitHub and Slack can send their JSON as the only field of a form, which is called `payload`.
pub(super) fn payload(request: &Request<'_>, bytes: &[u8]) -> Option<Vec<u8>> {
    let is_wrapped = bytes.starts_with(b"payload=%7B") && bytes.len() <= DATA_BYTES_MAX;
    if !is_wrapped || !is_form(request, bytes) || bytes.contains(&b'&') {
        return None;
    }
    let (_, json) = form_urlencoded::parse(bytes).next()?;
    Some(json.into_owned().into_bytes())
}

/// Many clients declare a form by default, so the content type alone does not show that it is one.
fn is_form(request: &Request<'_>, bytes: &[u8]) -> bool {
    let bytes = &bytes[..bytes.len().min(DATA_BYTES_MAX)];
    let start = request.content_type.get(..FORM_TYPE.len());
    let is_encoded = |byte: &u8| byte.is_ascii_graphic() && !b"{}<>\"".contains(byte);
    start.is_some_and(|start| start.eq_ignore_ascii_case(FORM_TYPE))
        && bytes.iter().all(is_encoded)
        && bytes.contains(&b'=')
}
