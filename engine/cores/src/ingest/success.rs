//! Fills the placeholders in a source's `response.body`.
//!
//! That happens before the commit, which takes the request. It never fails: a value that the request lacks is empty,
//! because the hook is stored all the same. Runs on the request's core.

use ankusa_config::Secret;
use ankusa_config::endpoint::SuccessResponse;
use ankusa_net::server::Request;
use ankusa_routing::{JsonValues, RequestTurns, yield_if_due};
use ankusa_syntax::field_scan::FieldSet;
use ankusa_syntax::response_template::ResponsePart;
use ankusa_syntax::template::Field;
use ankusa_wal::Host;
use bytes::Bytes;

use super::echo;
use super::fields::Fields;

/// A longer value counts as missing.
const VALUE_BYTES_MAX: usize = 4096;

/// A `response.body` that has placeholders.
pub(super) struct Template {
    parts: Vec<ResponsePart>,
    /// The JSON values that the parts read.
    json_fields: FieldSet,
    /// The content type of the response, in lower case. It decides how values are escaped.
    content_type: String,
}

/// What a template is filled with.
pub(super) struct Received<'a> {
    pub(super) request: &'a Request,
    pub(super) at_ms: u64,
    /// The secret that has verified the request. `None` if it is not verified.
    pub(super) secret: Option<&'a Secret>,
}

impl Template {
    /// Prepares the template of a response. Returns `None` if the body has no placeholder.
    pub(super) fn of(response: &SuccessResponse) -> Option<Template> {
        let parts = response.body.as_ref().filter(|parts| parts.len() > 1)?;
        let paths = Vec::from_iter(parts.iter().filter_map(|part| match part {
            ResponsePart::Field(Field::Json(path)) | ResponsePart::Hmac(Field::Json(path)) => {
                Some(path.names())
            }
            _ => None,
        }));
        let content_type = response.content_type.as_deref().unwrap_or_default();
        Some(Template {
            parts: parts.clone(),
            json_fields: FieldSet::new(paths.iter().map(Vec::as_slice)),
            content_type: content_type.to_ascii_lowercase(),
        })
    }

    pub(super) async fn fill(
        &self,
        received: Received<'_>,
        turns: &RequestTurns,
        host: &dyn Host,
    ) -> Bytes {
        const NO_HEADERS: [(&[u8], &[u8]); 0] = [];
        let Received {
            request,
            at_ms,
            secret,
        } = received;
        let content_type = request.head().header("content-type").unwrap_or_default();
        let body = ankusa_routing::Request::incoming(&NO_HEADERS, content_type, b"", &request.body);
        let mut values = Values {
            fields: Fields::new(request),
            json: JsonValues::new(&body.awaited(turns), &self.json_fields),
            host,
        };
        let mut text = String::new();
        for part in &self.parts {
            let filled = match (part, secret) {
                (ResponsePart::Literal(literal), _) => Some(literal.clone()),
                (ResponsePart::Field(field), _) => (values.get(field).await)
                    .and_then(|value| String::from_utf8(value).ok())
                    .map(|value| echo::escape(&value, &self.content_type)),
                (ResponsePart::Hmac(field), Some(secret)) => {
                    (values.get(field).await).map(|value| echo::sign(secret, &value))
                }
                (ResponsePart::Hmac(_), None) => None,
                (ResponsePart::Time, _) => (jiff::Timestamp::from_millisecond(at_ms as i64).ok())
                    .map(|time| format!("{time:.0}")),
                (ResponsePart::TimeSeconds, _) => Some((at_ms / 1000).to_string()),
                (ResponsePart::TimeMillis, _) => Some(at_ms.to_string()),
            };
            text.extend(filled);
        }
        text.into()
    }
}

/// The fields of a request whose body can be large.
struct Values<'a> {
    fields: Fields<'a>,
    json: JsonValues<'a>,
    host: &'a dyn Host,
}

impl Values<'_> {
    async fn get(&mut self, field: &Field) -> Option<Vec<u8>> {
        let host = self.host;
        let value = match field {
            Field::Json(path) => {
                let (names, pause) = (path.names(), || yield_if_due(host));
                self.json.text(&names, VALUE_BYTES_MAX, pause).await?
            }
            _ => {
                if field.is_in_body() {
                    self.fields.read_form(Some(host)).await.ok()?;
                }
                self.fields.get(field).ok()??.into_owned()
            }
        };
        (value.len() <= VALUE_BYTES_MAX).then_some(value)
    }
}
