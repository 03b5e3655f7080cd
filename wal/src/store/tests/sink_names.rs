//! Tests the reuse of sink numbers.

use super::full::delivered;
use super::*;
use crate::SinkNo;

/// Gives `name` a number and queues its record.
fn number(rig: &Rig, name: &str) -> Option<SinkNo> {
    let (sink, record) = rig
        .store
        .state_mut()
        .sink_no(b"t", b"s", name.as_bytes())
        .ok()?;
    assert!(record.is_none_or(|record| rig.store.enqueue(record)));
    Some(sink)
}

#[test]
fn a_number_is_reused_only_without_rows_and_after_both_checkpoints() {
    let rig = fresh(1);
    for n in 0..=u16::MAX {
        rig.store
            .state_mut()
            .sink_no(b"t", b"s", n.to_string().as_bytes())
            .unwrap();
    }
    // The hook has rows for the sinks 3 and 9.
    rig.run(put(&rig.store, 0..1, 100));
    for sink in [3, 5, 7] {
        rig.store.state_mut().free_name(SinkNo(sink));
    }
    assert_eq!(number(&rig, "new"), None);
    rig.run(rig.store.reuse_sink_numbers(async {})).unwrap();
    assert_eq!(number(&rig, "new"), Some(SinkNo(5)));
    delivered(&rig, &[]);
    let rig = reopen(&as_seen(&rig)).unwrap();
    let numbers = ["3", "new", "5", "7"].map(|name| number(&rig, name).map(|no| no.0));
    assert_eq!(numbers, [Some(3), Some(5), Some(7), None]);
}

#[test]
fn a_name_that_returns_before_a_checkpoint_has_only_its_new_number_after_a_crash() {
    let rig = fresh(1);
    let old = number(&rig, "app").unwrap();
    delivered(&rig, &[]);
    rig.store.state_mut().free_name(old);
    let new = number(&rig, "app");
    assert_ne!(new, Some(old));
    delivered(&rig, &[]);
    let rig = reopen(&as_seen(&rig)).unwrap();
    assert_eq!(number(&rig, "app"), new);
    assert_eq!(rig.store.state().names().len(), 1);
}
