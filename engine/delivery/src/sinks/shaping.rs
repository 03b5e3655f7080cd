//! Prepares an attempt of a sink whose source has an event type, or which has `transform` or
//! `key_from`. Runs on a shard core, in the delivery's task.

use std::rc::Rc;
use std::sync::Arc;

use ankusa_config::routing::{RoutingConfig, SinkRouting, TypePart};
use ankusa_config::{Config, SinkKind, resolved};
use ankusa_routing::{EventType, Request, RoutingError, Shaped};
use ankusa_runtime::hasher::Hasher;
use ankusa_syntax::BATCH_CONTEXT;
use ankusa_wal::Envelope;

use super::ForwardRule;

/// What a delivery carries in addition to the fields of `Delivery`.
#[derive(Clone, Copy, Default)]
pub(super) struct Additions<'a> {
    pub(super) event_type: Option<&'a str>,
    /// Of the body, if it is known already.
    pub(super) sha256: Option<&'a [u8; 32]>,
    pub(super) hasher: Option<&'a Rc<Hasher>>,
    /// The result of `key_from`.
    pub(super) key: Option<&'a str>,
    /// The value of the `Authorization` header.
    pub(super) authorization: Option<&'a [u8]>,
    pub(super) aws: Option<&'a crate::sinks::auth::sigv4::AwsSigner<'a>>,
    pub(super) request: Option<&'a super::rewrite::Rewritten<'a>>,
    /// From 1, or 0 if it is not known.
    pub(super) attempt: u32,
}

impl<'a> Additions<'a> {
    /// Whether the sink's settings replace the provider's header of this name.
    pub(super) fn hides(&self, name: &[u8]) -> bool {
        self.request.is_some_and(|request| request.hides(name))
    }

    /// The headers of `headers_from` and `sign_as`.
    pub(super) fn headers(self) -> impl Iterator<Item = (&'a str, &'a [u8])> {
        let headers = self
            .request
            .into_iter()
            .flat_map(|request| &request.headers);
        headers.map(|(name, value)| (name.as_str(), value.as_bytes()))
    }
}

/// The forwarding rule of a sink, and its shaper if it needs one.
pub(super) fn prepare(config: &Config, sink: &resolved::Sink<'_>) -> (ForwardRule, Option<Shaper>) {
    let (source, mut forward) = (sink.source, ForwardRule::new(sink.source));
    forward.prefix.clone_from(&config.http.prefix);
    forward.compat = config.compat;
    // Lifecycle events have no spans.
    if source.name != ankusa_config::lifecycle::SOURCE {
        let traces = config.traces.as_ref();
        forward.trace = traces.map(|traces| (traces.sampler, sink.config.name.clone()));
    }
    let Some((routing, index)) = sink.routing else {
        return (forward, None);
    };
    let rules = sink.config.request.as_deref();
    let is_unsigned = matches!(&sink.config.kind, SinkKind::Http(http) if http.allow_unsigned && http.secrets.is_empty())
        && rules.is_none_or(|rules| rules.provider_keys.is_none());
    let sink = &routing.sinks[index];
    if sink.transform.is_some() {
        forward.replace_body(&source.verify);
        let has_chosen_headers =
            source.forward_headers.is_some() || rules.is_some_and(|rules| rules.forwards_headers);
        if is_unsigned && !has_chosen_headers {
            // The event type is no credential, and a consumer may ignore a request without it.
            let type_headers = routing.event_type.iter().filter_map(|part| match part {
                TypePart::Header(name) => Some(name.clone()),
                _ => None,
            });
            forward.withholds_all_but = Some(type_headers.collect());
        }
        forward.withholds_query = is_unsigned && !rules.is_some_and(|rules| rules.forwards_query);
    }
    let is_needed =
        !routing.event_type.is_empty() || sink.transform.is_some() || sink.key_from.is_some();
    let shaper = is_needed.then(|| Shaper {
        routing: Arc::clone(routing),
        index,
        forward: forward.clone(),
    });
    (forward, shaper)
}

pub(super) struct Shaper {
    routing: Arc<RoutingConfig>,
    index: usize,
    forward: ForwardRule,
}

impl Shaper {
    fn sink(&self) -> &SinkRouting {
        &self.routing.sinks[self.index]
    }

    /// The text of `transform`.
    pub(super) fn transform(&self) -> Option<&str> {
        Some(self.sink().transform.as_ref()?.text())
    }

    pub(super) async fn shape<F: Future<Output = ()>>(
        &self,
        hook: &Envelope<'_>,
        host: Option<&dyn ankusa_wal::Host>,
        pause: impl Fn() -> F,
    ) -> Shaped {
        let is_visible = |name: &[u8]| name == BATCH_CONTEXT || self.forward.forwards(name);
        let request = Request::stored(hook).showing(&is_visible).on(host);
        ankusa_routing::shape(&self.routing, self.sink(), &request, pause).await
    }
}

/// Replaces the body of `hook` with the result of `transform`, or returns why that failed.
pub(super) fn apply<'a>(
    shaped: &'a Shaped,
    hook: &mut Envelope<'a>,
) -> Result<Additions<'a>, &'a RoutingError> {
    if let Some(result) = &shaped.body {
        let (content_type, body) = result.as_ref()?;
        (hook.content_type, hook.body) = (content_type.as_bytes(), body.as_bytes());
    }
    Ok(Additions {
        event_type: shaped.event.as_ref().map(EventType::as_str),
        key: shaped.key.as_ref().and_then(|key| key.as_deref().ok()),
        ..Additions::default()
    })
}
