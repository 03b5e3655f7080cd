//! The `postgres` sink, compared with a plain client that inserts the same rows in batches.
//!
//! The node runs on the server core and PostgreSQL on the load core. Each round starts
//! with an empty table and a checkpoint.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::json;
use tokio_postgres::types::ToSql;
use tokio_postgres::{Client, Config, NoTls};

use super::ratio;
use super::rig::{Rig, TIMEOUT, fill};
use crate::child::Node;
use crate::peers::postgres;
use crate::report::Report;

pub(super) const TABLE: &str = include_str!("../../../docs/examples/inbox.sql");
/// The largest batch of the sink.
const BATCH_ROWS: usize = 512;
const INSERT: &str = "INSERT INTO ankusa_inbox (idempotency_key, id, tenant_id, source_id, metadata, body) \
    SELECT unnest($1::text[]), unnest($2::text[])::uuid, unnest($3::text[]), unnest($4::text[]), \
    unnest($5::text[])::json, unnest($6::bytea[]) ON CONFLICT (idempotency_key) DO NOTHING";

pub(super) fn run(rig: &Rig<'_>, report: &mut Report, hooks: u64) -> Result<()> {
    let mut database = postgres::start(
        None,
        &std::path::absolute(rig.directory())?,
        rig.args.bench.load_core,
    )?
    .server;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let result = runtime.block_on(measure(rig, report, database.address, hooks));
    drop(runtime);
    database.stop();
    result
}

async fn measure(
    rig: &Rig<'_>,
    report: &mut Report,
    address: SocketAddr,
    hooks: u64,
) -> Result<()> {
    let stream = tokio::net::TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let (client, io) = Config::new()
        .user("bench")
        .dbname("postgres")
        .connect_raw(stream, NoTls)
        .await?;
    tokio::spawn(io);
    client.batch_execute(TABLE).await?;
    let mut setup = rig.setup("ankusa");
    // With pacing, a resumed sink would ramp up.
    *setup.sink() = json!({ "name": "app", "type": "postgres", "url": format!("postgres://bench@{address}/postgres"), "pacing": false });
    let running = rig.node(setup.paused())?;
    let (node, mut of_sink, mut of_client) = (running.node()?, Vec::new(), Vec::new());
    for round in rig.rounds() {
        fill(&running.subject, &round, hooks)?;
        running.settle()?;
        empty(&client).await?;
        let start = Instant::now();
        set_paused(node, false)?;
        while node.live_hooks() != Some(0) {
            ensure!(start.elapsed() < TIMEOUT, "the backlog did not drain");
            std::thread::sleep(Duration::from_millis(20));
        }
        of_sink.push(hooks as f64 / start.elapsed().as_secs_f64());
        set_paused(node, true)?;
        running.settle()?;
        of_client.push(insert_again(&client, hooks).await?);
    }
    report.add("postgres sink", "1/s", &of_sink);
    report.add("plain client", "1/s", &of_client);
    report.figure(ratio(
        "postgres sink over plain client".into(),
        &of_sink,
        &of_client,
    ));
    Ok(())
}

fn set_paused(node: &Node, paused: bool) -> Result<()> {
    let (path, body) = (
        "/v1/tenants/default/sources/demo/sinks/app",
        json!({ "paused": paused }),
    );
    let (status, text) =
        ankusa_harness::http::request(node.admin, "PATCH", path, &body.to_string(), TIMEOUT)?;
    ensure!(status == 200, "cannot pause or resume the sink: {text}");
    Ok(())
}

async fn empty(client: &Client) -> Result<()> {
    client.batch_execute("TRUNCATE ankusa_inbox").await?;
    Ok(client.batch_execute("CHECKPOINT").await?)
}

/// Reads the sink's rows into memory, and returns the rate at which they are inserted again.
async fn insert_again(client: &Client, hooks: u64) -> Result<f64> {
    let select = "SELECT idempotency_key, id::text, tenant_id, source_id, metadata::text, body FROM ankusa_inbox";
    let rows = client.query(select, &[]).await?;
    ensure!(
        rows.len() as u64 == hooks,
        "the table has {} of {hooks} rows",
        rows.len()
    );
    empty(client).await?;
    let (insert, start) = (client.prepare(INSERT).await?, Instant::now());
    for batch in rows.chunks(BATCH_ROWS) {
        let texts = [0, 1, 2, 3, 4]
            .map(|column| Vec::from_iter(batch.iter().map(|row| row.get::<usize, &str>(column))));
        let bodies = Vec::from_iter(batch.iter().map(|row| row.get::<_, &[u8]>(5)));
        let columns = texts.iter().map(|column| column as &(dyn ToSql + Sync));
        client
            .execute(&insert, &Vec::from_iter(columns.chain([&bodies as _])))
            .await?;
    }
    Ok(hooks as f64 / start.elapsed().as_secs_f64())
}
