//! `type: redis`: one entry per hook in a stream of Redis or Valkey.

use super::server::{Server, no_query};
use super::{Broker, Registration, SinkType, Transport};
use crate::areas::broker_sinks::BrokerSinkConfig;
use crate::key::{Key, Unit};
use crate::problem::Fault;
use crate::values::Reader;
use crate::{DispatchConfig, Secret, SinkKind, text};

const NAMES: &[&str] = &["redis"];

#[rustfmt::skip]
pub(super) const TYPE: Registration = Registration {
    names: NAMES,
    keys: &[
        Key::text("sources.*.sinks.#.stream", &text::ANY, "The key of the [stream](../guides/queues.md#redis). The first entry creates it.").required().types(NAMES).live(),
        Key::int("sources.*.sinks.#.wait_replicas", 0, 64, Unit::Of("replicas"), "The number of replicas that must have an entry before it counts as delivered. With 0, a failover can lose entries.").or("0").types(NAMES).live(),
        Key::int("sources.*.sinks.#.max_length", 1, 1_000_000_000, Unit::Of("entries"), "Trims the stream to about this many entries. This deletes the oldest ones, even if no consumer has read them. If absent, the node never trims it.").types(NAMES).live(),
    ],
    shared_keys: &["url", "tls", "timeout_ms", "key_from", "max_record_bytes", "message", "forward"],
    read,
};

#[derive(Clone, Debug)]
pub struct Redis {
    pub server: Server,
    pub database: u16,
    pub wait_replicas: u64,
    pub max_length: Option<u64>,
}

fn read(r: &Reader<'_>, dispatch: &DispatchConfig) -> SinkKind {
    let server = Server::read(
        r,
        &[("redis", 6379, false), ("rediss", 6379, true)],
        no_query,
    );
    let database = server.path.parse().ok();
    if database.is_none() && !server.path.is_empty() {
        r.fault(
            "url",
            Fault::Rule("its path must be a database number".into()),
        );
    }
    let redis = Redis {
        server,
        database: database.unwrap_or(0),
        wait_replicas: r.int("wait_replicas"),
        max_length: r.int_opt("max_length"),
    };
    BrokerSinkConfig::read(r, dispatch, redis, r.text("stream")).into_kind()
}

impl SinkType for Redis {
    fn name(&self) -> &'static str {
        NAMES[0]
    }

    fn secrets(&self) -> Vec<&Secret> {
        self.server.secrets()
    }

    fn addresses(&self) -> Vec<&str> {
        vec![&self.server.address]
    }

    fn reserves(&self, name: &str) -> bool {
        name == "message"
    }

    fn transport(&self) -> Transport<'_> {
        Transport::Client(Broker::Redis(self))
    }
}
