//! The sink types. Each directory has the keys of one type, their validation and its message.
//! `ALL` lists them. Their network clients are in `ankusa_delivery::sinks::clients`.
//!
//! `ankusa_delivery::sinks::broker` drives every [`SinkType`]. The HTTP, file and log sinks have variants of
//! their own in `SinkKind`, so only their registration is here.

mod google_pubsub;
mod jetstream;
pub(crate) mod kafka;
pub(crate) mod postgres;
pub(crate) mod pull;
pub mod rabbitmq;
pub(crate) mod redis;
pub(crate) mod server;
mod sqs;

use std::fmt::Debug;
use std::panic::RefUnwindSafe;

use ankusa_brokers::producer::{Destination, Message, SendError};
use ankusa_wal::Envelope;
use aws_lc_rs::digest::{SHA256, digest};

use super::key::Key;
use super::values::Reader;
use super::{DispatchConfig, HttpSinkConfig, JetstreamConfig, Secret, SinkKind, SinkUrl};
use crate::areas::broker_sinks::BrokerSinkConfig;
use crate::areas::sink_auth::SinkAuth;

pub(super) const ALL: &[Registration] = &[
    Registration {
        names: &["http"],
        keys: &[],
        shared_keys: &["url", "timeout_ms", "secret", "tls", "auth", "forward"],
        read: |r, dispatch| SinkKind::Http(HttpSinkConfig::read(r, dispatch)),
    },
    Registration {
        names: &["file"],
        keys: &[],
        shared_keys: &[],
        read: |r, _| SinkKind::File {
            path: r.text("path").into(),
        },
    },
    Registration {
        names: &["log"],
        keys: &[],
        shared_keys: &[],
        read: |_, _| SinkKind::Log,
    },
    kafka::TYPE,
    jetstream::TYPE,
    postgres::TYPE,
    sqs::TYPE,
    rabbitmq::TYPE,
    redis::TYPE,
    google_pubsub::TYPE,
    pull::TYPE,
];

/// The name of each type, without its aliases.
pub fn names() -> Vec<&'static str> {
    ALL.iter().map(|own| own.names[0]).collect()
}

/// Whether a sink of this type delivers without sending a request, so that no remote server can be overloaded.
pub fn is_local(name: &str) -> bool {
    ["file", "log", pull::TYPE.names[0]].contains(&name)
}

/// The entry of a sink type in the key table.
pub(super) struct Registration {
    /// The values of `type`.
    pub(super) names: &'static [&'static str],
    /// The keys that only this type has.
    pub(super) keys: &'static [Key],
    /// The names of the keys that it has in common with some other types.
    shared_keys: &'static [&'static str],
    /// Validates the keys of one sink. May read files.
    pub(super) read: fn(&Reader<'_>, &DispatchConfig) -> SinkKind,
}

/// The connection settings of a sink, and the behavior of its type. Sinks whose `Debug` output and
/// secrets are equal share a client.
pub trait SinkType: Debug + Send + Sync + RefUnwindSafe {
    fn name(&self) -> &'static str;

    /// The settings that `Debug` hides.
    fn secrets(&self) -> Vec<&Secret>;

    /// The key that names the server, for error messages.
    fn address_key(&self) -> &'static str {
        "url"
    }

    /// The `host:port` of each server to which `egress.brokers` applies.
    fn addresses(&self) -> Vec<&str> {
        Vec::new()
    }

    /// If true, the message's value is the hook's body, and the other fields of the JSON message are
    /// in the header `metadata`.
    fn has_raw_body(&self) -> bool {
        false
    }

    /// With `message: body`, fails if the destination cannot carry these bytes unchanged.
    fn check_body(&self, _body: &[u8]) -> Result<(), SendError> {
        Ok(())
    }

    /// Whether a header name in lower case means something to the destination, or is invalid there.
    /// A sender's header of that name is not forwarded.
    fn reserves(&self, _name: &str) -> bool {
        false
    }

    /// Identifies a destination that keeps one message per event, and so cannot serve two sinks of a source.
    fn inbox<'a>(&'a self, _destination: &'a str) -> Option<[&'a str; 3]> {
        None
    }

    /// The parameters of the URL that have no effect.
    fn ignored_parameters(&self) -> &[String] {
        &[]
    }

    /// Sets the key of a message and adds the headers of this type. Pure.
    fn complete<'a>(&self, outgoing: &Outgoing<'a>, message: &mut Message<'a>) {
        outgoing.add_key_header(message);
    }

    fn transport(&self) -> Transport<'_>;
}

/// How the messages of a type leave the node.
pub enum Transport<'a> {
    /// Through a client on a thread of its own.
    Client(Broker<'a>),
    /// As HTTP requests of the core, under the egress rules.
    Http(&'a dyn HttpApi),
    /// Through the pull port.
    Pull(&'a pull::Pull),
}

/// The settings of a sink that has a network client.
#[derive(Clone, Copy)]
pub enum Broker<'a> {
    Kafka(&'a kafka::KafkaSink),
    Jetstream(&'a JetstreamConfig),
    Postgres(&'a postgres::Postgres),
    RabbitMq(&'a rabbitmq::RabbitMq),
    Redis(&'a redis::Redis),
}

/// Builds the requests to a service and reads its responses. Pure.
pub trait HttpApi {
    fn url(&self) -> &SinkUrl;
    fn auth(&self) -> Option<&SinkAuth>;
    fn publish(&self, message: &Message<'_>) -> Result<ApiRequest, SendError>;
    /// Succeeds only if the response confirms that the service stores the message.
    fn published(&self, status: u16, body: &[u8]) -> Result<(), SendError>;
    /// A request that looks up the destination, with its method and path.
    fn check(&self) -> (http::Method, &str, ApiRequest);
    fn checked(&self, status: u16, body: &[u8]) -> Result<Destination, SendError>;
}

pub struct ApiRequest {
    pub headers: Vec<(&'static str, &'static str)>,
    pub body: Vec<u8>,
}

/// The delivery for which a message is built.
pub struct Outgoing<'a> {
    pub sink: &'a BrokerSinkConfig,
    pub hook: &'a Envelope<'a>,
    pub replay_id: Option<&'a str>,
    /// The result of `key_from`, or else the sink's fixed key.
    pub key: Option<&'a str>,
}

impl<'a> Outgoing<'a> {
    fn add_key_header(&self, message: &mut Message<'a>) {
        let header = self
            .key
            .map(|key| ("ankusa_key".into(), key.as_bytes().into()));
        message.headers.extend(header);
    }

    /// The key, or else `tenant/source`.
    fn key_or_source(&self) -> Vec<u8> {
        let source = || [self.hook.tenant, b"/", self.hook.source].concat();
        self.key.map_or_else(source, Vec::from)
    }

    /// A server that deduplicates confirms and discards a message whose id it has seen. Only retries
    /// of one delivery may therefore have the same id.
    fn deduplication_id(&self) -> Vec<u8> {
        let mut id = self.hook.id.to_string();
        if let Some(suffix) = &self.sink.id_suffix {
            id.extend([":", suffix]);
        }
        if let Some(replay) = self.replay_id {
            id.extend([":replay:", replay]);
        }
        id.into_bytes()
    }
}

pub fn header<'a>(message: &'a Message<'_>, name: &str) -> Option<&'a [u8]> {
    let found = message.headers.iter().find(|(own, _)| *own == name);
    found.map(|(_, value)| &**value)
}

/// The headers as attributes for a cloud service. A value that the service would refuse is left out.
fn attributes<'a>(message: &'a Message<'_>) -> impl Iterator<Item = (&'a str, &'a str)> {
    message.headers().filter_map(|(name, value)| {
        let value = str::from_utf8(value).ok()?;
        let is_refused = |c: char| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}');
        let is_valid = (1..=1024).contains(&value.len()) && !value.contains(is_refused);
        is_valid.then_some((name, value))
    })
}

/// `key` if it is printable ASCII without spaces and short enough, or else its SHA-256 in hex.
fn identifier(key: &[u8], bytes_max: usize) -> String {
    match (1..=bytes_max).contains(&key.len()) && key.iter().all(u8::is_ascii_graphic) {
        true => String::from_utf8_lossy(key).into_owned(),
        false => hex::encode(digest(&SHA256, key)),
    }
}

/// The result of a check that found these ways to lose confirmed messages.
pub fn found_with_risks(found: String, risks: &[&str]) -> Destination {
    match risks {
        [] => Destination::Found(found),
        _ => Destination::Unknown(risks.join("; ")),
    }
}

/// The start of a server's error text.
pub fn excerpt(text: &str) -> String {
    text.chars().take(300).collect()
}

/// Whether several sinks in the list that contains `sink` have this key.
fn has_sibling(sink: &Reader<'_>, key: &str) -> bool {
    let list = Reader {
        values: sink.values,
        path: sink.path.rsplit_once('[').unwrap_or_default().0.into(),
        pattern: sink.pattern.trim_end_matches(".#").into(),
    };
    (0..list.len()).filter(|i| list.item(*i).has(key)).count() > 1
}

/// The names of the types that have a shared key, as a constant. Every type has `type`.
macro_rules! types_with {
    ($key:literal) => {{
        const FOUND: &([&str; 32], usize) = &$crate::sink_types::find_types($key);
        FOUND.0.split_at(FOUND.1).0
    }};
}
pub use self::redis::Redis;
pub use postgres::Postgres;
pub use pull::{LEASE_MAX, LEASES_MAX, Pull, PullPort};
pub use server::Server;
pub(super) use types_with;

pub(super) const fn find_types(key: &str) -> ([&'static str; 32], usize) {
    let (mut found, mut count, mut types) = ([""; 32], 0, ALL);
    while let [first, rest @ ..] = types {
        let (mut has_key, mut keys) = (key.eq_ignore_ascii_case("type"), first.shared_keys);
        while let [own, rest @ ..] = keys {
            (has_key, keys) = (has_key || own.eq_ignore_ascii_case(key), rest);
        }
        let mut names = first.names;
        while let (true, [name, rest @ ..]) = (has_key, names) {
            found[count] = name;
            (count, names) = (count + 1, rest);
        }
        types = rest;
    }
    (found, count)
}

/// `shared`, followed by the keys of all types, and their number.
pub(super) const fn join_keys(shared: &'static [Key]) -> ([Key; 128], usize) {
    let (mut all, mut count, mut keys, mut types) = ([shared[0]; 128], 0, shared, ALL);
    loop {
        match (keys, types) {
            ([key, rest @ ..], _) => {
                all[count] = *key;
                (count, keys) = (count + 1, rest);
            }
            ([], [next, rest @ ..]) => (keys, types) = (next.keys, rest),
            ([], []) => return (all, count),
        }
    }
}
