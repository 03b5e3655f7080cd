//! Claims against real servers: single, with TLS and ACL, behind Sentinel, and as a cluster.
#![allow(clippy::unwrap_used)]

use std::process::Command;

use ankusa_commit::claims::FleetAnswer::{Duplicate, Granted, Pending, Unavailable};
use ankusa_harness::valkey::Valkey;
use ankusa_harness::{free_address, node, poll, process};

use super::ledger::Request::{Claim, Promote, Release};
use super::testing::{Member, TIMEOUT, digest, unique_id};
use super::{Fleet, FleetError, Period, Periods};

/// The Redis key of the dedupe key `k`. Other versions of the node compute the same.
const KEY: &str = "ankusa:dedupe:4a16f4fb64b1cc900811b1facd38b119";

/// The user that the manual recommends.
const ACL: &str = "user app on >p/w ~ankusa:* +eval +evalsha +get +set +del +select +info +ping +cluster|slots +readonly +asking";

fn pair(url: &str, settings: &str) -> [Member; 2] {
    [(); 2].map(|()| Member::start(url, settings).unwrap())
}

#[track_caller]
fn until(holds: impl Fn() -> bool) {
    poll(TIMEOUT, || holds().then_some(())).expect("timed out");
}

#[track_caller]
fn assert_refused(url: &str, settings: &str, expected: &str) {
    let error = Member::start(url, settings)
        .err()
        .expect(expected)
        .to_string();
    assert!(
        error.contains(expected) && !error.contains("hunter2"),
        "{error}"
    );
}

fn resets(member: &Member) -> f64 {
    let text = member.registry.render();
    node::metric(&text, "ankusa_dedupe_fleet_resets_total", "").unwrap()
}

/// Takes a batch larger than one script call through claim, promotion and release.
fn assert_shared([a, b]: &[Member; 2]) {
    let ids: Vec<_> = (0..300).map(|_| unique_id()).collect();
    let keys: Vec<_> = ids.iter().map(|id| digest(&id.to_string())).collect();
    let retries = || b.run(keys.iter().map(|key| Claim(unique_id(), *key)).collect());
    let claims = ids.iter().zip(&keys).map(|(id, key)| Claim(*id, *key));
    assert_eq!(a.run(claims.collect()), [Granted; 300]);
    assert_eq!(retries(), [Pending; 300]);
    let (endings, expected): (Vec<_>, Vec<_>) = (ids.iter().enumerate())
        .map(|(n, id)| match n % 2 {
            0 => (Promote(*id, 3600), Duplicate(*id)),
            _ => (Release(*id), Granted),
        })
        .unzip();
    a.run(endings);
    assert_eq!(retries(), expected);
}

/// Publishes a period that covers every hook, and resends events whose keys exist.
fn assert_lost_keys_are_replaced([a, b]: &[Member; 2], url: &str, settings: &str) {
    let commit = |member: &Member| {
        let ids: Vec<_> = (0..300).map(|_| unique_id()).collect();
        let claims = (0..)
            .zip(&ids)
            .map(|(n, id)| Claim(*id, digest(&format!("lost {n}"))));
        assert_eq!(member.run(claims.collect()), [Granted; 300]);
        member.run(ids.iter().map(|id| Promote(*id, 3600)).collect());
        ids
    };
    commit(a);
    let yaml = format!(
        "dedupe: {{ scope: fleet }}\nfleet: {{ redis_url: '{url}', timeout_ms: 10000, {settings} }}"
    );
    let config = ankusa_config::testing::for_test(&yaml).dedupe;
    let mut lost = Periods::default();
    let period = Period {
        id: 1,
        from_ms: 0,
        to_ms: u64::MAX,
    };
    lost.merge([period], 0);
    Fleet::publish(
        &ankusa_runtime::system::System::REAL,
        config.redis_url.as_ref().unwrap(),
        &config,
        lost,
    )
    .unwrap();
    for (n, id) in commit(b).into_iter().enumerate() {
        assert_eq!(a.peek(&format!("lost {n}")), Duplicate(id));
    }
}

#[test]
#[ignore = "needs valkey-server"]
fn only_the_owner_promotes_or_releases_a_key() {
    let server = Valkey::start("").unwrap();
    let members = pair(&server.url(), "pending_ttl_ms: 600000");
    assert_shared(&members);
    let [a, b] = &members;
    let [first, second, third] = [(); 3].map(|()| unique_id());
    assert_eq!(a.claim("k", first), Granted);
    assert_eq!(a.claim("k", second), Granted, "replaces its own claim");
    assert_eq!(server.cli(&format!("DEL {KEY}")), "1");
    server.cli("SCRIPT FLUSH");
    assert_eq!(b.claim("k", third), Granted);
    a.run(vec![Release(first), Promote(second, 60)]);
    assert_eq!(a.peek("k"), Pending);
    b.run(vec![Promote(third, 86_400)]);
    assert_eq!(server.cli(&format!("GET {KEY}")), third.to_string());
    let ttl: u32 = server.cli(&format!("TTL {KEY}")).parse().unwrap();
    assert!((80_000..=86_400).contains(&ttl), "{ttl}");
}

#[test]
#[ignore = "needs valkey-server"]
fn a_hook_is_no_duplicate_of_itself() {
    let server = Valkey::start("").unwrap();
    let [a, b] = pair(&server.url(), "pending_ttl_ms: 600000");
    let id = unique_id();
    assert_eq!(a.claim("k", id), Granted);
    assert_eq!(b.claim("k", id), Granted, "while it is pending");
    b.run(vec![Promote(id, 3600)]);
    assert_eq!(a.peek("k"), Duplicate(id));
    assert_eq!(a.claim("k", id), Granted, "after it was committed");
}

#[test]
#[ignore = "needs valkey-server"]
fn a_claim_is_renewed_while_its_node_runs_and_expires_afterwards() {
    let server = Valkey::start("").unwrap();
    let [a, b] = pair(&server.url(), "pending_ttl_ms: 1000");
    assert_eq!(a.claim("k", unique_id()), Granted);
    let expiry = || {
        server
            .cli(&format!("PEXPIRETIME {KEY}"))
            .parse::<i64>()
            .unwrap()
    };
    let first = expiry();
    until(|| expiry() > first);
    drop(a);
    until(|| b.peek("k") == Granted);
}

#[test]
#[ignore = "needs valkey-server"]
fn a_claim_that_timed_out_is_released_when_the_server_returns() {
    let server = Valkey::start("").unwrap();
    let [a, b] = pair(&server.url(), "timeout_ms: 500, pending_ttl_ms: 600000");
    until(|| a.peek("other") == Granted);
    process::signal(&server.child, libc::SIGSTOP);
    assert_eq!(a.peek("k"), Unavailable);
    process::signal(&server.child, libc::SIGCONT);
    until(|| a.peek("other") == Granted && b.peek("k") == Granted);
}

#[test]
#[ignore = "needs valkey-server"]
fn a_node_starts_during_an_outage_and_shares_its_keys_afterwards() {
    let address = free_address().unwrap();
    let a = Member::start(&format!("redis://{address}"), "").unwrap();
    let id = unique_id();
    assert_eq!(a.claim("k", id), Unavailable);
    a.run(vec![Promote(id, 3600)]);
    let backlog = node::metric(&a.registry.render(), "ankusa_dedupe_fleet_backlog", "");
    assert_eq!(backlog, Some(1.0));
    let server = Valkey::start_at(address, "").unwrap();
    server.until(&format!("GET {KEY}"), |value| value == id.to_string());
}

#[test]
#[ignore = "needs valkey-server"]
fn a_foreign_value_fails_only_its_own_claim() {
    let server = Valkey::start("").unwrap();
    let a = Member::start(&server.url(), "").unwrap();
    for command in ["LPUSH", "SET"] {
        server.cli(&format!("{command} {KEY} foreign"));
        let claims = ["k", "other"].map(|key| Claim(unique_id(), digest(key)));
        assert_eq!(a.run(claims.to_vec()), [Unavailable, Granted]);
    }
}

#[test]
#[ignore = "needs valkey-server"]
fn a_misconfiguration_stops_the_start_and_names_the_setting() {
    let config = format!("requirepass other\n{ACL}\nuser weak on >p/w ~* +@all -set");
    let server = Valkey::start(&config).unwrap();
    let url = |user: &str| format!("redis://{user}@{}", server.address);
    assert_shared(&pair(&format!("{}/3", url("app:p%2Fw")), ""));
    assert_refused(&server.url(), "", "rejected the credentials");
    assert_refused(&url("app:hunter2"), "", "rejected the credentials");
    assert_refused(&url("weak"), "password: p/w", "lacks a permission");
    assert_refused(&url("app"), "password: p/w, namespace: x", "permission");
    assert_refused(&url(":other"), "mode: cluster", "check fleet.mode");
    assert_refused(&format!("{}/99", url(":other")), "", "fleet.redis_url");
}

#[test]
#[ignore = "needs valkey-server"]
fn ping_fails_whenever_a_claim_would_fail() {
    let server = Valkey::start(ACL).unwrap();
    let ping = |namespace: &str| {
        let config = ankusa_config::testing::for_test(&format!(
            "dedupe: {{ scope: fleet }}\nfleet: {{ redis_url: 'redis://app@{}', password: p/w, \
             timeout_ms: 10000, namespace: {namespace} }}",
            server.address
        ));
        let url = config.dedupe.redis_url.as_ref().unwrap();
        Fleet::ping(url, &config.dedupe)
    };
    assert_eq!(ping("ankusa").unwrap().1.unwrap().len(), 1);
    assert_eq!(server.cli("DBSIZE"), "0");
    assert!(matches!(ping("other"), Err(FleetError::Permission(_))));
    server.cli("CONFIG SET maxmemory 1");
    assert!(matches!(ping("ankusa"), Err(FleetError::OutOfMemory(_))));
}

/// Writes a self-signed certificate for `name` to the files `key<suffix>` and `cert<suffix>`.
fn make_certificate(dir: &std::path::Path, suffix: &str, name: &str) {
    let request = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key{suffix} -out cert{suffix} -subj /CN=test{suffix} -addext subjectAltName={name} -addext basicConstraints=CA:FALSE"
    );
    let mut openssl = Command::new("openssl");
    let made = openssl.current_dir(dir).args(request.split(' ')).output();
    assert!(made.unwrap().status.success());
}

#[test]
#[ignore = "needs valkey-server and openssl"]
fn tls_verifies_the_server_and_presents_a_client_certificate() {
    let dir = tempfile::tempdir().unwrap();
    make_certificate(dir.path(), "", "IP:127.0.0.1");
    let (dir, port) = (dir.path().display(), free_address().unwrap().port());
    let config = format!(
        "tls-port {port}\ntls-cert-file {dir}/cert\ntls-key-file {dir}/key\ntls-ca-cert-file {dir}/cert"
    );
    let _server = Valkey::start(&config).unwrap();
    let url = format!("rediss://127.0.0.1:{port}");
    assert_shared(&pair(
        &url,
        &format!("tls: {{ ca: {dir}/cert, cert: {dir}/cert, key: {dir}/key }}"),
    ));
    assert_refused(&url, "", "TLS handshake");
    assert_refused(&url, &format!("tls: {{ ca: {dir}/none }}"), "cannot read");
}

#[test]
#[ignore = "needs valkey-server"]
fn claims_follow_a_sentinel_failover() {
    let primary = Valkey::start("").unwrap();
    let port = primary.address.port();
    let replica = Valkey::start(&format!("replicaof 127.0.0.1 {port}")).unwrap();
    primary.until("INFO replication", |info| info.contains("state=online"));
    let config = format!("requirepass s\nsentinel monitor mymaster 127.0.0.1 {port} 1");
    let sentinel = Valkey::start(&config).unwrap();
    let wrong_name = "mode: sentinel, sentinel: { master: x, password: s }";
    assert_refused(&sentinel.url(), wrong_name, "fleet.sentinel.master");
    assert_refused(&sentinel.url(), "mode: sentinel", "fleet.sentinel.password");
    let down = free_address().unwrap();
    let settings = format!("mode: sentinel, nodes: ['{down}'], sentinel: {{ password: s }}");
    let members = pair(&sentinel.url(), &settings);
    let id = unique_id();
    assert_eq!(members[0].claim("k", id), Granted);
    members[0].run(vec![Promote(id, 3600)]);
    replica.until(&format!("GET {KEY}"), |value| value == id.to_string());

    assert_eq!(resets(&members[0]), 0.0);
    sentinel.until("-a s SENTINEL FAILOVER mymaster", |reply| reply == "OK");
    replica.until("CLIENT LIST", |clients| {
        clients.matches("redis-rs").count() == 2
    });
    drop(primary);
    until(|| {
        members
            .iter()
            .all(|member| member.peek("k") == Duplicate(id))
    });
    until(|| members.iter().all(|member| resets(member) > 0.0));
    assert_shared(&members);
}

#[test]
#[ignore = "needs valkey-server"]
fn claims_spread_over_a_cluster_and_follow_its_failover() {
    let buses = [(); 3].map(|()| free_address().unwrap().port());
    let [first, second, replica] = buses.map(|bus| {
        Valkey::start(&format!("cluster-enabled yes\ncluster-port {bus}\n{ACL}")).unwrap()
    });
    // A takeover holds no election, so it wins only with an epoch above that of the old primary.
    for (server, epoch) in [(&first, 1), (&second, 2), (&replica, 3)] {
        assert_eq!(
            server.cli(&format!("CLUSTER SET-CONFIG-EPOCH {epoch}")),
            "OK"
        );
    }
    first.cli("CLUSTER ADDSLOTSRANGE 0 8191");
    second.cli("CLUSTER ADDSLOTSRANGE 8192 16383");
    for server in [&second, &replica] {
        server.cli(&format!(
            "CLUSTER MEET 127.0.0.1 {} {}",
            first.address.port(),
            buses[0]
        ));
    }
    let replicate = format!("CLUSTER REPLICATE {}", second.cli("CLUSTER MYID"));
    replica.until(&replicate, |reply| reply == "OK");
    for server in [&first, &second, &replica] {
        server.until("CLUSTER INFO", |info| info.contains("cluster_state:ok"));
    }
    let url = format!("redis://app@{}", first.address);
    assert_refused(&url, "password: p/w", "check fleet.mode");
    assert_refused(&url, "password: hunter2, mode: cluster", "credentials");
    let members = pair(&url, "password: p/w, mode: cluster");
    assert_shared(&members);
    for server in [&first, &replica] {
        server.until("DBSIZE", |keys| keys.parse().is_ok_and(|n: u32| n > 50));
    }

    first.until("CLUSTER NODES", |nodes| nodes.contains("slave"));
    let replica_id = replica.cli("CLUSTER MYID");
    assert_eq!(resets(&members[0]), 0.0);
    drop(second);
    assert_eq!(replica.cli("CLUSTER FAILOVER TAKEOVER"), "OK");
    first.until("CLUSTER NODES", |nodes| {
        nodes
            .lines()
            .any(|node| node.starts_with(&replica_id) && node.ends_with("8192-16383"))
    });
    let works = |member: &Member| (0..20).all(|n| member.peek(&n.to_string()) == Granted);
    until(|| members.iter().all(works));
    until(|| members.iter().all(|member| resets(member) > 0.0));
    assert_shared(&members);
    assert_lost_keys_are_replaced(&members, &url, "password: p/w, mode: cluster");
}

/// A cluster with one member refuses keys from several slots and redirects nothing, like a proxy
/// in front of several shards.
#[test]
#[ignore = "needs valkey-server"]
fn a_sharded_server_with_one_address_gets_one_key_per_call() {
    let bus = free_address().unwrap().port();
    let server = Valkey::start(&format!("cluster-enabled yes\ncluster-port {bus}")).unwrap();
    server.cli("CLUSTER ADDSLOTSRANGE 0 16383");
    server.until("CLUSTER INFO", |info| info.contains("cluster_state:ok"));
    assert!(server.cli("MGET a b").contains("CROSSSLOT"));
    let members = pair(&server.url(), "");
    assert_shared(&members);
    assert_lost_keys_are_replaced(&members, &server.url(), "");
}

#[test]
#[ignore = "needs valkey-server and openssl"]
fn cluster_members_are_verified_against_their_address_or_the_host_of_the_url() {
    let temporary = tempfile::tempdir().unwrap();
    let mut authorities = Vec::new();
    for (suffix, name) in [
        ("-url", "DNS:localhost"),
        ("-ip", "IP:127.0.0.1"),
        ("-other", "DNS:other.test"),
    ] {
        make_certificate(temporary.path(), suffix, name);
        authorities.extend(std::fs::read(temporary.path().join(format!("cert{suffix}"))).unwrap());
    }
    std::fs::write(temporary.path().join("ca"), authorities).unwrap();
    let dir = temporary.path().display();
    let ports = [(); 2].map(|()| [(); 2].map(|()| free_address().unwrap().port()));
    let [first, second] = ports.map(|[tls, bus]| {
        let config = format!(
            "cluster-enabled yes\ncluster-port {bus}\ncluster-announce-ip 127.0.0.1\n\
             tls-port {tls}\ntls-cluster yes\ntls-auth-clients no\ntls-ca-cert-file {dir}/ca\n\
             tls-cert-file {dir}/cert-url\ntls-key-file {dir}/key-url"
        );
        Valkey::start(&config).unwrap()
    });
    first.cli("CLUSTER ADDSLOTSRANGE 0 8191");
    second.cli("CLUSTER ADDSLOTSRANGE 8192 16383");
    let [[port, bus], [second_port, _]] = ports;
    second.cli(&format!("CLUSTER MEET 127.0.0.1 {port} {bus}"));
    for server in [&first, &second] {
        server.until("CLUSTER INFO", |info| info.contains("cluster_state:ok"));
    }
    let url = format!("rediss://localhost:{port}");
    let settings = format!("mode: cluster, tls: {{ ca: {dir}/ca }}");
    assert_shared(&pair(&url, &settings));
    let yaml = format!(
        "dedupe: {{ scope: fleet }}\nfleet: {{ redis_url: '{url}', timeout_ms: 10000, {settings} }}"
    );
    let config = ankusa_config::testing::for_test(&yaml).dedupe;
    let (_, servers) = Fleet::ping(config.redis_url.as_ref().unwrap(), &config).unwrap();
    let servers = servers.unwrap();
    assert!(servers.len() == 2 && servers[0].run_id != servers[1].run_id);

    let present = |suffix: &str| {
        let files = format!("tls-cert-file {dir}/cert{suffix} tls-key-file {dir}/key{suffix}");
        assert_eq!(second.cli(&format!("CONFIG SET {files}")), "OK");
    };
    present("-ip");
    assert_shared(&pair(&url, &settings));
    present("-other");
    let cause = format!("server 127.0.0.1:{second_port} failed");
    assert_refused(&url, &settings, &cause);
    assert_refused(&url, &settings, "certificate not valid for name");
}
