//! An ordered sink whose brokers deny a producer ID for a time. The test needs the ID of each batch.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use super::scripted::{self, Scripted, fields};
use super::sparse::{ordered_sink, send};
use crate::driver::eventually;

const CLUSTER_AUTHORIZATION_FAILED: i16 = 31;
const SENDERS: usize = 4;

#[test]
fn a_busy_sink_returns_to_idempotence_once_and_fails_no_record() {
    let cluster = Scripted::start(1);
    let is_granted = Arc::new(AtomicBool::new(false));
    // For each run of produce requests, whether they have an ID.
    let runs = Arc::new(Mutex::new(Vec::new()));
    cluster.set_rule({
        let is_granted = Arc::clone(&is_granted);
        let runs = Arc::clone(&runs);
        move |request| {
            if request.api == scripted::PRODUCE {
                let mut runs = runs.lock().unwrap();
                runs.push(request.is_idempotent());
                runs.dedup();
            }
            let is_denied = request.api == scripted::INIT_PRODUCER_ID && !is_granted.load(SeqCst);
            is_denied.then(|| fields![0i32, CLUSTER_AUTHORIZATION_FAILED, -1i64, -1i16])
        }
    });
    let sink = ordered_sink(cluster.settings());
    let has_returned = || runs.lock().unwrap().contains(&true);
    std::thread::scope(|scope| {
        for _ in 0..SENDERS {
            scope.spawn(|| {
                eventually("a record with an ID", || {
                    assert_eq!(send(&sink), Ok(()));
                    has_returned()
                });
            });
        }
        eventually("a second refusal", || {
            cluster.count(scripted::INIT_PRODUCER_ID) >= 2
        });
        assert_eq!(*runs.lock().unwrap(), [false]);
        is_granted.store(true, SeqCst);
    });
    assert_eq!(send(&sink), Ok(()));
    assert_eq!(*runs.lock().unwrap(), [false, true]);
}
