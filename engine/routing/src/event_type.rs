//! Reads a hook's event type, and matches it against the patterns of `events`.

use std::sync::LazyLock;

use ankusa_config::routing::{EVENT_TYPE_BYTES_MAX, TypePart, is_event_type};
use ankusa_syntax::field_scan::{FieldSet, unescape};
use ankusa_syntax::{FormScan, SCAN_STEP_BYTES, Scalar};
use smallvec::SmallVec;

use super::body::Body;
use super::{Request, Unreadable};
use crate::dedupe::MissingKey;

static NO_FIELDS: LazyLock<FieldSet> = LazyLock::new(|| FieldSet::new([]));

/// Printable text. The usual length needs no allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventType(SmallVec<u8, 48>);

impl EventType {
    /// Reads the body only as far as the fields.
    pub fn read<'a, F: Future<Output = ()>>(
        parts: &'a [TypePart],
        request: &Request<'a>,
        pause: &impl Fn() -> F,
    ) -> impl Future<Output = Result<EventType, Unreadable>> {
        EventType::read_from(parts, request, None, pause)
    }

    /// Like [`EventType::read`], and continues the scan of `shared`.
    pub(super) async fn read_from<'a, F: Future<Output = ()>>(
        parts: &'a [TypePart],
        request: &Request<'a>,
        mut shared: Option<&mut Body<'a>>,
        pause: &impl Fn() -> F,
    ) -> Result<EventType, Unreadable> {
        let mut event = EventType::default();
        for (index, part) in parts.iter().enumerate() {
            let read = match part {
                TypePart::Header(name) => event.push_header(name, request),
                _ if request.is_whole_batch => Err(Unreadable::WholeBatch),
                TypePart::Json(path, fields) => {
                    let body = match shared.as_deref_mut() {
                        Some(body) => body,
                        None => &mut Body::new(request, fields),
                    };
                    let span = body.first(path, pause).await;
                    span.and_then(|span| event.push_json(&body.json()[span]))
                }
                TypePart::Form(name) => {
                    let body = match shared.as_deref_mut() {
                        Some(body) => body,
                        None => &mut Body::new(request, &NO_FIELDS),
                    };
                    body.decode(pause).await?;
                    match form_field(name, body.raw(), pause).await {
                        Ok(Scalar::Short(value)) => event.push(&value),
                        Ok(Scalar::Long(_)) => Err(Unreadable::InvalidType),
                        Err(missing) => Err(missing.into()),
                    }
                }
            };
            match read {
                Err(Unreadable::Missing(MissingKey::Header | MissingKey::NotFound))
                    if index > 0 => {}
                read => read?,
            }
        }
        Ok(event)
    }

    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.0).unwrap_or_default()
    }

    fn push(&mut self, part: &[u8]) -> Result<(), Unreadable> {
        let dot = &b"."[..self.0.len().min(1)];
        let fits = self.0.len() + dot.len() + part.len() <= EVENT_TYPE_BYTES_MAX;
        if !fits || !str::from_utf8(part).is_ok_and(is_event_type) {
            return Err(Unreadable::InvalidType);
        }
        self.0.extend_from_slice_copy(dot);
        self.0.extend_from_slice_copy(part);
        Ok(())
    }

    fn push_header(&mut self, wanted: &str, request: &Request<'_>) -> Result<(), Unreadable> {
        let mut read = None;
        request.visit_headers(&mut |name, value| {
            if name.eq_ignore_ascii_case(wanted.as_bytes()) {
                read = Some(match read {
                    None => self.push(value.trim_ascii()),
                    Some(_) => Err(Unreadable::RepeatedHeader),
                });
            }
        });
        read.unwrap_or(Err(MissingKey::Header.into()))
    }

    fn push_json(&mut self, value: &[u8]) -> Result<(), Unreadable> {
        match value {
            // An escape has at most six bytes.
            _ if value.len() > 6 * EVENT_TYPE_BYTES_MAX => Err(Unreadable::InvalidType),
            [b'"', raw @ .., b'"'] => self.push(unescape(raw).unwrap_or_default().as_bytes()),
            b"null" => Err(MissingKey::NotFound.into()),
            _ if value.iter().all(|b| matches!(b, b'-' | b'0'..=b'9')) => self.push(value),
            _ => Err(MissingKey::WrongType.into()),
        }
    }
}

async fn form_field<F: Future<Output = ()>>(
    name: &str,
    bytes: &[u8],
    pause: &impl Fn() -> F,
) -> Result<Scalar, MissingKey> {
    // A link inside JSON, XML or multipart data can contain `&type=x&`.
    let first = bytes
        .iter()
        .take(SCAN_STEP_BYTES)
        .find(|b| b.is_ascii_graphic());
    if matches!(first, Some(b'{' | b'[' | b'<' | b'-')) {
        return Err(MissingKey::NotForm);
    }
    let mut scan = FormScan::new(name);
    for chunk in bytes.chunks(SCAN_STEP_BYTES) {
        if let Some(value) = scan.feed(chunk) {
            return Ok(value);
        }
        pause().await;
    }
    scan.finish().ok_or(MissingKey::NotFound)
}
