//! The URLs that hosted databases issue.

use super::*;

#[test]
#[ignore = "needs PostgreSQL"]
fn parameters_and_tls_modes() {
    let mut server = Postgres::start();
    server.sql("CREATE USER plain IN ROLE u; CREATE USER either IN ROLE u;
        CREATE FUNCTION session() RETURNS text LANGUAGE sql AS $$ SELECT concat_ws(' ', ssl, current_setting('application_name'),
            current_setting('app.x', true)) FROM pg_stat_ssl WHERE pid = pg_backend_pid() $$;
        ALTER TABLE ankusa_inbox ADD session text DEFAULT session()");
    server.daemon = None;
    let dir = server.dir.path().to_owned();
    let rules = std::fs::read_to_string(dir.join("data/pg_hba.conf")).unwrap()
        + "hostnossl all plain 127.0.0.1/32 trust\nhost all either 127.0.0.1/32 trust\n";
    std::fs::write(dir.join("data/pg_hba.conf"), rules).unwrap();
    certificate(&dir, "peer", "-sha384 -subj /CN=127.0.0.1");
    server.run();

    // The certificate is not valid for `localhost`. A success has whether TLS is used, and the application's name.
    let (named, unnamed) = ("127.0.0.1", "localhost");
    let ca = ", tls: { ca: DIR/peer.crt }";
    let cases = [
        (named, "user=either", "", Ok("t ankusa")),
        (named, "user=either&sslmode=disable", "", Ok("f ankusa")),
        (named, "user=either", ", tls: false", Ok("f ankusa")),
        (named, "user=plain&sslmode=prefer", "", Ok("f ankusa")),
        (named, "user=plain", ca, Err("pg_hba.conf")),
        (
            named,
            "sslmode=require&channel_binding=require",
            ca,
            Ok("t ankusa"),
        ),
        (
            named,
            "user=either&channel_binding=require",
            ca,
            Err("channel binding"),
        ),
        (
            named,
            "pgbouncer=true&connect_timeout=10&target_session_attrs=read-write",
            "",
            Ok("t ankusa"),
        ),
        (
            named,
            "application_name=a@b&options=-c%20app.x%3D1",
            "",
            Ok("t a@b 1"),
        ),
        (named, "sslmode=require", "", Err("self-signed")),
        (
            named,
            "sslmode=verify-full&sslrootcert=DIR/peer.crt",
            "",
            Ok("t ankusa"),
        ),
        (
            unnamed,
            "sslmode=verify-full&sslrootcert=DIR/peer.crt",
            "",
            Err("not valid for name"),
        ),
        (
            unnamed,
            "sslmode=verify-ca&sslrootcert=DIR/peer.crt",
            "",
            Ok("t ankusa"),
        ),
        (
            unnamed,
            "sslmode=verify-ca&sslrootcert=DIR/other.crt",
            "",
            Err("not trusted"),
        ),
        (unnamed, "sslmode=verify-ca", ca, Err("not valid for name")),
    ];
    let port = server.address.port();
    let sources = cases.iter().enumerate().map(|(n, (host, query, more, _))| {
        let keys = format!("type: postgres, url: 'postgresql://u:p%40ss%2Fword@{host}:{port}/postgres?{query}'{more}");
        source(&format!("s{n}"), &[keys.replace("DIR", dir.to_str().unwrap())])
    });
    let node = Node::start_as(free_port(), &[], SETTINGS, &String::from_iter(sources));
    node.until_logged("these parameters are ignored: pgbouncer");
    for (n, (_, query, _, expected)) in cases.into_iter().enumerate() {
        let id = node.post(&format!("s{n}"), &json!({}));
        match expected {
            Ok(session) => {
                wait_delivered(&node, &id);
                assert_eq!(
                    server.sql(&format!(
                        "SELECT session FROM ankusa_inbox WHERE id = '{id}'"
                    )),
                    session,
                    "{query}"
                );
            }
            Err(cause) => wait_error(&node, &format!("s{n}"), cause),
        }
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn of_several_hosts_the_one_that_accepts_writes_is_used() {
    let (first, mut second) = (Postgres::start(), Postgres::start());
    first.sql("ALTER USER u SET default_transaction_read_only = on");
    second.sql("CREATE TABLE by_tenant (LIKE ankusa_inbox, PRIMARY KEY (idempotency_key, tenant_id)) PARTITION BY LIST (tenant_id);
        GRANT ALL ON by_tenant TO u");
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let hosts = [
        free_port(),
        silent.local_addr().unwrap(),
        first.address,
        second.address,
    ]
    .map(|host| host.to_string())
    .join(",");
    let keys = format!(
        "type: postgres, url: 'postgres://u:p%40ss%2Fword@{hosts}/postgres?target_session_attrs=read-write'"
    );
    let node = start([("s", keys.clone()), ("parts", keys + ", table: by_tenant")]);
    let arrives_at = |server: &Postgres| {
        let id = node.post("s", &json!({}));
        wait_delivered(&node, &id);
        assert_eq!(server.sql("SELECT id FROM ankusa_inbox"), id);
    };
    node.post("parts", &json!({}));
    arrives_at(&second);
    wait_error(&node, "parts", "partitioned only by");
    second.daemon = None;
    first.sql("ALTER USER u RESET default_transaction_read_only");
    arrives_at(&first);
}
