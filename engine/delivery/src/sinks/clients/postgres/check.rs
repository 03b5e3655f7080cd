//! The `doctor` checks of a table that an insert of no rows does not cover.

use ankusa_brokers::producer::{Destination, SendError};
use ankusa_config::sink_types::found_with_risks;
use tokio_postgres::Client;
use tokio_postgres::types::Type;

use super::describe;

/// An SQL condition on the table `t` and the server `s`, and its description.
type Finding = (&'static str, &'static str);

const FROM: &str = "FROM pg_class t, (SELECT current_setting('synchronous_standby_names') <> '' AS is_synchronous,
    EXISTS (SELECT FROM pg_stat_replication WHERE NOT EXISTS
        (SELECT FROM pg_replication_slots WHERE active_pid = pid AND slot_type = 'logical')) AS has_standby) s
    WHERE t.oid = $1::regclass";

/// Every insert fails.
const FAULTS: &[Finding] = &[
    (
        "row_security_active(t.oid) AND EXISTS (SELECT FROM unnest(ARRAY['a', 'r']) command WHERE NOT EXISTS
            (SELECT FROM pg_policy, unnest(polroles) r WHERE polrelid = t.oid AND polpermissive
             AND polcmd::text IN (command, '*') AND (r = 0 OR pg_has_role(r, 'USAGE'))))",
        "row security is enabled, and the user lacks a policy for INSERT or SELECT",
    ),
    (
        "NOT relhastriggers AND EXISTS (SELECT FROM pg_attribute JOIN pg_type y ON y.oid = atttypid
            WHERE attrelid = t.oid AND attnum > 0 AND attnotnull AND NOT atthasdef AND attidentity = '' AND typdefault IS NULL
            AND attname NOT IN ('idempotency_key', 'id', 'tenant_id', 'source_id', 'event_type', 'key', 'metadata', 'body'))",
        "an added column is NOT NULL and has no default",
    ),
    (
        "relkind = 'p' AND NOT EXISTS (SELECT FROM pg_partition_tree(t.oid) WHERE isleaf)",
        "the table has no partitions",
    ),
    (
        "is_synchronous AND current_setting('synchronous_commit') <> 'local' AND NOT EXISTS (SELECT FROM pg_stat_replication)",
        "no synchronous standby is connected, so commits do not finish",
    ),
];

/// Committed rows can be lost.
const RISKS: &[Finding] = &[
    (
        "relpersistence = 'u' OR EXISTS (SELECT FROM pg_partition_tree(t.oid) JOIN pg_class p ON p.oid = relid WHERE p.relpersistence = 'u')",
        "the table or a partition is UNLOGGED, so a crash or a failover empties it",
    ),
    (
        "current_setting('fsync') = 'off'",
        "fsync is off, so a power failure can lose committed rows",
    ),
    (
        "has_standby AND NOT is_synchronous",
        "the standbys are asynchronous, so a failover to one can lose committed rows",
    ),
    (
        "is_synchronous AND current_setting('synchronous_commit') = 'local'",
        "synchronous_commit is local, so a failover can lose committed rows",
    ),
];

pub(super) async fn table(client: &Client, quoted: &str) -> Result<Destination, SendError> {
    let found = "the table has the columns and the unique index, and the user may insert";
    let conditions = Vec::from_iter(FAULTS.iter().chain(RISKS).map(|(condition, _)| *condition));
    let query = format!("SELECT {} {FROM}", conditions.join(", "));
    let row = match client
        .query_typed_one(&query, &[(&quoted, Type::TEXT)])
        .await
    {
        Ok(row) => row,
        Err(error) => {
            let cause = describe(&error);
            return Ok(Destination::Unknown(format!(
                "{found}, but its durability was not checked: {cause}"
            )));
        }
    };
    let [faults, risks] = [(FAULTS, 0), (RISKS, FAULTS.len())].map(|(findings, first)| {
        let columns = findings.iter().zip(first..);
        let holding = columns.filter(|(_, column)| row.try_get(*column).unwrap_or(false));
        Vec::from_iter(holding.map(|((_, text), _)| *text))
    });
    match faults.is_empty() {
        true => Ok(found_with_risks(found.into(), &risks)),
        false => Err(SendError::Broker(faults.join("; "))),
    }
}
