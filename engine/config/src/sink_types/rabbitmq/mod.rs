//! `type: rabbitmq`: persistent, mandatory messages with publisher confirms.

use ankusa_brokers::producer::Message;

use super::server::{Server, no_query};
use super::{Broker, Outgoing, Registration, SinkType, Transport};
use crate::areas::broker_sinks::BrokerSinkConfig;
use crate::key::Key;
use crate::problem::Fault;
use crate::text::{self, Rule};
use crate::values::Reader;
use crate::{DispatchConfig, Secret, SinkKind};

const NAMES: &[&str] = &["rabbitmq"];
pub const SHORT_BYTES_MAX: usize = 255;

static SHORT: Rule = text::rule("a string of at most 255 bytes", "", |text| {
    (text.len() <= SHORT_BYTES_MAX).then_some(()).ok_or("")
});

/// The headers with which RabbitMQ and its plugins route, delay, count or drop a message.
const RESERVED_HEADERS: &[&str] = &[
    "bcc",
    "cc",
    "timestamp_in_ms",
    "x-acquired-count",
    "x-amqp-*",
    "x-basic-*",
    "x-bound-from",
    "x-cache-ttl",
    "x-cc",
    "x-death",
    "x-deaths",
    "x-deduplication-header",
    "x-delay",
    "x-delivery-count",
    "x-exchange",
    "x-first-death-*",
    "x-invalid-headers",
    "x-last-death-*",
    "x-mqtt-*",
    "x-opt-*",
    "x-received-from",
    "x-recent-history-no-store",
    "x-routed-by",
    "x-routing-key",
    "x-shovelled*",
    "x-stream-*",
];

#[rustfmt::skip]
pub(super) const TYPE: Registration = Registration {
    names: NAMES,
    keys: &[
        Key::text("sources.*.sinks.#.exchange", &SHORT, "The [exchange](../guides/queues.md#rabbitmq). With an empty string, `routing_key` names a queue.").required().types(NAMES).live(),
        Key::word("sources.*.sinks.#.exchange_type", &["topic", "direct", "fanout", "headers"], "Declares the exchange as durable, with this type. If absent, the exchange must exist.").types(NAMES).live(),
        Key::text("sources.*.sinks.#.routing_key", &SHORT, "The routing key, or with `key_from` that of the messages that have no other.").or_computed("ankusa.<source>").types(NAMES).live(),
    ],
    shared_keys: &["url", "tls", "timeout_ms", "key_from", "max_record_bytes", "message", "forward"],
    read,
};

#[derive(Clone, Debug)]
pub struct RabbitMq {
    pub server: Server,
    pub exchange_type: Option<String>,
}

fn read(r: &Reader<'_>, dispatch: &DispatchConfig) -> SinkKind {
    let server = Server::read(r, &[("amqp", 5672, false), ("amqps", 5671, true)], no_query);
    if server.path.len() > SHORT_BYTES_MAX {
        r.fault(
            "url",
            Fault::Rule("its virtual host is longer than 255 bytes".into()),
        );
    }
    let rabbitmq = RabbitMq {
        server,
        exchange_type: r.text_opt("exchange_type"),
    };
    let mut sink = BrokerSinkConfig::read(r, dispatch, rabbitmq, r.text("exchange"));
    sink.key = r.text_opt("routing_key");
    sink.into_kind()
}

impl SinkType for RabbitMq {
    fn name(&self) -> &'static str {
        NAMES[0]
    }

    fn secrets(&self) -> Vec<&Secret> {
        self.server.secrets()
    }

    fn addresses(&self) -> Vec<&str> {
        vec![&self.server.address]
    }

    fn complete<'a>(&self, outgoing: &Outgoing<'a>, message: &mut Message<'a>) {
        let default = || [b"ankusa.", outgoing.hook.source].concat();
        message.key = Some(outgoing.key.map_or_else(default, Vec::from));
    }

    fn reserves(&self, name: &str) -> bool {
        RESERVED_HEADERS
            .iter()
            .any(|own| match own.strip_suffix('*') {
                Some(prefix) => name.starts_with(prefix),
                None => name == *own,
            })
    }

    fn transport(&self) -> Transport<'_> {
        Transport::Client(Broker::RabbitMq(self))
    }
}
