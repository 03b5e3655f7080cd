//! Tests that client threads get the CPU mask of the thread that opened the log, not that of a
//! later caller.

use std::fs;
use std::process::Command;

use ankusa_brokers::kafka::{KafkaLog, KafkaSettings};
use ankusa_intake::{From, IntakeLog, ReplayRequest, wait_for};
use rdkafka::mocking::MockCluster;

use crate::driver::{Driver, NODE};
use crate::with_kafka::settings;

const TOPIC: &str = "threads";

/// The CPUs that a thread may use, as `0-3,8`.
fn cpus(thread: &str) -> Option<String> {
    let status = fs::read_to_string(format!("/proc/{thread}/status")).ok()?;
    let line = status
        .lines()
        .find_map(|l| l.strip_prefix("Cpus_allowed_list:"));
    line.map(|cpus| cpus.trim().to_owned())
}

/// A replay's threads must not compete with the pinned core that requested it.
#[test]
fn a_replay_that_a_pinned_core_asks_for_is_not_pinned_with_it() {
    let allowed = cpus("thread-self").unwrap();
    let first = allowed.split([',', '-']).next().unwrap().to_owned();
    if allowed == first {
        eprintln!("there is one CPU only");
        return;
    }
    let cluster = MockCluster::new(1).unwrap();
    cluster.create_topic(TOPIC, 1, 1).unwrap();
    let log = KafkaLog::open(KafkaSettings {
        brokers: vec![cluster.bootstrap_servers()],
        ..settings(TOPIC, NODE)
    })
    .unwrap();
    let mut driver = Driver::new(wait_for(log.publisher(0, 0)).unwrap());
    for seq in 0..10 {
        driver.commit_one(seq, b"confirmed");
    }
    let core = move || {
        let thread = fs::read_link("/proc/thread-self").unwrap();
        let number = thread.file_name().unwrap().to_str().unwrap();
        let pinned = Command::new("taskset")
            .args(["-cp", &first, number])
            .output();
        assert!(pinned.unwrap().status.success());
        assert_eq!(cpus("thread-self").as_ref(), Some(&first));
        let mut replay = log.replay(ReplayRequest {
            node: NODE.into(),
            partition: 0,
            from: From::Earliest,
            below: Some(10),
            chunk_records: 1,
            chunk_bytes: 1,
            is_urgent: false,
        });
        // The replay thread stays alive, because it continues only as chunks are taken.
        assert!(wait_for(replay.next()).unwrap().is_ok());
        let mut seen = 0;
        for task in fs::read_dir("/proc/self/task").unwrap() {
            let task = task.unwrap().file_name().into_string().unwrap();
            let name = fs::read_to_string(format!("/proc/self/task/{task}/comm"));
            if name.is_ok_and(|name| name.trim() == "ankusa-replay") {
                seen += 1;
                assert_ne!(cpus(&format!("self/task/{task}")).as_ref(), Some(&first));
            }
        }
        assert!(seen > 0);
    };
    std::thread::spawn(core).join().unwrap();
}
