//! Converts the items of the history to spans in OTLP's JSON encoding. This file does no I/O.
//!
//! A span has no body, header, URL, dedupe key, response or error text, because each can contain a secret.

use std::borrow::Cow;
use std::collections::BTreeMap;

use ankusa_config::traces::span_id;
use ankusa_delivery::history::{Batch, Event, EventKind, Fact, Fate, Item};
use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_runtime::names::SourceId;
use ankusa_wal::{HookId, SinkName};
use serde::Serialize;
use serde_json::json;

const KIND_SERVER: u8 = 2;
const KIND_CLIENT: u8 = 3;
const STATUS_ERROR: u8 = 2;

/// One span. Its 64-bit integers are strings, as this encoding requires.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Span<'a> {
    trace_id: String,
    span_id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    parent_span_id: String,
    name: &'static str,
    kind: u8,
    start_time_unix_nano: String,
    end_time_unix_nano: String,
    attributes: Vec<Attribute<'a>>,
    status: Status,
}

#[derive(Serialize)]
struct Status {
    code: u8,
}

#[derive(Serialize)]
struct Attribute<'a> {
    key: &'a str,
    value: AnyValue<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
enum AnyValue<'a> {
    StringValue(Cow<'a, str>),
    IntValue(String),
}

/// Whether an item is a request or an attempt.
pub(super) fn has_span(item: &Item) -> bool {
    match item.fact {
        Fact::Event { event, .. } => {
            matches!(event.kind, EventKind::Delivered | EventKind::Failed(_))
        }
        fact => matches!(fact, Fact::Arrival { .. }),
    }
}

impl<'a> Span<'a> {
    /// The span of an item that [`has_span`]. `None` if its sink has no name.
    pub(super) fn of(
        batch: &'a Batch,
        item: &Item,
        name_of: impl Fn(&Event) -> Option<&'a SinkName>,
    ) -> Option<Span<'a>> {
        match &item.fact {
            Fact::Arrival {
                fate, body_bytes, ..
            } => {
                let mut span = Span::request(item.id, *fate, &batch.texts(item));
                span.number("http.request.body.size", *body_bytes);
                Some(span)
            }
            Fact::Event { event, .. } => Some(Span::attempt(event, name_of(event)?)),
            _ => None,
        }
    }

    fn root(id: HookId, start_ms: u64, duration_us: u64, names: SourceId<&'a [u8]>) -> Span<'a> {
        let mut span = Span {
            trace_id: hex::encode(id.0),
            span_id: format!("{:016x}", span_id(id, b"", 0)),
            parent_span_id: String::new(),
            name: "receive",
            kind: KIND_SERVER,
            start_time_unix_nano: format!("{start_ms}000000"),
            end_time_unix_nano: format!("{}000", start_ms * 1000 + duration_us),
            attributes: Vec::with_capacity(8),
            status: Status { code: 0 },
        };
        span.text("ankusa.hook.id", id.to_string());
        span.text("ankusa.tenant", String::from_utf8_lossy(names.tenant));
        span.text("ankusa.source", String::from_utf8_lossy(names.source));
        span
    }

    fn request(id: HookId, fate: Fate, texts: &[&'a [u8]]) -> Span<'a> {
        let (outcome, duration_us, reason) = match fate {
            Fate::Accepted { commit_us, .. } => ("accepted", commit_us, None),
            Fate::Quarantined(reason) => ("quarantined", 0, Some(reason)),
            Fate::Refused(reason) => ("refused", 0, Some(reason)),
        };
        let names = SourceId::new(texts[0], texts[1]);
        let mut span = Span::root(id, received_ms(&id.0), duration_us.into(), names);
        span.text("ankusa.outcome", outcome);
        match reason {
            Some(reason) => span.fail(reason),
            None => span.text("ankusa.event_type", String::from_utf8_lossy(texts[3])),
        }
        span
    }

    fn attempt(event: &Event, sink: &'a SinkName) -> Span<'a> {
        let duration_ms = u64::from(event.duration_ms);
        let start_ms = event.at_ms.saturating_sub(duration_ms);
        let names = SourceId::new(&*sink.tenant, &*sink.source);
        let mut span = Span::root(event.id, start_ms, duration_ms * 1000, names);
        let own_id = format!("{:016x}", span_id(event.id, &sink.name, event.attempt));
        span.parent_span_id = std::mem::replace(&mut span.span_id, own_id);
        (span.name, span.kind) = ("deliver", KIND_CLIENT);
        span.text("ankusa.sink", String::from_utf8_lossy(&sink.name));
        span.number("ankusa.attempt", Some(event.attempt.into()));
        span.number(
            "http.response.status_code",
            (event.status > 0).then_some(event.status.into()),
        );
        if let EventKind::Failed(cause) = event.kind {
            span.fail(cause.to_string());
        }
        span
    }

    fn fail(&mut self, cause: impl Into<Cow<'a, str>>) {
        self.status.code = STATUS_ERROR;
        self.text("error.type", cause);
    }

    fn text(&mut self, key: &'a str, text: impl Into<Cow<'a, str>>) {
        let value = Some(text.into())
            .filter(|text| !text.is_empty())
            .map(AnyValue::StringValue);
        self.attributes
            .extend(value.map(|value| Attribute { key, value }));
    }

    fn number(&mut self, key: &'a str, number: Option<u64>) {
        let value = number.map(|number| AnyValue::IntValue(number.to_string()));
        self.attributes
            .extend(value.map(|value| Attribute { key, value }));
    }
}

/// The text of an export request before and after its spans.
pub(super) fn frame(resource: &BTreeMap<String, String>) -> [String; 2] {
    let attributes = resource.iter().map(|(key, value)| Attribute {
        key,
        value: AnyValue::StringValue(value.into()),
    });
    let resource = json!({ "attributes": Vec::from_iter(attributes) });
    [
        format!(
            r#"{{"resourceSpans":[{{"resource":{resource},"scopeSpans":[{{"scope":{{"name":"ankusa"}},"spans":["#
        ),
        "]}]}]}".into(),
    ]
}
