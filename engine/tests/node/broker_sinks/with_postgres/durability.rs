//! A delivered row is kept, or the operator learns why it may not be.

use super::*;

const WAITING: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND usename = 'u'";

/// A primary and its synchronous standby.
fn replicated() -> (Postgres, Postgres) {
    let primary = Postgres::start();
    // This would hide the warning about an interrupted wait.
    primary.sql("ALTER USER u SET client_min_messages = error");
    let args = format!(
        "-N -R -c fast -D data -d postgres://postgres@{}",
        primary.address
    );
    let mut standby = Postgres::with_data("pg_basebackup", &args);
    primary.sql("ALTER SYSTEM SET synchronous_standby_names = '*'");
    primary.sql("SELECT pg_reload_conf()");
    standby.run();
    let is_synchronous =
        || (primary.sql("SELECT sync_state FROM pg_stat_replication") == "sync").then_some(());
    ankusa_harness::poll(WAIT_TIMEOUT, is_synchronous).unwrap();
    (primary, standby)
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_failover_after_an_interrupted_commit_loses_no_row() {
    let (primary, mut standby) = replicated();
    let ([old], [new]) = (primary.sink(""), standby.sink(""));
    let node = start([("s", old.clone())]);
    doctor(&node, [("s", "ok", "")]);
    standby.daemon = None;
    let id = node.post("s", &json!({}));
    let next_wait = |previous: &str| {
        node.until_some("a commit that waits", || {
            assert_eq!(
                node.get(&format!("/v1/hooks/{id}")).0,
                200,
                "delivered without the standby"
            );
            let transaction = primary.sql(&format!("SELECT backend_xid {WAITING}"));
            (!["", previous].contains(&&*transaction)).then_some(transaction)
        })
    };
    let mut transaction = next_wait("");
    for verb in ["cancel", "terminate", "cancel"] {
        primary.sql(&format!("SELECT pg_{verb}_backend(pid) {WAITING}"));
        transaction = next_wait(&transaction);
    }
    doctor(&node, [("s", "failed", "no synchronous standby")]);

    primary.sql("ALTER USER u NOLOGIN");
    primary.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'u'");
    drop(primary);
    standby.run();
    standby.sql("SELECT pg_promote()");
    assert_eq!(standby.sql("SELECT id FROM ankusa_inbox"), "");
    reload(&node, &old, &new);
    wait_delivered(&node, &id);
    assert_eq!(standby.sql("SELECT id FROM ankusa_inbox"), id);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_server_that_waits_for_its_standby_collects_no_connections() {
    let (primary, mut standby) = replicated();
    // This user needs no password. In a debug build, hashing one can exceed the short timeout.
    let keys = primary.sink("").concat().replace("//u:", "//postgres:");
    let (ids, _) = conformance::check_hang(
        &keys,
        (primary.address, 2),
        "synchronous standby",
        |is_hung| match is_hung {
            true => standby.daemon = None,
            false => standby.run(),
        },
    );
    standby.sql("SELECT pg_promote()");
    assert_eq!(
        standby.sql("SELECT count(*) FROM ankusa_inbox"),
        ids.len().to_string()
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn rows_that_are_skipped_after_the_dedupe_ttl_are_counted() {
    let server = Postgres::start();
    let sources = source("s", &server.sink("")).replace("json: id", "body: sha256, ttl_seconds: 1");
    let node = Node::start_as(free_port(), &[], SETTINGS, &sources);
    let mut ids = std::collections::BTreeSet::new();
    node.until_some("three hooks", || {
        ids.insert(node.post("s", &json!({})));
        (ids.len() == 3).then_some(())
    });
    let series = r#"ankusa_sink_skipped_rows_total{source_id="s",sink="out0"} 2"#;
    node.until(series, || {
        node.call(node.admin, "GET", "/metrics", None)
            .1
            .contains(series)
    });
    assert_eq!(server.sql("SELECT count(*) FROM ankusa_inbox"), "1");
    node.until_logged("does not apply to the table ankusa_inbox");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn doctor_names_a_table_that_loses_or_refuses_rows() {
    let server = Postgres::start();
    let cases = [
        ("volatile", "SET UNLOGGED", "warning", "UNLOGGED"),
        (
            "closed",
            "ENABLE ROW LEVEL SECURITY",
            "failed",
            "row security",
        ),
        (
            "blind",
            "ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON blind FOR INSERT WITH CHECK (true)",
            "failed",
            "row security",
        ),
        (
            "permitted",
            "ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON permitted TO u USING (true)",
            "ok",
            "",
        ),
        ("extended", "ADD n int NOT NULL", "failed", "no default"),
    ];
    let node = start(cases.map(|(table, change, ..)| {
        server.create(table);
        server.sql(&format!("ALTER TABLE {table} {change}"));
        (table, server.sink(&format!(", table: {table}")).concat())
    }));
    for (table, _, result, _) in cases {
        let id = node.post(table, &json!({}));
        match result {
            "failed" => wait_error(&node, table, "violates"),
            _ => wait_delivered(&node, &id),
        }
    }
    doctor(
        &node,
        cases.map(|(table, _, result, detail)| (table, result, detail)),
    );
    server.sql("ALTER SYSTEM SET fsync = off");
    server.sql("SELECT pg_reload_conf()");
    node.until("the setting", || server.sql("SHOW fsync") == "off");
    doctor(&node, [("permitted", "warning", "fsync is off")]);
}
