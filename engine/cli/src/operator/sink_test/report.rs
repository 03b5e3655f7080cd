//! The output of `sink test`. Pure.

use ankusa_api::{Preview, SinkPreview};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;

use crate::output::{block, escape, fields, path, text};

#[derive(Serialize)]
pub(super) struct Report {
    pub(super) hooks: Vec<Preview>,
}

impl Report {
    pub(super) fn has_errors(&self) -> bool {
        let mut sinks = self.hooks.iter().flat_map(|hook| &hook.sinks);
        self.hooks
            .iter()
            .any(|hook| hook.split_error.is_some() || hook.group_error.is_some())
            || sinks.any(|s| {
                s.filter_error.is_some() || s.transform_error.is_some() || s.key_error.is_some()
            })
    }

    pub(super) fn render(&self) -> String {
        let mut sections = Vec::new();
        for hook in &self.hooks {
            sections.push(fields([
                ("Hook", text(&hook.id)),
                ("Source", path([&hook.tenant, &hook.source])),
                ("Event type", text(&hook.event_type)),
                ("Error", text(&hook.event_type_error)),
                ("Element", text(&hook.element)),
                ("Not split", text(&hook.split_error)),
                ("Group", text(&hook.group)),
                ("No group", text(&hook.group_error)),
            ]));
            sections.extend(hook.sinks.iter().map(render_sink));
        }
        sections.join("\n\n")
    }
}

fn render_sink(sink: &SinkPreview) -> String {
    let verdict = match (sink.skipped_by.as_deref(), &sink.filter_error) {
        (Some("events"), _) => "skips the hook: its type is not in events".into(),
        (Some(_), _) => "skips the hook: when is false".into(),
        (None, Some(error)) => format!("gets a dead letter, because its filter fails: {error}"),
        (None, None) => "matches".into(),
    };
    let mut lines = vec![escape(&format!("Sink {} {verdict}.", sink.sink))];
    let mut add = |label: &str, value: &Option<String>| {
        lines.extend(
            value
                .iter()
                .map(|value| format!("  {label}: {}", escape(value))),
        );
    };
    add(
        "The transform fails, which makes a dead letter",
        &sink.transform_error,
    );
    add(
        "key_from fails, so the default key is used",
        &sink.key_error,
    );
    add("Request", &sink.request);
    add("Message key", &sink.key);
    sink.hints
        .iter()
        .for_each(|hint| add("Hint", &Some(hint.clone())));
    let message = sink.message.as_ref();
    let headers = message.map_or(&sink.headers, |own| &own.headers).iter();
    lines.extend(headers.map(|[name, value]| format!("  {}: {}", escape(name), escape(value))));
    if let Some(envelope) = message.and_then(|own| own.envelope.as_ref()) {
        let label = "  The body in its body_base64:".into();
        lines.extend([
            String::new(),
            block(envelope.as_bytes()),
            String::new(),
            label,
        ]);
    }
    if let Some(Ok(body)) = sink.body_base64.as_ref().map(|body| STANDARD.decode(body)) {
        lines.extend([String::new(), block(&body)]);
    }
    lines.join("\n")
}
