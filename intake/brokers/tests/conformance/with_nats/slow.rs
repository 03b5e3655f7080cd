//! Servers that die or freeze.

use super::*;

#[test]
#[ignore = "needs nats-server"]
fn one_server_down_confirms_and_two_down_do_not() {
    let (_dir, mut cluster) = servers(3, "");
    cluster.create_stream("s").unwrap();
    let log = open(settings(&cluster, "s"));
    let identity = ask(|| log.verify(EXPECTED)).unwrap().identity;
    let mut driver = Driver::new(log.publisher());
    let leader = |cluster: &Cluster| {
        let info = cluster.api("STREAM.INFO.s", "", "\"leader\":").unwrap();
        (0..3)
            .find(|n| info.contains(&format!("\"leader\":\"n{n}\"")))
            .unwrap()
    };
    let first = leader(&cluster);
    driver.publish(0, &vec![Bytes::from(vec![1; 1_000]); 3_000], 2_000_000);
    driver.until("answer", |got| !got.is_empty());
    cluster.kill(first).unwrap();
    driver.until("all answers", |got| got.len() == 3_000);
    driver.until_confirmed();
    driver.check_log(&log);

    // The remaining server still believes that it is the leader.
    let second = 3 - first - leader(&cluster);
    cluster.kill(second).unwrap();
    eventually("the lost quorum", || {
        driver.failure();
        log.ready() == Readiness::NoLeader
    });
    assert!(matches!(
        wait_for(log.confirmed_head(0)),
        Err(AskError::Unreachable(_))
    ));
    cluster.restart(first).unwrap();
    driver.until_confirmed();
    driver.check_log(&log);

    (0..3).for_each(|n| cluster.kill(n).unwrap());
    eventually("the outage", || log.ready() == Readiness::Unreachable);
    (0..3).for_each(|n| cluster.restart(n).unwrap());
    driver.until_confirmed();
    driver.check_log(&log);
    assert_eq!(ask(|| log.verify(EXPECTED)).unwrap().identity, identity);
    // No election was taken for a missing stream or for lost records.
    for answer in driver.answers.values().flatten() {
        match answer {
            Answer::Failed { failure, .. } => assert_eq!(failure.class, Class::Unavailable),
            Answer::Confirmed { confirm, .. } => assert!(!confirm.log_went_back()),
        }
    }
}

#[test]
#[ignore = "needs nats-server"]
fn the_client_leaves_a_frozen_server() {
    let (_dir, cluster) = servers(3, "");
    cluster.create_stream("s").unwrap();
    let log = open(settings(&cluster, "s"));
    let mut driver = Driver::new(log.publisher());
    for n in 0..3 {
        cluster.pause(n, true);
        driver.until_confirmed();
        cluster.pause(n, false);
    }
    driver.check_log(&log);
}
