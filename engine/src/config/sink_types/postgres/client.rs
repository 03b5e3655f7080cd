//! Inserts a batch in one transaction and one round trip. The rows travel as array parameters, so
//! the content of a hook never becomes SQL. No state outlasts a transaction, which suits a pooler.

use std::borrow::Cow;
use std::error::Error as _;
use std::time::Duration;

use ankusa_intake::internal::Destination;
use ankusa_intake::producer::{Message, SendError};
use futures_util::future::join3;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_postgres::config::SslMode;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Config, Error, NoTls};

use super::Postgres;
use crate::config::sink_types::batch::{Protocol, Results};
use crate::config::sink_types::server::IoTask;
use crate::config::sink_types::{excerpt, header};

/// The message `SSLRequest`: its length and its code.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// The headers that fill the text parameters of the insert.
const TEXTS: [&str; 6] = [
    "ankusa_idempotency_key",
    "ankusa_id",
    "ankusa_tenant_id",
    "ankusa_source_id",
    "ankusa_event_type",
    "ankusa_key",
];

pub(in crate::config::sink_types) struct Connection {
    client: Client,
    begin: String,
    insert: String,
    _io: IoTask,
}

impl Protocol for Postgres {
    type Connection = Connection;
    const NO_ANSWER: &str = "the database did not answer in time";
    /// The server inserts one batch while the other is sent or committed.
    const CONNECTIONS: usize = 2;

    async fn connect(&self, table: &str, timeout: Duration) -> Result<Connection, SendError> {
        let server = &self.0;
        let mut tcp = server.connect().await?;
        if server.uses_tls {
            tcp.write_all(&SSL_REQUEST)
                .await
                .map_err(|e| server.failed(e))?;
            if tcp.read_u8().await.map_err(|e| server.failed(e))? != b'S' {
                return Err(server.failed("the server does not support TLS"));
            }
        }
        let mut config = Config::new();
        config
            .user(&server.user)
            .application_name("ankusa")
            .ssl_mode(SslMode::Disable);
        if let Some(password) = &server.password {
            config.password(password.expose());
        }
        if !server.path.is_empty() {
            config.dbname(&server.path);
        }
        let connected = config.connect_raw(server.secure(tcp).await?, NoTls).await;
        let (client, io) = connected.map_err(|error| server.failed(describe(&error)))?;
        Ok(Connection {
            client,
            // Without the timeout, a backend that waits for a lock would outlive its connection.
            begin: format!(
                "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = {}; \
                 SELECT set_config('synchronous_commit', 'on', true) \
                 WHERE current_setting('synchronous_commit') = 'off'",
                timeout.as_millis() * 8 / 10
            ),
            insert: format!(
                "INSERT INTO \"{}\" (idempotency_key, id, tenant_id, source_id, event_type, key, metadata, body) \
                 SELECT unnest($1), unnest($2)::uuid, unnest($3), unnest($4), unnest($5), unnest($6), \
                 unnest($7)::json, unnest($8) ON CONFLICT (idempotency_key) DO NOTHING",
                table.replace('.', "\".\"")
            ),
            _io: IoTask::spawn(io),
        })
    }

    async fn write(
        &self,
        connection: &mut Connection,
        batch: &[Message<'static>],
    ) -> Result<Results, SendError> {
        // Two nodes that insert the same keys in different orders could deadlock.
        let mut rows = Vec::from_iter(batch.iter().enumerate());
        rows.sort_by_cached_key(|&(_, message)| header(message, TEXTS[0]));
        let (mut results, mut parts) = (vec![Ok(()); batch.len()], vec![&rows[..]]);
        while let Some(part) = parts.pop() {
            let Err(error) = connection.insert(part).await else {
                continue;
            };
            let of_row = of_row(&error).ok_or_else(|| self.of_table(&error))?;
            match part {
                [(index, _)] => results[*index] = Err(of_row),
                _ => parts.extend(part.chunks(part.len().div_ceil(2)).rev()),
            }
        }
        Ok(results)
    }

    async fn check(&self, connection: &mut Connection, _: &str) -> Result<Destination, SendError> {
        connection
            .insert(&[])
            .await
            .map_err(|error| self.of_table(&error))?;
        Ok(Destination::Found(
            "the table has the columns and the unique index, and the user may insert".into(),
        ))
    }
}

impl Postgres {
    fn of_table(&self, error: &Error) -> SendError {
        match error.as_db_error() {
            Some(_) => SendError::Broker(describe(error)),
            None => self.0.failed(describe(error)),
        }
    }
}

impl Connection {
    async fn insert(&self, rows: &[(usize, &Message<'static>)]) -> Result<(), Error> {
        let messages = || rows.iter().map(|(_, message)| *message);
        let texts = TEXTS.map(|name| Vec::from_iter(messages().map(|m| header(m, name).map(text))));
        let metadata = Vec::from_iter(messages().map(|m| header(m, "metadata").map(json)));
        let bodies = Vec::from_iter(messages().map(|message| &message.value[..]));
        let mut parameters: Vec<(&(dyn ToSql + Sync), Type)> = Vec::new();
        for column in texts.iter().chain([&metadata]) {
            parameters.push((column, Type::TEXT_ARRAY));
        }
        parameters.push((&bodies, Type::BYTEA_ARRAY));
        // The client sends requests in the order in which they are first polled.
        let (begun, inserted, committed) = join3(
            self.client.batch_execute(&self.begin),
            self.client.query_typed(&self.insert, &parameters),
            self.client.batch_execute("COMMIT"),
        )
        .await;
        begun.and(inserted).and(committed)
    }
}

/// The error for one row, if the content of a row can have caused it.
fn of_row(error: &Error) -> Option<SendError> {
    let refusal = error.as_db_error()?;
    Some(match refusal.code().code().get(..2)? {
        // An exhausted sequence, and the protection against a wraparound of IDs, concern every row.
        "22" if refusal.code().code() == "2200H" => return None,
        "54" if matches!(
            refusal.routine(),
            Some("GetNewTransactionId" | "GetNewMultiXactId")
        ) =>
        {
            return None;
        }
        "22" => SendError::Invalid(describe(error)),
        // A missing partition and a NOT NULL column have no constraint name, and concern every row.
        "23" if refusal.constraint().is_some() => SendError::Invalid(describe(error)),
        "54" => SendError::TooLarge(describe(error)),
        // An exception in a trigger.
        "P0" => SendError::Broker(describe(error)),
        _ => return None,
    })
}

/// Leaves out the server's detail, which quotes the row.
fn describe(error: &Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(error), _) => format!(
            "{} (SQLSTATE {})",
            excerpt(error.message()),
            error.code().code()
        ),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}

/// A `text` value must be UTF-8 without NUL. Different idempotency keys stay different, because
/// none has exactly one colon.
fn text(bytes: &[u8]) -> Cow<'_, str> {
    match str::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => text.into(),
        _ => format!("hex:{}", hex::encode(bytes)).into(),
    }
}

/// Replaces NUL, for which the JSON operators of PostgreSQL fail.
fn json(bytes: &[u8]) -> Cow<'_, str> {
    let json = text(bytes);
    if !json.contains(r"\u0000") {
        return json;
    }
    let parts = json
        .split(r"\\")
        .map(|part| part.replace(r"\u0000", r"\ufffd"));
    Vec::from_iter(parts).join(r"\\").into()
}
