//! `type: redis`: one entry per hook in a stream of Redis or Valkey.

mod check;

use std::sync::Arc;
use std::time::Duration;

use ankusa_intake::internal::Destination;
use ankusa_intake::producer::{Message, SendError};
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::{AsyncConnectionConfig, RedisConnectionInfo, RedisError, Value};

use super::batch::{Protocol, Results};
use super::server::{IoTask, Server, no_query};
use super::slot::Slot;
use super::{Failure, Registration, SinkType, Stored, Transport, excerpt};
use crate::config::broker_sinks::BrokerSinkConfig;
use crate::config::key::{Key, Unit};
use crate::config::problem::Fault;
use crate::config::values::Reader;
use crate::config::{DispatchConfig, Secret, SinkKind, text};

const NAMES: &[&str] = &["redis"];

#[rustfmt::skip]
pub(super) const TYPE: Registration = Registration {
    names: NAMES,
    keys: &[
        Key::text("sources.*.sinks.#.stream", &text::ANY, "The key of the [stream](../guides/queues.md#redis). The first entry creates it.").required().types(NAMES).live(),
        Key::int("sources.*.sinks.#.wait_replicas", 0, 64, Unit::Of("replicas"), "The number of replicas that must have an entry before it counts as delivered. With 0, a failover can lose entries.").or("0").types(NAMES).live(),
        Key::int("sources.*.sinks.#.max_length", 1, 1_000_000_000, Unit::Of("entries"), "Trims the stream to about this many entries. This deletes the oldest ones, even if no consumer has read them. If absent, the node never trims it.").types(NAMES).live(),
    ],
    shared_keys: &["url", "tls", "timeout_ms", "key_from", "max_record_bytes"],
    read,
};

#[derive(Clone, Debug)]
struct Redis {
    server: Server,
    database: u16,
    wait_replicas: u64,
    max_length: Option<u64>,
}

struct Connection {
    commands: MultiplexedConnection,
    /// The timeout of `WAIT`.
    wait_ms: u64,
    _io: IoTask,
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

    fn transport(&self) -> Transport<'_> {
        Transport::Client(self)
    }
}

impl Protocol for Redis {
    type Connection = Connection;
    const NO_ANSWER: &str = "the server did not answer in time";

    async fn connect(
        &self,
        slot: &Arc<Slot>,
        _: &str,
        timeout: Duration,
    ) -> Result<Self::Connection, SendError> {
        let server = &self.server;
        let mut login = RedisConnectionInfo::default().set_db(self.database.into());
        if !server.user.is_empty() {
            login = login.set_username(&server.user);
        }
        if let Some(password) = &server.password {
            login = login.set_password(password.expose_str());
        }
        let stream = server.secure(slot.connect(server).await?).await?;
        let config = AsyncConnectionConfig::new().set_response_timeout(None);
        let connected = MultiplexedConnection::new_with_config(&login, stream, config).await;
        let (commands, io) = connected.map_err(|error| server.failed(error))?;
        let mut connection = Connection {
            commands,
            wait_ms: (timeout.as_millis() as u64 / 2).max(1),
            _io: IoTask::spawn(io),
        };
        // Otherwise each retry would add another entry while a replica is down.
        self.wait_for_replicas(&mut connection).await?;
        Ok(connection)
    }

    async fn write(
        &self,
        connection: &mut Connection,
        batch: &[Message<'static>],
    ) -> Result<Results, SendError> {
        let mut pipeline = redis::pipe();
        for message in batch {
            pipeline.cmd("XADD").arg(&*message.destination);
            if let Some(length) = self.max_length {
                pipeline.arg("MAXLEN").arg("~").arg(length);
            }
            pipeline.arg("*");
            for (name, value) in &message.headers {
                pipeline.arg(*name).arg(&value[..]);
            }
            pipeline.arg("message").arg(&message.value[..]);
        }
        let replies = connection
            .commands
            .req_packed_commands(&pipeline, 0, batch.len())
            .await;
        let replies = replies.map_err(|error| self.server.failed(error))?;
        let results = Vec::from_iter(replies.into_iter().map(
            |reply| match reply.extract_error() {
                Ok(Value::BulkString(_)) => Ok(Stored::New),
                Ok(_) => Err(SendError::Broker("the reply is not an entry ID".into())),
                Err(error) => Err(refused(error)),
            },
        ));
        match results.first() {
            // After a failover, only a new connection reaches the primary.
            Some(Err(error)) if results.iter().all(Result::is_err) => Err(error.clone()),
            _ => {
                self.wait_for_replicas(connection).await?;
                Ok(results
                    .into_iter()
                    .map(|result| result.map_err(Failure::Send))
                    .collect())
            }
        }
    }

    async fn check(
        &self,
        connection: &mut Connection,
        stream: &str,
    ) -> Result<Destination, SendError> {
        check::stream(self, &mut connection.commands, stream).await
    }
}

impl Redis {
    /// Succeeds when enough replicas have all that this connection wrote.
    async fn wait_for_replicas(&self, connection: &mut Connection) -> Result<(), SendError> {
        let wanted = self.wait_replicas;
        if wanted == 0 {
            return Ok(());
        }
        let mut wait = redis::cmd("WAIT");
        wait.arg(wanted).arg(connection.wait_ms);
        let count: u64 = wait
            .query_async(&mut connection.commands)
            .await
            .map_err(refused)?;
        match count >= wanted {
            true => Ok(()),
            false => Err(SendError::Broker(format!(
                "{count} of {wanted} replicas confirmed in time (wait_replicas)"
            ))),
        }
    }
}

fn refused(error: RedisError) -> SendError {
    SendError::Broker(match error.code() {
        Some("MOVED" | "ASK") => {
            "the server is part of a Redis Cluster, which this sink does not support".into()
        }
        _ => excerpt(&error.to_string()),
    })
}
