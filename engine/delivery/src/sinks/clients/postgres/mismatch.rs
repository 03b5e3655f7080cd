//! Finds the skipped rows whose idempotency key belongs to another event in the table.
//!
//! The table outlives the node's dedupe keys, so it can meet a different event with a known key that the node cannot.

use ankusa_config::sink_types::header;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error};

use super::{Row, TEXTS, text};

pub(super) const ERROR: &str = "the table has a row with this idempotency key and another body; if this is a \
    different event, change that row's key or delete the row, and replay";

const READABLE_COLUMNS: &str =
    "SELECT has_column_privilege($1, 'body', 'SELECT'), has_column_privilege($1, 'id', 'SELECT')";

/// The positions in their batch of those `rows` for which `table` has another body. Empty if the user may not read
/// the bodies.
pub(super) async fn among(
    client: &Client,
    table: &str,
    rows: &[Row<'_>],
) -> Result<Vec<usize>, Error> {
    if rows.is_empty() {
        return Ok(Vec::new());
    }
    let readable = client
        .query_typed_one(READABLE_COLUMNS, &[(&table, Type::TEXT)])
        .await?;
    if !readable.try_get(0)? {
        return Ok(Vec::new());
    }
    // A replay of the same hook has another body if the sink's transform has changed.
    let of_other_hook = match readable.try_get(1)? {
        true => "AND stored.id::text <> new.id",
        false => "",
    };
    let query = format!(
        "SELECT new.at FROM unnest($1, $2, $3) WITH ORDINALITY AS new (key, id, body, at) \
         JOIN {table} stored ON stored.idempotency_key = new.key WHERE stored.body <> new.body {of_other_hook}"
    );
    let column = |name| {
        Vec::from_iter(
            rows.iter()
                .map(|(_, message)| header(message, name).map(text)),
        )
    };
    let (keys, ids) = (column(TEXTS[0]), column(TEXTS[1]));
    let bodies = Vec::from_iter(rows.iter().map(|(_, message)| &message.value[..]));
    let parameters: [(&(dyn ToSql + Sync), Type); 3] = [
        (&keys, Type::TEXT_ARRAY),
        (&ids, Type::TEXT_ARRAY),
        (&bodies, Type::BYTEA_ARRAY),
    ];
    let found = client.query_typed(&query, &parameters).await?;
    let position = |row: &tokio_postgres::Row| Ok(rows[row.try_get::<_, i64>(0)? as usize - 1].0);
    found.iter().map(position).collect()
}
