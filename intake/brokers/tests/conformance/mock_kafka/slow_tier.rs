//! A broker whose remote tier is too slow for a large fetch, and which then answers without records.

use ankusa_brokers::kafka::KafkaLog;
use ankusa_intake::{AskError, From, wait_for};

use super::scripted::{self, Scripted, fields};
use crate::driver::{Driver, NODE, read_back_to};

const HOOKS: u64 = 5;

/// Replays the log once, and returns the positions of its hooks. The first `fast_fetches` work in any
/// size, and later ones up to `bytes_max`. Every fetch returns one batch.
fn replay(mut fast_fetches: u32, bytes_max: usize) -> Result<Vec<u64>, AskError> {
    let cluster = Scripted::start(1);
    let log = KafkaLog::open(cluster.settings()).unwrap();
    let mut driver = Driver::new(wait_for(log.publisher(0, 0)).unwrap());
    for seq in 0..HOOKS {
        driver.commit_one(seq, b"hook");
    }
    cluster.state().batches_per_fetch = 1;
    cluster.set_rule(move |request| {
        if request.api != scripted::FETCH {
            return None;
        }
        let is_fast = fast_fetches > 0 || request.fetch_bytes() <= bytes_max;
        fast_fetches = fast_fetches.saturating_sub(1);
        (!is_fast).then(|| scripted::fetched(HOOKS as i64, &fields![0i32]))
    });
    let (chunks, _) = read_back_to(&log, NODE, 0, From::Earliest, Some(HOOKS))?;
    let records = chunks.iter().flat_map(|chunk| &chunk.records);
    Ok(records.map(|record| record.position).collect())
}

#[test]
fn a_replay_continues_with_smaller_fetches_and_reads_each_record_once() {
    assert_eq!(replay(2, 2_000_000), Ok(Vec::from_iter(0..HOOKS)));
}

#[test]
#[ignore = "slow: second tier"]
fn a_replay_that_gets_nothing_in_any_size_says_what_it_waits_for() {
    let error = replay(2, 0).unwrap_err().to_string();
    for part in ["partition 0", "offset 2", "remote.fetch.max.wait.ms"] {
        assert!(error.contains(part), "{error}");
    }
}
