mod durability;
mod urls;

use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;

use super::*;

const TABLE: &str = include_str!("../../../../docs/examples/inbox.sql");
/// PostgreSQL does not run as root.
const NOBODY: u32 = 65534;

/// A server on which the user `u` needs TLS and a password, and has only the documented privileges.
struct Postgres {
    daemon: Option<Daemon>,
    address: SocketAddr,
    dir: tempfile::TempDir,
}

impl Postgres {
    fn start() -> Postgres {
        let mut server = Postgres::with_data(
            "initdb",
            "-N -D data -U postgres -A trust -E UTF8 --no-locale",
        );
        let rules = "host all,replication postgres 127.0.0.1/32 trust\nhostssl all u 127.0.0.1/32 scram-sha-256\n";
        std::fs::write(server.dir.path().join("data/pg_hba.conf"), rules).unwrap();
        server.run();
        server.sql("CREATE USER u PASSWORD 'p@ss/word'");
        server.create("ankusa_inbox");
        server
    }

    /// A stopped server whose data directory this program creates.
    fn with_data(program: &str, args: &str) -> Postgres {
        let (dir, address) = (tempfile::tempdir().unwrap(), free_port());
        certificates(dir.path());
        let is_root = dir.path().metadata().unwrap().uid() == 0;
        for name in ["", "peer.key"] {
            chown(dir.path().join(name), is_root.then_some(NOBODY), None).unwrap();
        }
        let server = Postgres {
            daemon: None,
            address,
            dir,
        };
        output(&mut server.command(program, args));
        server
    }

    fn command(&self, program: &str, args: &str) -> Command {
        let mut command = Command::new(program);
        if self.dir.path().metadata().unwrap().uid() == NOBODY {
            command.uid(NOBODY).gid(NOBODY);
        }
        command.current_dir(&self.dir).args(args.split(' '));
        command
    }

    fn run(&mut self) {
        let args = format!(
            "-D data -h 127.0.0.1 -p {} --unix_socket_directories= --synchronous_commit=off \
             --ssl=on --ssl_cert_file=../peer.crt --ssl_key_file=../peer.key",
            self.address.port()
        );
        let daemon = Daemon::spawn(&mut self.command("postgres", &args));
        daemon.until_logged("ready to accept");
        self.daemon = Some(daemon);
    }

    fn create(&self, table: &str) {
        let sql = format!("{TABLE} GRANT INSERT, SELECT (idempotency_key) ON ankusa_inbox TO u");
        self.sql(&sql.replace("ankusa_inbox", table));
    }

    fn psql(&self, sql: &str) -> Command {
        let mut command = Command::new("psql");
        command.args([
            "-XAtq",
            &format!("postgres://postgres@{}", self.address),
            "-c",
            sql,
        ]);
        command
    }

    fn sql(&self, sql: &str) -> String {
        output(&mut self.psql(sql)).trim().into()
    }

    fn template(&self) -> String {
        format!(
            "type: postgres, url: 'postgres://u:SECRET@ADDRESS/postgres', tls: {{ ca: {}/ca.crt }}",
            self.dir.path().display()
        )
    }

    fn sink(&self, more: &str) -> [String; 1] {
        [self
            .template()
            .replace("SECRET@ADDRESS", &format!("p%40ss%2Fword@{}", self.address))
            + more]
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn conforms() {
    let server = Postgres::start();
    let select = r"SELECT json_agg(json_build_object('key', key,
        'value', metadata::jsonb || jsonb_build_object('body_base64', replace(encode(body, 'base64'), E'\n', '')),
        'headers', json_build_object('ankusa_id', id, 'ankusa_source_id', source_id, 'ankusa_tenant_id', tenant_id,
            'ankusa_idempotency_key', idempotency_key, 'ankusa_event_type', event_type,
            'ankusa_dedupe_key', metadata->'dedupe_key', 'ankusa_message_version', metadata->>'v'))) FROM ankusa_inbox";
    let message = conformance::check(Subject {
        server: server.address,
        keys: &(server.template() + ", max_record_bytes: 10000"),
        secret: "p%40ss%2Fword",
        refusal: "password authentication failed",
        oversized: (20_000, "max_record_bytes"),
        discovers: false,
        read: &|| serde_json::from_str(&server.sql(select)).unwrap(),
    });
    assert_eq!(message["key"], "A-0");
    let url = format!("postgres://u:p%40ss%2Fword@{}/postgres", server.address);
    console_form::check(Form {
        kind: "postgres",
        brokers: &server.address.to_string(),
        fields: json!({ "url": url }),
        read: &|| serde_json::from_str(&server.sql(select)).unwrap(),
    });
}

#[test]
#[ignore = "needs PostgreSQL"]
fn two_nodes_leave_one_row_per_event_and_only_a_refused_row_is_a_dead_letter() {
    let server = Postgres::start();
    server.sql(
        "ALTER TABLE ankusa_inbox ALTER metadata TYPE jsonb, ADD CONSTRAINT no_17 CHECK (idempotency_key <> 'default:s:17'),
         ADD commit_mode text DEFAULT current_setting('synchronous_commit')",
    );
    let sources = source("s", &server.sink(", paused: true, pacing: off"));
    let nodes = [(); 2].map(|()| Node::start_as(free_port(), &[], SETTINGS, &sources));
    let odd = ["a\0b", r"a\u0000b", "'); DROP TABLE ankusa_inbox; --"].map(String::from);
    let mut keys = Vec::from_iter((0..30).map(|n| n.to_string()).chain(odd));
    for node in &nodes {
        keys.iter()
            .for_each(|key| drop(node.post("s", &json!({ "id": key }))));
        keys.reverse();
    }
    nodes
        .iter()
        .for_each(|node| drop(expect(node, "sink resume --source s", 0, &[])));
    for node in &nodes {
        node.until_is("/v1/status", "/queue/waiting", 0);
        let letters = list(node.get("/v1/dlq?details=true").1["items"].take());
        assert!(
            letters.len() == 1 && letters[0]["error"].to_string().contains("no_17"),
            "{letters:?}"
        );
    }
    assert_eq!(
        server.sql("SELECT count(*), min(commit_mode) FROM ankusa_inbox"),
        "32|on"
    );

    let consume = ankusa_harness::manual::page("docs/guides/queues.md")
        .split("```sql")
        .nth(1)
        .unwrap()
        .split("```")
        .next()
        .unwrap()
        .replace(
            "SELECT idempotency_key,",
            "SELECT set_config('app.key', idempotency_key, true),",
        )
        .replace("$1", "current_setting('app.key', true)")
        .repeat(12);
    let rows = std::thread::scope(|scope| {
        [(); 3]
            .map(|()| scope.spawn(|| server.sql(&consume)))
            .map(|t| t.join().unwrap())
    });
    let rows = Vec::from_iter(rows.iter().flat_map(|text| text.lines()));
    assert_eq!(
        (
            rows.len(),
            std::collections::BTreeSet::from_iter(&rows).len()
        ),
        (32, 32)
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn faults_of_a_table_are_named_and_delay_no_other_table() {
    let server = Postgres::start();
    ["locked", "plain"]
        .iter()
        .for_each(|table| server.create(table));
    server.sql("ALTER TABLE plain DROP CONSTRAINT plain_pkey");
    let tables = ["missing", "plain", "locked", "ankusa_inbox"];
    let sources = tables.map(|table| {
        source(
            table,
            &server.sink(&format!(", table: public.{table}, timeout_ms: 2s")),
        )
    });
    let untrusted = source("untrusted", &server.sink("")).replace("ca.crt", "other.crt");
    let node = Node::start_as(free_port(), &[], SETTINGS, &(sources.concat() + &untrusted));
    doctor(
        &node,
        [
            ("missing", "failed", "does not exist"),
            ("plain", "failed", "no unique"),
            ("untrusted", "failed", "UnknownIssuer"),
        ],
    );
    let _lock = Daemon::spawn(&mut server.psql("LOCK locked; SELECT pg_sleep(100)"));
    node.until("the lock", || {
        server.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") == "1"
    });
    let ids = tables.map(|table| node.post(table, &json!({})));
    wait_delivered(&node, &ids[3]);
    for (table, error) in tables
        .iter()
        .zip(["does not exist", "no unique", "statement timeout"])
    {
        wait_error(&node, table, error);
    }
    server.create("missing");
    server.sql("ALTER TABLE plain ADD UNIQUE (idempotency_key)");
    server.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE client_port > 0 AND pid <> pg_backend_pid()");
    ids.iter().for_each(|id| wait_delivered(&node, id));
    wait_delivered(&node, &node.post("ankusa_inbox", &json!({})));
    assert_eq!(
        tables.map(|table| server.sql(&format!("SELECT count(*) FROM {table}"))),
        ["1", "1", "1", "2"]
    );
    server.sql("CREATE SEQUENCE n MAXVALUE 2; GRANT USAGE ON n TO u; ALTER TABLE ankusa_inbox ADD n int DEFAULT nextval('n')");
    let id = node.post("ankusa_inbox", &json!({}));
    wait_error(&node, "ankusa_inbox", "2200H");
    server.sql("ALTER SEQUENCE n NO MAXVALUE");
    wait_delivered(&node, &id);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_refused_row_delays_no_other() {
    let server = Postgres::start();
    let raise = "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'no key' USING ERRCODE = 'AB123'; END $$;
        CREATE TRIGGER f BEFORE INSERT ON raises FOR EACH ROW WHEN (NEW.key IS NULL) EXECUTE FUNCTION f()";
    for (table, change, cause, dead) in [
        (
            "required",
            "ALTER TABLE required ALTER key SET NOT NULL",
            "23502",
            7,
        ),
        (
            "derived",
            "ALTER TABLE derived ADD n text NOT NULL GENERATED ALWAYS AS (key) STORED",
            "23502",
            0,
        ),
        (
            "secured",
            "ALTER TABLE secured ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON secured USING (key = 'good')",
            "42501",
            0,
        ),
        ("raises", raise, "AB123", 0),
    ] {
        server.create(table);
        server.sql(change);
        let [keys] = server.sink(&format!(", table: {table}"));
        let (node, ids) = conformance::check_refusal(&keys, &json!({}), cause);
        assert_eq!(
            server.sql(&format!("SELECT count(*) FROM {table}")),
            ids.len().to_string()
        );
        assert_eq!(node.get("/v1/status").1["queue"]["dead"], dead, "{table}");
        doctor(&node, [("s", "ok", "")]);
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_row_with_the_same_key_and_another_body_is_a_dead_letter_where_the_node_may_compare() {
    let server = Postgres::start();
    let grant = "GRANT SELECT (id, body) ON ankusa_inbox TO u";
    for (id, statement, dedupe, dead) in [
        ("narrow grant", "SELECT 1", "{ json: id }", 0),
        ("ignored", grant, "{ json: id, on_mismatch: ignore }", 0),
        ("compared", grant, "{ json: id }", 1),
    ] {
        server.sql(statement);
        let [sink] = server.sink("");
        let sources = format!("  s: {{ verify: none, dedupe: {dedupe}, sinks: [{{ {sink} }}] }}\n");
        // Each node knows only its own keys.
        for (state, dead) in [("paid", 0), ("paid", 0), ("refunded", dead)] {
            let node = Node::start_as(free_port(), &[], SETTINGS, &sources);
            let hook = node.post("s", &json!({ "id": id, "state": state }));
            node.until_is("/v1/status", "/queue/waiting", 0);
            assert_eq!(node.get("/v1/dlq").1["total"], dead, "{id}");
            let history = node.get(&format!("/v1/hooks/{hook}/history")).1.to_string();
            assert_eq!(history.contains("another body"), dead > 0, "{history}");
        }
    }
    assert_eq!(server.sql("SELECT count(*) FROM ankusa_inbox"), "3");
}
