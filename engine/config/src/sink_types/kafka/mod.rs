//! `type: kafka`: one record per hook. The client is in the `intake` crate.

use ankusa_brokers::Compression;
use ankusa_brokers::producer::Message;

use super::{Broker, Outgoing, Registration, SinkType, Transport};
use crate::areas::broker_sinks::{BrokerSinkConfig, require_address};
use crate::key::Key;
use crate::values::Reader;
use crate::{DispatchConfig, KafkaConfig, Secret, SinkKind, rules, text};

const NAMES: &[&str] = &["kafka"];

#[rustfmt::skip]
pub(super) const TYPE: Registration = Registration {
    names: NAMES,
    keys: &[
        Key::texts("sources.*.sinks.#.brokers", &text::BROKER, "The bootstrap brokers.").required().types(NAMES).live(),
        Key::text("sources.*.sinks.#.key", &text::FIELD, "The fixed key of every record, or with `key_from` of those that have no other. An empty string sends no key, which spreads the records over all partitions. On a compacted topic, the default is the idempotency key.").or_computed("<tenant>/<source>").types(NAMES).live(),
        Key::word("sources.*.sinks.#.compression", Compression::WORDS, "How the records are compressed. Every consumer of the topic needs the codec.").or("none").types(NAMES).live(),
        Key::map_or("sources.*.sinks.#.ssl", "enabled", "TLS settings. `true` uses the system's CA certificates.").types(NAMES).live(),
        Key::boolean("sources.*.sinks.#.ssl.enabled", "Whether to use TLS.").or("true").live(),
        Key::text("sources.*.sinks.#.ssl.ca", &text::PATH, "PEM file with the CA certificates to trust instead of the system's.").live(),
        Key::text("sources.*.sinks.#.ssl.cert", &text::PATH, "PEM file with the client certificate and its chain.").live(),
        Key::text("sources.*.sinks.#.ssl.key", &text::PATH, "PEM file with the unencrypted private key of `cert`.").live(),
        Key::map("sources.*.sinks.#.sasl", "SASL settings. Omit to connect without SASL.").types(NAMES).live(),
        Key::word("sources.*.sinks.#.sasl.mechanism", &["plain", "scram_sha_256", "scram_sha_512", "oauthbearer"], "The SASL mechanism.").required().live(),
        Key::text("sources.*.sinks.#.sasl.username", &text::ANY, "The user name. With oauthbearer, the principal (default `ankusa`).").live(),
        Key::secret("sources.*.sinks.#.sasl.password", "The password. With oauthbearer, a static token.").live(),
        Key::text("sources.*.sinks.#.sasl.token_file", &text::PATH, "With oauthbearer: a file with the token, read every 10 seconds.").live(),
        Key::pairs("sources.*.sinks.#.sasl.extensions", &text::SASL_EXTENSION, "With oauthbearer: SASL extensions to send.").live(),
    ],
    shared_keys: &["topic", "timeout_ms", "key_from", "max_record_bytes", "message", "forward"],
    read,
};

#[derive(Debug)]
pub struct KafkaSink {
    pub connection: KafkaConfig,
    pub compression: Compression,
    pub is_ordered: bool,
}

fn read(r: &Reader<'_>, dispatch: &DispatchConfig) -> SinkKind {
    let kafka = KafkaConfig::read(r);
    rules::kafka_client(&kafka, &r.path, &format!("{}.type", r.path), r.values);
    require_address(r, "brokers");
    let kafka = KafkaSink {
        connection: kafka,
        is_ordered: r.boolean("ordered"),
        compression: Compression::parse(&r.text("compression")).unwrap_or_default(),
    };
    let mut sink = BrokerSinkConfig::read(r, dispatch, kafka, r.text("topic"));
    sink.key = r.text_opt("key");
    sink.into_kind()
}

impl SinkType for KafkaSink {
    fn name(&self) -> &'static str {
        NAMES[0]
    }

    fn secrets(&self) -> Vec<&Secret> {
        let extensions = self
            .connection
            .sasl
            .iter()
            .flat_map(|sasl| &sasl.extensions);
        let password = self.connection.sasl.iter().flat_map(|sasl| &sasl.password);
        password.chain(extensions.map(|(_, value)| value)).collect()
    }

    fn address_key(&self) -> &'static str {
        "brokers"
    }

    fn addresses(&self) -> Vec<&str> {
        self.connection.brokers.iter().map(String::as_str).collect()
    }

    fn complete<'a>(&self, outgoing: &Outgoing<'a>, message: &mut Message<'a>) {
        message.key = Some(outgoing.key_or_source()).filter(|key| !key.is_empty());
        message.key_if_compacted = outgoing.key.is_none().then_some("ankusa_idempotency_key");
    }

    fn transport(&self) -> Transport<'_> {
        Transport::Client(Broker::Kafka(self))
    }
}
