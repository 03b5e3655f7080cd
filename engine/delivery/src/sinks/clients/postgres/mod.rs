//! Inserts a batch in one transaction and one round trip. The rows travel as array parameters, so
//! the content of a hook never becomes SQL. No state outlasts a transaction, which suits a pooler.
//!
//! A commit whose wait for a synchronous standby was interrupted is visible, but not replicated. The
//! retry finds its rows and writes no WAL, so it would not wait. It therefore writes a logical message.

mod check;
mod login;
mod mismatch;

use std::borrow::Cow;
use std::collections::HashSet;
use std::error::Error as _;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ankusa_brokers::producer::{Destination, Message, SendError};
use ankusa_config::sink_types::{Postgres, Server, excerpt, header};
use ankusa_runtime::IoTask;
use futures_util::future::join3;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Error, SimpleQueryMessage};

use super::batch::{Protocol, Results};
use super::slot::Slot;
use crate::sinks::clients::{Failure, Stored};

/// The headers that fill the text parameters of the insert.
const TEXTS: [&str; 6] = [
    "ankusa_idempotency_key",
    "ankusa_id",
    "ankusa_tenant_id",
    "ankusa_source_id",
    "ankusa_event_type",
    "ankusa_key",
];

const WRITE_WAL_AND_COMMIT: &str =
    "SELECT pg_logical_emit_message(true, 'ankusa', ''::text); COMMIT";

/// A message and its position in the batch.
type Row<'a> = (usize, &'a Message<'static>);

pub(super) struct Connection {
    client: Client,
    server: Server,
    begin: String,
    insert: String,
    /// The quoted name of the table.
    table: String,
    slot: Arc<Slot>,
    /// Set when the server has stopped waiting for a standby. The commit then succeeds with a warning.
    is_unreplicated: Arc<AtomicBool>,
    io: IoTask,
}

struct Committed {
    /// The idempotency keys of the new rows.
    keys: HashSet<String>,
    has_standby: bool,
}

impl Protocol for Postgres {
    type Connection = Connection;
    const NO_ANSWER: &str = "the database did not answer in time";
    /// The server inserts one batch while the other is sent or committed.
    const CONNECTIONS: usize = 2;

    async fn connect(
        &self,
        slot: &Arc<Slot>,
        table: &str,
        timeout: Duration,
    ) -> Result<Connection, SendError> {
        if self.others.is_empty() {
            return connect_to(self, &self.server, slot, table, timeout).await;
        }
        // Hosts that do not answer must leave time for the others, and for the insert.
        let (share, mut causes) = (timeout / (self.others.len() as u32 + 2), Vec::new());
        for server in self.servers() {
            let attempt = async {
                let connection = connect_to(self, server, slot, table, timeout).await?;
                connection.if_writable().await
            };
            match tokio::time::timeout(share, attempt)
                .await
                .unwrap_or_else(|_| Err(server.failed(Self::NO_ANSWER)))
            {
                Ok(connection) => return Ok(connection),
                Err(SendError::Connect(cause)) => causes.push(cause),
                Err(error) => causes.push(error.to_string()),
            }
        }
        Err(SendError::Connect(causes.join("; ")))
    }

    async fn write(
        &self,
        connection: &mut Connection,
        batch: &[Message<'static>],
    ) -> Result<Results, SendError> {
        // Two nodes that insert the same keys in different orders could deadlock.
        let mut rows = Vec::from_iter(batch.iter().enumerate());
        rows.sort_by_cached_key(|&(_, message)| header(message, TEXTS[0]));
        let (mut results, mut parts) = (vec![Ok(Stored::New); batch.len()], vec![&rows[..]]);
        while let Some(part) = parts.pop() {
            let error = match connection.insert(part).await {
                Ok(_) if connection.is_unreplicated.load(Relaxed) => {
                    return Err(SendError::Broker(
                        "the wait for the synchronous standby was canceled".into(),
                    ));
                }
                Ok(mut new) => {
                    for (index, message) in part {
                        if !new.remove(&*text(header(message, TEXTS[0]).unwrap_or_default())) {
                            results[*index] = Ok(Stored::Skipped);
                        }
                    }
                    continue;
                }
                Err(error) => error,
            };
            let of_row = of_row(&error).ok_or_else(|| connection.of_table(&error))?;
            match part {
                [(index, _)] => results[*index] = Err(of_row),
                _ => parts.extend(part.chunks(part.len().div_ceil(2)).rev()),
            }
        }
        if self.compares_bodies {
            rows.retain(|(index, _)| matches!(results[*index], Ok(Stored::Skipped)));
            let found = mismatch::among(&connection.client, &connection.table, &rows).await;
            for index in found.map_err(|error| connection.of_table(&error))? {
                results[index] = Err(SendError::Invalid(mismatch::ERROR.into()).into());
            }
        }
        Ok(results)
    }

    async fn check(
        &self,
        connection: &mut Connection,
        table: &str,
    ) -> Result<Destination, SendError> {
        connection
            .transact(&[], "COMMIT")
            .await
            .map_err(|error| connection.of_table(&error))?;
        self::check::table(&connection.client, &quote(table)).await
    }

    async fn close(connection: Connection) {
        // The library then sends `Terminate`.
        drop(connection.client);
        connection.io.finish().await;
    }
}

async fn connect_to(
    sink: &Postgres,
    server: &Server,
    slot: &Arc<Slot>,
    table: &str,
    timeout: Duration,
) -> Result<Connection, SendError> {
    let (client, mut io) = login::log_in(sink, server, slot).await?;
    let is_unreplicated = Arc::<AtomicBool>::default();
    let flag = Arc::clone(&is_unreplicated);
    let io = async move {
        while let Some(Ok(message)) = poll_fn(|cx| io.poll_message(cx)).await {
            // The text depends on the server's language, and the code is that of any warning.
            if matches!(message, AsyncMessage::Notice(notice) if notice.routine() == Some("SyncRepWaitForLSN"))
            {
                flag.store(true, Relaxed);
            }
        }
    };
    let table = quote(table);
    Ok(Connection {
        client,
        server: server.clone(),
        // Without the timeout, a backend that waits for a lock would outlive its connection.
        begin: format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = {}; \
                 SET LOCAL client_min_messages = warning; \
                 SELECT set_config('synchronous_commit', 'on', true) \
                 WHERE current_setting('synchronous_commit') = 'off'; \
                 SELECT 'standby' WHERE current_setting('synchronous_standby_names', true) <> ''",
            timeout.as_millis() * 8 / 10
        ),
        insert: format!(
            "INSERT INTO {table} (idempotency_key, id, tenant_id, source_id, event_type, key, metadata, body) \
                 SELECT unnest($1), unnest($2)::uuid, unnest($3), unnest($4), unnest($5), unnest($6), \
                 unnest($7)::json, unnest($8) ON CONFLICT (idempotency_key) DO NOTHING \
                 RETURNING idempotency_key::text"
        ),
        table,
        slot: Arc::clone(slot),
        is_unreplicated,
        io: IoTask::spawn(io),
    })
}

impl Connection {
    async fn if_writable(self) -> Result<Connection, SendError> {
        let query = "SELECT 1 WHERE current_setting('transaction_read_only') = 'off'";
        let rows = self
            .client
            .query_typed(query, &[])
            .await
            .map_err(|error| self.of_table(&error))?;
        match rows.is_empty() {
            true => Err(self.server.failed("the server is read-only")),
            false => Ok(self),
        }
    }

    fn of_table(&self, error: &Error) -> SendError {
        match error.code().map(|code| code.code()) {
            Some("42P10") => SendError::Broker(format!(
                "the table needs a unique index on idempotency_key alone, so it can be partitioned only by that column: {}",
                describe(error)
            )),
            Some(_) => SendError::Broker(describe(error)),
            None => self.server.failed(describe(error)),
        }
    }

    /// Returns the idempotency keys of the new rows.
    async fn insert(&self, rows: &[Row<'_>]) -> Result<HashSet<String>, Error> {
        let mut committed = self.transact(rows, "COMMIT").await?;
        if committed.keys.is_empty() && committed.has_standby {
            // With the rows, because a pooler may send this transaction to a new primary.
            committed = self.transact(rows, WRITE_WAL_AND_COMMIT).await?;
        }
        Ok(committed.keys)
    }

    async fn transact(&self, rows: &[Row<'_>], commit: &str) -> Result<Committed, Error> {
        let messages = || rows.iter().map(|(_, message)| *message);
        let texts = TEXTS.map(|name| Vec::from_iter(messages().map(|m| header(m, name).map(text))));
        let metadata = Vec::from_iter(messages().map(|m| header(m, "metadata").map(json)));
        let bodies = Vec::from_iter(messages().map(|message| &message.value[..]));
        let mut parameters: Vec<(&(dyn ToSql + Sync), Type)> = Vec::new();
        for column in texts.iter().chain([&metadata]) {
            parameters.push((column, Type::TEXT_ARRAY));
        }
        parameters.push((&bodies, Type::BYTEA_ARRAY));
        let insert = async {
            let inserted = self.client.query_typed(&self.insert, &parameters).await;
            self.slot.block(
                "a commit does not finish; check the synchronous standby and the server's disk",
            );
            inserted
        };
        // The client sends requests in the order in which they are first polled.
        let (begun, inserted, committed) = join3(
            self.client.simple_query(&self.begin),
            insert,
            self.client.batch_execute(commit),
        )
        .await;
        self.slot.unblock();
        if committed.is_err() && commit == WRITE_WAL_AND_COMMIT {
            // An error skips the rest of the query, so the transaction is still open.
            self.client.batch_execute("ROLLBACK").await?;
        }
        let (begun, inserted, ()) = (begun?, inserted?, committed?);
        Ok(Committed {
            keys: inserted.iter().map(|row| row.try_get(0)).collect::<Result<_, _>>()?,
            has_standby: begun.iter().any(|message| {
                matches!(message, SimpleQueryMessage::Row(row) if matches!(row.try_get(0), Ok(Some("standby"))))
            }),
        })
    }
}

fn quote(table: &str) -> String {
    format!("\"{}\"", table.replace('.', "\".\""))
}

/// The error for one row, if the content of a row can have caused it.
fn of_row(error: &Error) -> Option<Failure> {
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
        "22" => SendError::Invalid(describe(error)).into(),
        "23" if refusal.constraint().is_some()
            || matches!(refusal.column(), Some("event_type" | "key")) =>
        {
            SendError::Invalid(describe(error)).into()
        }
        "54" => SendError::TooLarge(describe(error)).into(),
        // These may be faults of the table, so they are retried: a missing partition, an added
        // NOT NULL column, an exception in a trigger, and a row security policy.
        "23" | "P0" => Failure::Refused(describe(error)),
        _ if matches!(
            refusal.routine(),
            Some("exec_stmt_raise" | "ExecWithCheckOptions")
        ) =>
        {
            Failure::Refused(describe(error))
        }
        _ => return None,
    })
}

/// Leaves out the server's detail, which quotes the row.
pub(super) fn describe(error: &Error) -> String {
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
