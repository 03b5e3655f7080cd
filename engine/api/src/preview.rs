//! Builds the response for the preview of a hook, which the node and `ankusa sink test` share. Pure.

use ankusa_config::SourceConfig;
use ankusa_delivery::sinks::preview::{self, Verdict};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::{MessagePreview, Preview, SinkPreview};

/// The text of a result that may be absent, and that of its error.
fn split<E: ToString>(result: Option<Result<String, E>>) -> (Option<String>, Option<String>) {
    match result {
        Some(Ok(text)) => (Some(text), None),
        Some(Err(error)) => (None, Some(error.to_string())),
        None => (None, None),
    }
}

impl Preview {
    /// Converts the result of evaluating `source`'s settings for a hook. `id` is that of the hook, if it is stored.
    pub fn new(id: Option<String>, source: &SourceConfig, preview: preview::Preview) -> Preview {
        let event = preview
            .event
            .map(|event| event.map(|event| event.as_str().to_owned()));
        let (event_type, event_type_error) = split(event);
        let (group, group_error) = split(preview.group);
        let sinks = source.sinks.iter().zip(preview.sinks).zip(preview.hints);
        Preview {
            id,
            tenant: source.tenant.clone(),
            source: source.name.clone(),
            event_type,
            event_type_error,
            group,
            group_error,
            element: preview.element,
            split_error: None,
            sinks: sinks
                .map(|((sink, verdict), hints)| SinkPreview {
                    hints,
                    ..SinkPreview::new(&sink.name, verdict)
                })
                .collect(),
        }
    }
}

impl SinkPreview {
    fn new(sink: &str, verdict: Verdict) -> SinkPreview {
        let mut view = SinkPreview {
            sink: sink.into(),
            ..SinkPreview::default()
        };
        match verdict {
            Verdict::NotInEvents => view.skipped_by = Some("events".into()),
            Verdict::WhenIsFalse => view.skipped_by = Some("when".into()),
            Verdict::Undecided(error) => view.filter_error = Some(error.to_string()),
            Verdict::Matches(content) => {
                view.matches = true;
                match content {
                    Err(error) => view.transform_error = Some(error.to_string()),
                    Ok(content) => {
                        (view.key, view.key_error) = split(content.key);
                        view.content_type = Some(content.content_type);
                        view.request = content.request;
                        view.headers = content.headers;
                        view.message = content.message.map(|message| MessagePreview {
                            headers: message.headers,
                            envelope: message.envelope,
                        });
                        view.body_base64 = Some(STANDARD.encode(&content.body));
                        view.body = String::from_utf8(content.body).ok();
                    }
                }
            }
        }
        view
    }
}
