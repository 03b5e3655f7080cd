//! The client of a Redis or Valkey stream.

mod check;

use std::sync::Arc;
use std::time::Duration;

use ankusa_brokers::producer::{Destination, Message, SendError};
use ankusa_config::sink_types::{Redis, excerpt};
use ankusa_runtime::IoTask;
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::{AsyncConnectionConfig, RedisConnectionInfo, RedisError, Value};

use super::batch::{Protocol, Results};
use super::slot::Slot;
use super::stream::secure;
use crate::sinks::clients::{Failure, Stored};

pub(super) struct Connection {
    commands: MultiplexedConnection,
    /// The timeout of `WAIT`.
    wait_ms: u64,
    _io: IoTask,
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
        let stream = secure(server, slot.connect(server).await?).await?;
        let config = AsyncConnectionConfig::new().set_response_timeout(None);
        let connected = MultiplexedConnection::new_with_config(&login, stream, config).await;
        let (commands, io) = connected.map_err(|error| server.failed(error))?;
        let mut connection = Connection {
            commands,
            wait_ms: (timeout.as_millis() as u64 / 2).max(1),
            _io: IoTask::spawn(io),
        };
        // Otherwise each retry would add another entry while a replica is down.
        wait_for_replicas(self.wait_replicas, &mut connection).await?;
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
            for (name, value) in message.headers() {
                pipeline.arg(name).arg(value);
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
                wait_for_replicas(self.wait_replicas, connection).await?;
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

/// Succeeds when enough replicas have all that this connection wrote.
async fn wait_for_replicas(wanted: u64, connection: &mut Connection) -> Result<(), SendError> {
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

fn refused(error: RedisError) -> SendError {
    SendError::Broker(match error.code() {
        Some("MOVED" | "ASK") => {
            "the server is part of a Redis Cluster, which this sink does not support".into()
        }
        _ => excerpt(&error.to_string()),
    })
}
