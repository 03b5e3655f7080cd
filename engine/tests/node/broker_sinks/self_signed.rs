//! Each TLS client trusts a configured certificate from `openssl req -x509`.

use std::path::Path;

use ankusa_harness::nats::Cluster;
use ankusa_harness::valkey::Valkey;

use super::*;

const LOOPBACK: &str = "-subj /CN=test -addext subjectAltName=IP:127.0.0.1";

/// Signs `NAME.crt` again with its own key, for other dates.
fn set_dates(dir: &Path, name: &str, [from, to]: [u16; 2]) {
    let config = "[ca]\ndefault_ca=own\n[own]\ndatabase=index\nserial=serial\npolicy=names\nx509_extensions=v3\n\
        [names]\ncommonName=supplied\n[v3]\nbasicConstraints=CA:TRUE\nsubjectAltName=IP:127.0.0.1\n";
    std::fs::write(dir.join("ca.cnf"), config).unwrap();
    std::fs::write(dir.join("index"), "").unwrap();
    for args in [
        format!("req -new -key {name}.key -subj /CN=test -out request"),
        format!(
            "ca -batch -notext -config ca.cnf -selfsign -keyfile {name}.key -in request -out {name}.crt -outdir . \
            -rand_serial -md sha256 -startdate {from}0101000000Z -enddate {to}0101000000Z"
        ),
    ] {
        output(
            Command::new("openssl")
                .args(args.split(' '))
                .current_dir(dir),
        );
    }
}

#[test]
fn an_http_sink_still_checks_the_name_and_the_dates() {
    let dir = tempfile::tempdir().unwrap();
    let cases = [
        ("good", "ok", ""),
        ("misnamed", "failed", "not valid for name"),
        ("expired", "failed", "it has expired"),
        ("early", "failed", "not valid yet"),
        ("other", "failed", "self-signed"),
    ];
    let mut servers = Vec::new();
    let node = start(cases.map(|(name, ..)| {
        let subject = if name == "misnamed" { "-subj /CN=127.0.0.1 -addext subjectAltName=DNS:a.test" } else { LOOPBACK };
        let (address, mut ca) = (free_port(), certificate(dir.path(), name, subject));
        match name {
            "expired" => set_dates(dir.path(), name, [2001, 2002]),
            "early" => set_dates(dir.path(), name, [2101, 2102]),
            "other" => ca = certificate(dir.path(), "unused", subject),
            _ => {}
        }
        let args = format!("s_server -www -accept {address} -cert {name}.crt -key {name}.key");
        servers.push(Daemon::listening(Command::new("openssl").args(args.split(' ')).current_dir(&dir), address));
        (name, format!("type: http, url: 'https://{address}', allow_unsigned: true, tls: {{ ca: {ca}.crt }}"))
    }));
    doctor(&node, cases);
}

#[test]
#[ignore = "needs valkey-server"]
fn with_valkey() {
    let (dir, address) = (tempfile::tempdir().unwrap(), free_port());
    let (own, port) = (certificate(dir.path(), "own", LOOPBACK), address.port());
    let server = Valkey::start(&format!(
        "tls-port {port}\ntls-cert-file {own}.crt\ntls-key-file {own}.key\ntls-auth-clients no"
    ))
    .unwrap();
    let keys = format!("url: 'rediss://{address}', tls: {{ ca: {own}.crt }}");
    let settings = format!(
        "{SETTINGS}dedupe: {{ scope: fleet }}\nfleet: {{ timeout_ms: 5s, redis_{keys} }}\n"
    );
    let sources = source("s", &[format!("type: redis, stream: hooks, {keys}")]);
    let node = Node::start_as(free_port(), &[], &settings, &sources);
    let id = node.post("s", &json!({ "id": 1 }));
    wait_delivered(&node, &id);
    assert!(server.cli("XRANGE hooks - +").contains(&id));
}

#[test]
#[ignore = "needs valkey-server"]
fn with_valkey_as_a_cluster() {
    let (dir, address, bus) = (
        tempfile::tempdir().unwrap(),
        free_port(),
        free_port().port(),
    );
    let (own, port) = (certificate(dir.path(), "own", LOOPBACK), address.port());
    let server = Valkey::start(&format!(
        "cluster-enabled yes\ncluster-port {bus}\ncluster-announce-ip 127.0.0.1\ntls-cluster yes\ntls-port {port}\n\
         tls-cert-file {own}.crt\ntls-key-file {own}.key\ntls-ca-cert-file {own}.crt\ntls-auth-clients no"
    ))
    .unwrap();
    server.cli("CLUSTER ADDSLOTSRANGE 0 16383");
    server.until("CLUSTER INFO", |info| info.contains("cluster_state:ok"));
    let settings = format!(
        "{SETTINGS}dedupe: {{ scope: fleet }}\nfleet: {{ timeout_ms: 5s, mode: cluster, redis_url: 'rediss://{address}', tls: {{ ca: {own}.crt }} }}\n"
    );
    let node = Node::start_as(
        free_port(),
        &[],
        &settings,
        &source("s", &["type: log".to_owned()]),
    );
    node.post("s", &json!({ "id": 1 }));
    server.until("DBSIZE", |keys| keys.trim() != "0");
}

#[test]
#[ignore = "needs nats-server"]
fn with_nats() {
    let dir = tempfile::tempdir().unwrap();
    let own = certificate(dir.path(), "own", LOOPBACK);
    super::with_nats::set_stream(
        &Cluster::start(dir.path(), 1, "").unwrap(),
        "CREATE",
        10_000,
    );
    let cluster = Cluster::start(
        dir.path(),
        1,
        "tls { cert_file: own.crt, key_file: own.key }",
    )
    .unwrap();
    let node = start([(
        "s",
        super::with_nats::sink(
            &cluster,
            &format!("subject: hooks.a, tls: {{ ca: {own}.crt }}"),
        ),
    )]);
    wait_delivered(&node, &node.post("s", &json!({})));
}

#[test]
#[ignore = "needs minio"]
fn with_minio() {
    use crate::backups::minio::{SECRET, s3};
    let (dir, address) = (tempfile::tempdir().unwrap(), free_port());
    let own = certificate(dir.path(), "public", LOOPBACK);
    std::fs::rename(format!("{own}.key"), dir.path().join("private.key")).unwrap();
    std::fs::create_dir_all(dir.path().join("data/one")).unwrap();
    let mut command = Command::new("minio");
    command
        .args(format!("server data --certs-dir . --address {address}").split(' '))
        .current_dir(&dir);
    command.envs([
        ("MINIO_ROOT_USER", "tester"),
        ("MINIO_ROOT_PASSWORD", SECRET),
        ("MINIO_UPDATE", "off"),
        ("MINIO_BROWSER", "off"),
    ]);
    let server = Daemon::spawn(&mut command);
    server.until_logged("API: https://");
    let store = s3(address, "one").replace("http:", "https:");
    let settings = format!("{SETTINGS}archive: {{ roll_ms: 100, store: {store} }}\n");
    let node = Node::start_as(
        free_port(),
        &[("SSL_CERT_FILE", &format!("{own}.crt"))],
        &settings,
        "",
    );
    node.post("app", &json!({}));
    node.until("the archive", || {
        node.metric("ankusa_archive_hooks_total") > 0.0
    });
}
