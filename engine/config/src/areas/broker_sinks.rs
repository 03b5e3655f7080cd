//! The settings that all sinks for brokers, queues and databases have. Reads TLS files, so it blocks.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::digest::{Context, SHA256};

use super::delivery::read_pem_key;
use super::scheme::forbid;
use super::{DispatchConfig, SinkConfig, SinkKind, SinkUrl};
use crate::key::{Key, Unit};
use crate::problem::Fault;
use crate::sink_types::{HttpApi, SinkType, Transport, join_keys, types_with};
use crate::text;
use crate::values::Reader;

const SHARED_KEYS: &[Key] = &[
    Key::int("sources.*.sinks.#.max_record_bytes", 1 << 10, 64 << 20, Unit::Bytes, "A larger message becomes a dead letter without being sent. The broker's own limit also applies.").or("64 MiB").types(types_with!("max_record_bytes")).live(),
    Key::word("sources.*.sinks.#.message", &["envelope", "body"], "`envelope` sends the [JSON message](deliveries.md#json-message). `body` sends [only the body](deliveries.md#the-body-as-the-message), after any `transform`.").or("envelope").types(types_with!("message")).live(),
    Key::text("sources.*.sinks.#.topic", &text::TOPIC, "The topic. The node never creates it.").required().types(types_with!("topic")).live(),
    Key::text("sources.*.sinks.#.endpoint", &text::ENDPOINT, "The URL of the service, without a path, for a private endpoint or an emulator.").or_computed("the host of queue_url, or https://pubsub.googleapis.com").types(types_with!("endpoint")).live(),
    Key::map("sources.*.sinks.#.auth", "For HTTP and Pub/Sub: `type` and its keys. For JetStream: one method of NATS authentication.").types(types_with!("auth")).live(),
];

pub(crate) const KEYS: &[Key] = {
    const ALL: &([Key; 128], usize) = &join_keys(SHARED_KEYS);
    ALL.0.split_at(ALL.1).0
};

/// A sink for a broker, a queue or a database.
#[derive(Clone, Debug)]
pub struct BrokerSinkConfig {
    pub kind: Arc<dyn SinkType>,
    pub client_key: ClientKey,
    /// The topic, subject, table, exchange, stream or queue.
    pub destination: String,
    /// The key of the messages for which `key_from` gives none. `None` is the type's default.
    pub key: Option<String>,
    /// Tells this sink's deduplication IDs from those of the source's other sinks.
    pub(crate) id_suffix: Option<String>,
    pub timeout_ms: u64,
    pub concurrency: u32,
    pub max_record_bytes: usize,
    /// Whether the message is the hook's body, and not the JSON message.
    pub sends_body: bool,
    pub forwarded: ForwardedParts,
}

/// `forward` of a sink with `message: body`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ForwardedParts {
    pub headers: bool,
    pub sub_path: bool,
    pub query: bool,
}

impl ForwardedParts {
    fn read(r: &Reader<'_>, sends_body: bool) -> ForwardedParts {
        let parts = r.texts("forward").unwrap_or_default();
        let has = |name: &str| parts.iter().any(|part| part == name);
        forbid(
            r,
            "forward",
            !parts.is_empty() && !sends_body,
            "needs message: body; the JSON message already has the headers, path and query",
        );
        forbid(
            r,
            "forward",
            sends_body && (has("method") || has("credentials")),
            "takes only headers, sub_path and query for this type of sink",
        );
        ForwardedParts {
            headers: has("headers"),
            sub_path: has("sub_path"),
            query: has("query"),
        }
    }
}

impl PartialEq for BrokerSinkConfig {
    fn eq(&self, other: &BrokerSinkConfig) -> bool {
        // The client key covers `kind` and the timeout.
        let numbers = |s: &Self| (s.client_key, s.concurrency, s.max_record_bytes);
        numbers(self) == numbers(other)
            && (self.sends_body, self.forwarded) == (other.sends_body, other.forwarded)
            && (&self.destination, &self.key, &self.id_suffix)
                == (&other.destination, &other.key, &other.id_suffix)
    }
}

/// SHA-256 of everything that configures a client. Sinks with the same key share one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientKey([u8; 32]);

impl fmt::Debug for ClientKey {
    /// Hides the hash, which would allow guessing the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientKey")
    }
}

impl BrokerSinkConfig {
    pub fn read(
        r: &Reader<'_>,
        dispatch: &DispatchConfig,
        kind: impl SinkType + 'static,
        destination: String,
    ) -> BrokerSinkConfig {
        // The client must time out before its caller does, so that it can report the cause.
        let wal = Reader::new(r.values).at("wal");
        let outer_ms = match wal.text("type").as_str() {
            "none" => wal.int("publish_timeout_ms"),
            _ => dispatch.attempt_timeout_ms,
        };
        let timeout_ms = super::sinks::read_timeout(r, dispatch).min(outer_ms / 10 * 9);
        let concurrency = r.int_or("concurrency", || match kind.transport() {
            Transport::Client(_) => 1024,
            Transport::Pull(_) => 256,
            // Each request needs a connection.
            Transport::Http(_) => 64,
        });
        let sends_body = r.text_opt("message").is_some_and(|word| word == "body");
        let forwarded = match kind.transport() {
            // A pull sink forwards as an HTTP sink does.
            Transport::Pull(_) => ForwardedParts::default(),
            Transport::Client(_) | Transport::Http(_) => ForwardedParts::read(r, sends_body),
        };
        BrokerSinkConfig {
            client_key: ClientKey::new(&kind, r, timeout_ms),
            kind: Arc::new(kind),
            destination,
            key: None,
            id_suffix: None,
            timeout_ms,
            concurrency: concurrency as u32,
            max_record_bytes: r.small("max_record_bytes"),
            sends_body,
            forwarded,
        }
    }

    pub(crate) fn into_kind(self) -> SinkKind {
        SinkKind::Broker(Box::new(self))
    }

    /// `text` after the name of the destination, if that has one.
    pub fn about(&self, text: impl fmt::Display) -> String {
        match self.destination.as_str() {
            "" => text.to_string(),
            name => format!("{name}: {text}"),
        }
    }

    /// Keeps the timeout below `outer_ms`, for a sink that was read without knowing that limit.
    pub(crate) fn limit_timeout(&mut self, outer_ms: u64) {
        self.timeout_ms = self.timeout_ms.min(outer_ms / 10 * 9);
        let mut hash = Context::new(&SHA256);
        hash.update(&self.client_key.0);
        hash.update(&self.timeout_ms.to_le_bytes());
        self.client_key.0.copy_from_slice(hash.finish().as_ref());
    }

    /// The sink's `type`, such as `kafka` or `jetstream`.
    pub fn type_name(&self) -> &'static str {
        self.kind.name()
    }

    /// The `host:port` of each configured broker or server. Empty for a sink that uses HTTP.
    pub fn addresses(&self) -> Vec<&str> {
        self.kind.addresses()
    }
}

impl SinkConfig {
    pub fn broker(&self) -> Option<&BrokerSinkConfig> {
        match &self.kind {
            SinkKind::Broker(broker) => Some(broker),
            _ => None,
        }
    }

    pub(crate) fn http_api(&self) -> Option<&dyn HttpApi> {
        match self.broker()?.kind.transport() {
            Transport::Http(api) => Some(api),
            _ => None,
        }
    }

    /// The URL to which the sink sends HTTP requests, after the key that sets it.
    pub(crate) fn request_url(&self) -> Option<(&'static str, &SinkUrl)> {
        match &self.kind {
            SinkKind::Http(http) => Some(("url", &http.url)),
            _ => Some((self.broker()?.kind.address_key(), self.http_api()?.url())),
        }
    }
}

impl ClientKey {
    /// Covers the contents of the TLS files, so that a reload applies a renewed certificate.
    fn new(kind: &dyn SinkType, sink: &Reader<'_>, timeout_ms: u64) -> ClientKey {
        let maps = ["tls", "ssl"].map(|name| sink.at(name));
        let maps = maps.iter().filter(|tls| !tls.values.faulty(&tls.path));
        let files = Vec::from_iter(
            maps.flat_map(|tls| ["ca", "cert", "key"].map(|key| read_pem_key(tls, key))),
        );
        let secrets = files.iter().flatten().chain(kind.secrets());
        let mut hash = Context::new(&SHA256);
        // `Debug` shows which secrets are set, but not their values.
        hash.update(format!("{timeout_ms} {kind:?}").as_bytes());
        for secret in secrets {
            hash.update(&secret.len().to_le_bytes());
            hash.update(secret.expose());
        }
        let mut key = [0; 32];
        key.copy_from_slice(hash.finish().as_ref());
        ClientKey(key)
    }
}

pub(crate) fn require_address(r: &Reader<'_>, list: &str) {
    if r.texts(list).is_some_and(|addresses| addresses.is_empty()) {
        r.fault(list, Fault::Rule("list at least one address".into()));
    }
}

/// The URL with this path at `endpoint`, or else at the host of `default`.
pub(crate) fn read_endpoint(r: &Reader<'_>, default: &str, path_and_query: String) -> SinkUrl {
    let url = text::parse_url(r.text_opt("endpoint").as_deref().unwrap_or(default));
    let url = url.unwrap_or_else(|_| SinkUrl::invalid());
    if r.has("endpoint") && url.path_and_query != "/" {
        r.fault("endpoint", Fault::Rule("must not have a path".into()));
    }
    SinkUrl {
        path_and_query,
        ..url
    }
}
