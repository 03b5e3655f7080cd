//! Planned restarts of the servers of a cluster.

use std::process::Command;

use super::*;

/// The server that leads the stream, once every replica is current.
fn leader(cluster: &Cluster) -> usize {
    let found = ankusa_harness::poll(Duration::from_secs(120), || {
        let info = cluster
            .api("STREAM.INFO.planned", "", "\"leader\"")
            .unwrap();
        let info: Value = serde_json::from_str(&info).unwrap();
        let replicas = info["cluster"]["replicas"].as_array()?;
        let is_current = replicas.iter().all(|replica| replica["current"] == true);
        info["cluster"]["leader"].as_str()?[1..]
            .parse()
            .ok()
            .filter(|_| is_current)
    });
    found.unwrap()
}

/// Publishes without a pause while a follower that the client is connected to gets `signal`.
fn no_record_fails_when_the_connected_follower_stops(signal: &str) {
    let (dir, cluster) = servers(3, "lame_duck_grace_period: 2s\nlame_duck_duration: 30s");
    cluster.create_stream("planned").unwrap();
    let follower = (leader(&cluster) + 1) % 3;
    let log = open(JetstreamSettings {
        // The client learns the other servers from this one.
        servers: vec![cluster.urls()[follower].clone()],
        ..long_timeout(&cluster, "planned")
    });
    eventually("readiness", || log.ready() == Readiness::Up);
    let mut driver = Driver::new(log.publisher());
    let (group, mut next) = (vec![Bytes::from_static(b"hook"); 10], 0);
    let mut commit = || {
        for answer in driver.commit(next, &group) {
            assert!(matches!(answer, Answer::Confirmed { .. }), "{answer:?}");
        }
        next += group.len() as u64;
    };
    commit();
    let pid = cluster.pid(follower).to_string();
    let mut kill = Command::new("kill").args([signal, &pid]).spawn().unwrap();
    let (server_log, started) = (
        dir.path().join(format!("n{follower}.log")),
        std::time::Instant::now(),
    );
    while !std::fs::read_to_string(&server_log)
        .unwrap()
        .contains("Server Exiting")
    {
        assert!(
            started.elapsed() < Duration::from_secs(120),
            "the server did not stop"
        );
        commit();
    }
    assert!(kill.wait().unwrap().success());
    commit();
    // Each record is stored once, also if it was sent again.
    assert_eq!(ask(|| log.bounds(0)).unwrap().head, next);
}

#[test]
#[ignore = "needs nats-server"]
fn lame_duck_mode_of_the_connected_server_fails_no_record() {
    no_record_fails_when_the_connected_follower_stops("-USR2");
}

#[test]
#[ignore = "needs nats-server"]
fn a_plain_stop_of_the_connected_server_fails_no_record() {
    no_record_fails_when_the_connected_follower_stops("-INT");
}
