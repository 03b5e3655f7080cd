//! Tests brokers that die, freeze, throttle or are too few. Each case leaves all brokers running.

use ankusa_brokers::kafka::{KafkaLog, KafkaSettings, codes::unknown_codes};
use ankusa_intake::{Answer, AskError, Class, From, IntakeLog, Readiness, wait_for};
use bytes::Bytes;

use super::faults::Rig;
use super::{brokers, settings};
use crate::driver::{NODE, ask, eventually, read_back_to};
use crate::mock_kafka::assert_readiness_is_refreshed;

#[test]
#[ignore = "needs kafka"]
fn the_kafka_adapter_meets_the_fault_table() {
    let (path, _exclusive) = brokers();
    a_quota_is_reported_as_throttling(&path);
    follower_paused(&path);
    a_leader_that_is_cut_off_names_a_short_end_and_is_not_believed(&path);
    leader_killed(&path);
    one_down_confirms_and_two_down_do_not(&path);
    all_killed_and_started_again(&path);
    assert_eq!(unknown_codes(), 0);
}

/// A topic that has all three replicas in sync, and a client with the default publish timeout.
fn rig(script: &str, name: &str) -> Rig {
    println!("case {name}");
    let rig = Rig::with_timeout(script, name, 2_000);
    await_full_isr(&rig);
    rig
}

fn await_full_isr(rig: &Rig) {
    eventually("three in-sync replicas", || {
        let text = rig.run(&["topic", "describe", &rig.topic]);
        let isr = text
            .split_whitespace()
            .skip_while(|word| *word != "Isr:")
            .nth(1);
        isr.is_some_and(|isr| isr.split(',').count() == 3)
    });
}

/// The leader of the partition, and its followers.
fn roles(rig: &Rig) -> (String, Vec<&'static str>) {
    let leader = rig
        .run(&["topic", "leader", &rig.topic, "0"])
        .trim()
        .to_owned();
    let followers = ["1", "2", "3"]
        .into_iter()
        .filter(|n| *n != leader)
        .collect();
    (leader, followers)
}

fn a_quota_is_reported_as_throttling(script: &str) {
    let mut rig = rig(script, "quota");
    assert_eq!(rig.log.take_throttle_ms(), 0);
    rig.run(&["throttle", "2000"]);
    eventually(
        "a throttled publish",
        || matches!(rig.driver.attempt(), Answer::Failed { failure, .. } if failure.class.label() == "throttled"),
    );
    rig.run(&["throttle", "off"]);
    assert!(rig.log.take_throttle_ms() > 0);
    rig.driver.until_confirmed();
    rig.check();
}

/// Each client picks a random broker for its metadata, so several clients watch the topic.
fn follower_paused(script: &str) {
    let mut rig = rig(script, "follower-paused");
    let logs = [(); 6].map(|()| KafkaLog::open(settings(&rig.topic, NODE)).unwrap());
    assert_readiness_is_refreshed(&logs);
    for follower in roles(&rig).1 {
        rig.run(&["pause", follower]);
        assert_readiness_is_refreshed(&logs);
        rig.driver.until_confirmed();
        rig.run(&["resume", follower]);
        await_full_isr(&rig);
    }
    rig.check();
}

/// The leader freezes, and the others elect a new one and confirm more records. The old leader then
/// resumes while the others are unreachable, unaware that it was replaced. A replay that trusted
/// its head would miss acknowledged hooks.
fn a_leader_that_is_cut_off_names_a_short_end_and_is_not_believed(script: &str) {
    let mut rig = rig(script, "cut-off");
    let leader = roles(&rig).0;
    rig.run(&["pause", &leader]);
    rig.driver.until_confirmed();
    let last = rig.driver.commit_one(1_000_000, b"confirmed by the others");
    let others = ["100", "1", "2", "3"].into_iter().filter(|n| *n != leader);
    let others: Vec<&str> = others.collect();
    for n in &others {
        rig.run(&["pause", n]);
    }
    rig.run(&["resume", &leader]);
    // Use new clients without cached metadata, as a starting node does.
    let log = KafkaLog::open(KafkaSettings {
        publish_timeout_ms: 2_000,
        ..settings(&rig.topic, NODE)
    })
    .unwrap();
    let named = ask(|| log.bounds(0)).unwrap().head;
    let confirmed = wait_for(log.confirmed_head(0));
    println!("cut off, the old leader names {named}, {last} was confirmed: {confirmed:?}");
    assert!(named <= last, "it knows: the case shows nothing");
    assert!(matches!(confirmed, Err(AskError::Unreachable(_))));
    for n in &others {
        rig.run(&["resume", n]);
    }
    let below = ask(|| log.confirmed_head(0)).unwrap();
    assert!(below > last, "{below} is not above {last}");
    let (_, read) = read_back_to(&log, NODE, 0, From::Earliest, Some(below)).unwrap();
    assert!(read.read_below > last);
    rig.check();
}

fn leader_killed(script: &str) {
    let mut rig = rig(script, "leader-killed");
    let leader = roles(&rig).0;
    rig.driver
        .publish(1, &vec![Bytes::from(vec![1; 1_000]); 3_000], 2_000_000);
    rig.run(&["kill", &leader]);
    rig.driver.until("all answers", |got| got.len() > 3_000);
    rig.driver.until_confirmed();
    rig.run(&["start", &leader]);
    rig.check();
}

fn one_down_confirms_and_two_down_do_not(script: &str) {
    let mut rig = rig(script, "two-down");
    let followers = roles(&rig).1;
    rig.run(&["stop", followers[0]]);
    rig.driver.until_confirmed();
    rig.run(&["kill", followers[1]]);
    eventually("the broker's reason", || {
        let failure = rig.driver.failure();
        assert_eq!(failure.class, Class::Unavailable);
        failure.reason == "NOT_ENOUGH_REPLICAS"
    });
    eventually("one in-sync replica", || {
        ankusa_intake::wait_for(rig.log.in_sync_replicas()).is_ok_and(|count| count == 1)
    });
    rig.run(&["start", followers[0]]);
    rig.driver.until_confirmed();
    rig.run(&["start", followers[1]]);
    rig.check();
}

fn all_killed_and_started_again(script: &str) {
    let mut rig = rig(script, "all-killed");
    for n in ["1", "2", "3"] {
        rig.run(&["kill", n]);
    }
    assert_eq!(rig.driver.failure().class, Class::Unavailable);
    rig.await_ready(Readiness::Unreachable);
    assert!(matches!(
        wait_for(rig.log.bounds(0)),
        Err(AskError::Unreachable(_))
    ));
    rig.run(&["start", "1", "2", "3"]);
    rig.driver.until_confirmed();
    rig.await_ready(Readiness::Up);
    rig.check();
}
