//! Computes what each sink of a source would receive, with the code that delivers it. Does no I/O.

use ankusa_config::sink_types::Transport;
use ankusa_config::{Config, HttpSinkConfig, REDACTED, Secret, SinkKind, resolved};
use ankusa_net::client::FixedHeaders;
use ankusa_routing::{Decision, EventType, Request, RoutingError, Shaped, never_yield};
use ankusa_wal::Envelope;
use aws_lc_rs::digest;
use futures_lite::future::block_on;

use super::broker::{self, Form};
use super::message::{self, MessageWriter};
use super::request::{OwnHeaders, RequestHead};
use super::rewrite::{RewriteError, Rewriter};
use super::shaping::{self, Additions};
use super::{Delivery, ForwardRule};

/// The fate of one hook.
pub struct Preview {
    /// `None` if the source has no event type.
    pub event: Option<Result<EventType, RoutingError>>,
    /// `None` if the source has no `group_by`.
    pub group: Option<Result<String, RoutingError>>,
    /// The place of an element in its batch.
    pub element: Option<String>,
    /// One entry per sink of the source.
    pub sinks: Vec<Verdict>,
    /// Advice on the expressions of each sink.
    pub hints: Vec<Vec<String>>,
}

pub enum Verdict {
    NotInEvents,
    WhenIsFalse,
    /// The filter cannot be evaluated, so the delivery would become a dead letter.
    Undecided(RoutingError),
    Matches(Result<Content, RewriteError>),
}

/// What a sink receives. Secrets are redacted.
pub struct Content {
    /// The request headers of an HTTP sink. For another sink, the headers inside the message.
    pub headers: Vec<[String; 2]>,
    /// The method, and what is added to the sink's URL.
    pub request: Option<String>,
    pub content_type: String,
    pub body: Vec<u8>,
    /// The result of `key_from`.
    pub key: Option<Result<String, RoutingError>>,
    /// `None` for an HTTP sink and a log sink.
    pub message: Option<StoredMessage>,
}

/// The message that a broker, a queue, a database or a file would hold.
pub struct StoredMessage {
    /// What the destination stores beside the value.
    pub headers: Vec<[String; 2]>,
    /// The value, if it is the JSON message and not the body itself.
    pub envelope: Option<String>,
}

/// Blocks.
pub fn preview(config: &Config, source: &resolved::Source, hook: &Envelope<'_>) -> Preview {
    let (routing, request) = (source.routing(), Request::stored(hook));
    let decision = routing.map_or_else(Decision::default, |routing| {
        let mut decision =
            block_on(ankusa_routing::Reading::new(routing, request).select(never_yield));
        decision.pass_to_stored_decider(routing, hook);
        decision
    });
    let verdict = |(index, sink): (usize, resolved::Sink<'_>)| match routing
        .filter(|_| decision.skips(index))
    {
        Some(routing) if decision.is_listed(&routing.sinks[index]) => Verdict::WhenIsFalse,
        Some(_) => Verdict::NotInEvents,
        None => match decision.error(index) {
            Some(error) => Verdict::Undecided(error.clone()),
            None => Verdict::Matches(content(config, &sink, *hook)),
        },
    };
    let typed = routing.filter(|routing| !routing.event_type.is_empty());
    let hints = |sink: resolved::Sink<'_>| {
        let own = sink.routing.map(|(routing, index)| &routing.sinks[index]);
        own.map_or_else(Vec::new, |own| ankusa_routing::hints(own, &request))
    };
    let grouped = routing.filter(|routing| routing.group_by.is_some());
    let element = hook
        .headers()
        .find(|(name, _)| *name == ankusa_syntax::BATCH_ITEM);
    Preview {
        group: grouped.map(|routing| {
            Ok(
                block_on(ankusa_routing::Reading::new(routing, request).group(never_yield))?
                    .as_str()
                    .into(),
            )
        }),
        element: element.map(|(_, item)| String::from_utf8_lossy(item).into()),
        hints: source.sinks().map(hints).collect(),
        event: typed.map(|routing| {
            block_on(EventType::read(&routing.event_type, &request, &never_yield))
                .map_err(RoutingError::EventType)
        }),
        sinks: source.sinks().enumerate().map(verdict).collect(),
    }
}

fn content(
    config: &Config,
    sink: &resolved::Sink<'_>,
    hook: Envelope<'_>,
) -> Result<Content, RewriteError> {
    let (forward, shaper) = shaping::prepare(config, sink);
    let shaped = shaper.map_or_else(Shaped::default, |shaper| {
        block_on(shaper.shape(&hook, None, never_yield))
    });
    let mut delivery = Delivery {
        hook,
        replay_id: None,
    };
    let mut added = shaping::apply(&shaped, &mut delivery.hook).map_err(RoutingError::clone)?;
    let (rewriter, hooks) = (
        Rewriter::new(sink, &forward).map(Rewriter::redacted),
        [hook, delivery.hook],
    );
    let rewritten = rewriter
        .as_ref()
        .map(|own| block_on(own.rewrite(hooks, added.event_type, None, None, None)))
        .transpose()?;
    if let Some(request) = &rewritten {
        request.apply(&mut delivery.hook);
        added.request = Some(request);
    }
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let pair = |(name, value): (&[u8], &[u8])| [text(name), text(value)];
    let headers = match &sink.config.kind {
        SinkKind::Http(http) => {
            let lines = http_headers(http, &delivery, added, &forward);
            lines.iter().map(pair).collect()
        }
        SinkKind::Broker(broker) if broker.sends_body => {
            let selected = forward
                .select(hook.headers())
                .filter(|_| broker.forwarded.headers);
            let headers = super::request_headers::by_name(&Vec::from_iter(selected), broker);
            Vec::from_iter(
                headers
                    .into_iter()
                    .map(|(name, value)| [name, text(&value)]),
            )
        }
        _ => {
            let forwarded = forward
                .select(hook.headers())
                .filter(|(name, _)| !added.hides(name));
            forwarded
                .map(pair)
                .chain(
                    added
                        .headers()
                        .map(|(name, value)| [name.into(), text(value)]),
                )
                .collect()
        }
    };
    Ok(Content {
        headers,
        request: added.request.map(|own| {
            format!(
                "{} {}",
                own.method,
                ankusa_syntax::target::join("URL", &own.path, &own.query)
            )
        }),
        content_type: text(delivery.hook.content_type),
        body: delivery.hook.body.into(),
        key: shaped.key.clone(),
        message: stored_message(&sink.config.kind, &delivery, added, &forward),
    })
}

fn sha256_of(body: &[u8]) -> [u8; 32] {
    let mut sha256 = [0; 32];
    sha256.copy_from_slice(digest::digest(&digest::SHA256, body).as_ref());
    sha256
}

fn stored_message(
    kind: &SinkKind,
    delivery: &Delivery<'_>,
    added: Additions<'_>,
    forward: &ForwardRule,
) -> Option<StoredMessage> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let sha256 = || sha256_of(delivery.hook.body);
    let envelope = || MessageWriter::begin(delivery, added, forward, &sha256(), 0).finish();
    let sink = match kind {
        SinkKind::Http(_) | SinkKind::Log => return None,
        SinkKind::File { .. } => {
            return Some(StoredMessage {
                headers: Vec::new(),
                envelope: Some(text(&envelope())),
            });
        }
        SinkKind::Broker(sink) => sink,
    };
    let form = Form::of(sink);
    let json = match form {
        Form::Envelope => envelope(),
        Form::Metadata => message::metadata_with(delivery, added, forward, &sha256()),
        Form::Body => Vec::new(),
    };
    let mut built = broker::compose(
        sink,
        sink.destination.as_str().into(),
        delivery,
        added,
        json,
    );
    if sink.sends_body {
        super::request_headers::add(&mut built.headers, sink, &delivery.hook, forward);
    }
    // A pull sink hands out only the value. A table takes the other headers as columns that repeat the metadata.
    let is_stored = |name: &str| match sink.kind.transport() {
        Transport::Pull(_) => false,
        _ => form != Form::Metadata || name == broker::METADATA,
    };
    let headers = built.headers().filter(|(name, _)| is_stored(name));
    Some(StoredMessage {
        headers: headers
            .map(|(name, value)| [name.into(), text(value)])
            .collect(),
        envelope: (form == Form::Envelope).then(|| text(&built.value)),
    })
}

fn http_headers(
    sink: &HttpSinkConfig,
    delivery: &Delivery<'_>,
    added: Additions<'_>,
    forward: &ForwardRule,
) -> FixedHeaders {
    let redact = |(name, value): &(String, Secret)| match name.eq_ignore_ascii_case("content-type")
    {
        true => (name.clone(), value.clone()),
        false => (name.clone(), Secret::from(REDACTED)),
    };
    let own: Vec<_> = sink.other_headers().iter().map(redact).collect();
    let Some(own) = OwnHeaders::new(&own) else {
        return FixedHeaders::new(|_| {});
    };
    let (mut id, sha256) = ([0; 36], sha256_of(delivery.hook.body));
    delivery.hook.id.write_text(&mut id);
    // The secret may be missing from the operator's environment.
    let is_signed = (!sink.secrets.is_empty() || !sink.allow_unsigned)
        && !added.request.is_some_and(|own| own.signs_as_provider());
    let head = RequestHead {
        delivery,
        added: Additions {
            attempt: 1,
            ..added
        },
        forward,
        own: &own,
        id: &id,
        sha256: &sha256,
        signature: if is_signed { REDACTED.as_bytes() } else { b"" },
        timestamp_s: delivery.hook.received_at_ms / 1000,
    };
    FixedHeaders::new(|out| {
        if sink.host_header().is_some() {
            out.add("host", REDACTED.as_bytes());
        }
        head.write(out);
    })
}
