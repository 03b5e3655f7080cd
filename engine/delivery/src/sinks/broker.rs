//! The sink for every `SinkType`: one message per hook, delivered when its destination confirms it.
//!
//! The message is encoded on the core, and then takes the transport of its type.

use std::borrow::Cow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_brokers::producer::{Destination, Header, Message, SendError};
use ankusa_config::broker_sinks::BrokerSinkConfig;
use ankusa_config::sink_types::{HttpApi, Outgoing, Transport};
use ankusa_config::{Config, SinkUrl, SourceConfig, resolved};
use ankusa_net::client::Response;
use ankusa_routing::dedupe::idempotency_key;
use ankusa_runtime::names::SinkId;
use ankusa_wal::Host;

use super::auth::Auth;
use super::broker_clients::SharedClient;
use super::origin::verification_status;
use super::pull::{Offer, Queue};
use super::shaping::Additions;
use super::{
    Delivery, ForwardRule, HttpSink, MESSAGE_VERSION, SinkContext, SinkError, message,
    request_headers,
};
use crate::dispatch::{AttemptCause, AttemptOutcome, Demand, Report};
use crate::sinks::clients::{Failure, Stored};

/// A broker, a queue or a database.
pub struct BrokerSink {
    config: BrokerSinkConfig,
    destination: Arc<str>,
    link: Link,
    forward: ForwardRule,
    host: Rc<dyn Host>,
}

/// The state of a [`Transport`].
enum Link {
    Client(Arc<SharedClient>),
    Http(Box<HttpSink>),
    Pull(Arc<Queue>),
}

impl BrokerSink {
    pub(super) fn new(
        config: &BrokerSinkConfig,
        (source, name): (&SourceConfig, &str),
        forward: ForwardRule,
        context: &SinkContext,
    ) -> Result<BrokerSink, SinkError> {
        let registry = &context.registry;
        Ok(BrokerSink {
            config: config.clone(),
            destination: config.destination.as_str().into(),
            link: match config.kind.transport() {
                Transport::Client(_) => Link::Client(registry.brokers.get(config)),
                Transport::Http(api) => Link::Http(Box::new(HttpSink::for_api(
                    api.url(),
                    config.timeout_ms,
                    context,
                )?)),
                Transport::Pull(_) => {
                    let id = SinkId::owned(&source.tenant, &source.name, name);
                    Link::Pull(registry.queues.get(id))
                }
            },
            forward,
            host: Rc::clone(&context.host),
        })
    }

    /// The limit on concurrent attempts of the node.
    pub(super) fn concurrency(&self) -> u32 {
        self.config.concurrency
    }

    pub(super) fn http_mut(&mut self) -> Option<&mut HttpSink> {
        match &mut self.link {
            Link::Http(http) => Some(http),
            _ => None,
        }
    }

    pub(super) fn demand(&self) -> Option<Arc<Demand>> {
        match &self.link {
            Link::Pull(queue) => Some(Arc::clone(&queue.demand)),
            _ => None,
        }
    }

    /// Whether the broker accepts a login and knows the destination. Publishes nothing.
    pub(super) async fn can_connect(&self) -> Option<bool> {
        match (&self.link, self.config.kind.transport()) {
            (Link::Http(http), _) => Some(http.can_connect().await),
            (Link::Client(shared), Transport::Client(settings)) => {
                shared.probe(settings, &self.destination, &*self.host).await
            }
            _ => None,
        }
    }

    /// Makes one attempt, and puts the error text in `report`.
    ///
    /// # Cancel safety
    /// After a drop, the destination may still store the message.
    pub(super) async fn attempt(
        &self,
        delivery: &Delivery<'_>,
        added: Additions<'_>,
        report: &mut Report,
    ) -> AttemptOutcome {
        let mut describes_request = self.config.sends_body;
        let (error, bytes) = loop {
            let mut message = self.message(delivery, added).await;
            if describes_request {
                request_headers::add(
                    &mut message.headers,
                    &self.config,
                    &delivery.hook,
                    &self.forward,
                );
            }
            let bytes = message.value.len();
            match self.send(message, delivery, added, report).await {
                Ok(outcome) => return outcome,
                // The body may fit without those headers.
                Err(Failure::Send(SendError::TooLarge(_))) if describes_request => {
                    describes_request = false;
                }
                Err(error) => break (error, bytes),
            }
        };
        let text = report.error.insert(self.config.about(&error));
        let error = match error {
            Failure::Send(error) => error,
            Failure::Refused(_) => return AttemptOutcome::BrokerRefused,
            Failure::Blocked(_) => return AttemptOutcome::BrokerBlocked,
        };
        match error {
            SendError::TooLarge(_) => {
                *text += &format!(" by a message of {bytes} bytes");
                AttemptOutcome::Permanent {
                    cause: AttemptCause::TooLarge,
                }
            }
            SendError::Invalid(_) => AttemptOutcome::Permanent {
                cause: AttemptCause::Broker,
            },
            SendError::Connect(_) => AttemptOutcome::retry(AttemptCause::Connect),
            SendError::Throttled(_) => AttemptOutcome::retry(AttemptCause::Throttled),
            SendError::Broker(_) => AttemptOutcome::retry(AttemptCause::Broker),
            SendError::Timeout(_) => AttemptOutcome::retry(AttemptCause::Timeout),
        }
    }

    async fn message<'a>(
        &'a self,
        delivery: &'a Delivery<'a>,
        added: Additions<'a>,
    ) -> Message<'a> {
        let host = &*self.host;
        let json = match Form::of(&self.config) {
            Form::Envelope => message::encode(host, delivery, added, &self.forward, 0).await,
            Form::Metadata => message::metadata(host, delivery, added, &self.forward).await,
            Form::Body => Vec::new(),
        };
        compose(
            &self.config,
            Arc::clone(&self.destination),
            delivery,
            added,
            json,
        )
    }

    async fn send(
        &self,
        message: Message<'_>,
        delivery: &Delivery<'_>,
        added: Additions<'_>,
        report: &mut Report,
    ) -> Result<AttemptOutcome, Failure> {
        if message.value.len() > self.config.max_record_bytes {
            return Err(
                SendError::TooLarge("the sink's max_record_bytes is exceeded".into()).into(),
            );
        }
        if self.config.sends_body {
            self.config.kind.check_body(&message.value)?;
        }
        match (&self.link, self.config.kind.transport()) {
            (Link::Client(shared), Transport::Client(settings)) => {
                let timeout = self
                    .host
                    .sleep(Duration::from_millis(self.config.timeout_ms));
                let stored = shared.get(settings)?.send(message, timeout).await?;
                report.is_skipped = stored == Stored::Skipped;
                Ok(AttemptOutcome::Delivered)
            }
            // Boxed, so that its state does not enlarge the future of every other attempt.
            (Link::Http(http), Transport::Http(api)) => {
                Ok(Box::pin(publish(http, api, &message, added, report)).await?)
            }
            (Link::Pull(queue), _) => {
                let offer = Offer {
                    shard: report.shard,
                    seq: delivery.hook.seq,
                    id: delivery.hook.id,
                    is_replayed: ankusa_wal::replay_mark::is_replayed(&delivery.hook),
                    received_at_ms: delivery.hook.received_at_ms,
                    attempt: added.attempt,
                    key: message.key,
                    body: message.value,
                };
                Ok(queue.attempt(offer, report).await)
            }
            _ => unreachable!("the link was built for this transport"),
        }
    }
}

/// How a message carries the body of its hook.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// The value is the JSON message, which has the body in base64.
    Envelope,
    /// The value is the body, and the header [`METADATA`] has the rest of the JSON message.
    Metadata,
    /// The value is the body, and there is no JSON message.
    Body,
}

pub(super) const METADATA: &str = "metadata";

impl Form {
    pub(super) fn of(sink: &BrokerSinkConfig) -> Form {
        match (sink.kind.has_raw_body(), sink.sends_body) {
            (true, _) => Form::Metadata,
            (false, true) => Form::Body,
            (false, false) => Form::Envelope,
        }
    }
}

/// Builds the message of a delivery. `json` is the part of the JSON message that the sink's [`Form`] needs.
pub(super) fn compose<'a>(
    sink: &'a BrokerSinkConfig,
    destination: Arc<str>,
    delivery: &'a Delivery<'a>,
    added: Additions<'a>,
    json: Vec<u8>,
) -> Message<'a> {
    let mut headers = headers(delivery, sink.sends_body);
    headers.extend(
        added
            .event_type
            .map(|event| ("ankusa_event_type".into(), event.as_bytes().into())),
    );
    let value = match Form::of(sink) {
        Form::Envelope => json,
        Form::Metadata => {
            headers.push((METADATA.into(), json.into()));
            delivery.hook.body.to_vec()
        }
        Form::Body => delivery.hook.body.to_vec(),
    };
    let mut message = Message {
        destination,
        key: None,
        key_if_compacted: None,
        headers,
        value: value.into(),
    };
    let outgoing = Outgoing {
        sink,
        hook: &delivery.hook,
        replay_id: delivery.replay_id,
        key: added.key.or(sink.key.as_deref()),
    };
    sink.kind.complete(&outgoing, &mut message);
    message
}

async fn publish(
    http: &HttpSink,
    api: &dyn HttpApi,
    message: &Message<'_>,
    added: Additions<'_>,
    report: &mut Report,
) -> Result<AttemptOutcome, SendError> {
    let response = &mut report.response;
    if let Err(error) = http.call(&api.publish(message)?, added, response).await {
        return Ok(http.failed(&error, report));
    }
    report.error = None;
    api.published(response.status, &response.body)
        .map(|()| AttemptOutcome::Delivered)
}

/// Logs in and looks up the destination of a sink, with the settings of a delivery.
pub async fn check_destination(
    broker: &BrokerSinkConfig,
    sink: resolved::Sink<'_>,
    config: &Config,
    context: &SinkContext,
) -> Result<Destination, Box<dyn std::error::Error>> {
    let api = match broker.kind.transport() {
        Transport::Http(api) => api,
        Transport::Client(settings) => {
            let shared = context.registry.brokers.get(broker);
            return Ok(shared.get(settings)?.check(&broker.destination).await?);
        }
        Transport::Pull(_) => {
            let url = config
                .pull_port()
                .map(|port| port.advertise_url)
                .unwrap_or_default();
            let (tenant, source, name) =
                (&sink.source.tenant, &sink.source.name, &sink.config.name);
            return Ok(Destination::Found(format!(
                "the queue URL is {url}/{tenant}/{source}/{name}"
            )));
        }
    };
    let ((method, path, request), mut response) = (api.check(), Response::default());
    let url = SinkUrl {
        path_and_query: path.into(),
        ..api.url().clone()
    };
    let mut http = HttpSink::for_api(&url, broker.timeout_ms, context)?.with_method(method)?;
    http.configure(sink.config.exchange.clone(), config.outbound.proxy.clone());
    let mut call = async |added: Additions<'_>| http.call(&request, added, &mut response).await;
    match api.auth() {
        Some(auth) => {
            Auth::new(auth, &sink.config.exchange, config, context, Arc::default())?
                .once(call)
                .await??
        }
        None => call(Additions::default()).await?,
    }
    Ok(api.checked(response.status, &response.body)?)
}

/// With the event type and the key, there are at most ten, which is the limit of SQS.
fn headers<'a>(delivery: &Delivery<'a>, sends_body: bool) -> Vec<Header<'a>> {
    let hook = &delivery.hook;
    let key = idempotency_key(hook.tenant, hook.source, hook.dedupe_key, hook.id);
    let status_or_version: (_, Cow<'a, [u8]>) = match sends_body {
        true => (
            "ankusa_verification",
            verification_status(hook).as_bytes().into(),
        ),
        false => (
            "ankusa_message_version",
            MESSAGE_VERSION.to_string().into_bytes().into(),
        ),
    };
    let content_type: &[u8] = match sends_body {
        true => hook.content_type,
        false => b"application/json",
    };
    let always = [
        ("ankusa_id", hook.id.to_string().into_bytes().into()),
        ("ankusa_source_id", hook.source.into()),
        ("ankusa_tenant_id", hook.tenant.into()),
        status_or_version,
        ("ankusa_idempotency_key", key.into()),
    ];
    let optional = [
        (
            "content_type",
            Some(content_type).filter(|text| !text.is_empty()),
        ),
        ("ankusa_dedupe_key", hook.dedupe_key),
        ("ankusa_replay_id", delivery.replay_id.map(str::as_bytes)),
    ];
    let present = optional
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?.into())));
    let mut headers = Vec::with_capacity(11);
    headers.extend(
        always
            .into_iter()
            .chain(present)
            .map(|(name, value)| (name.into(), value)),
    );
    headers
}
