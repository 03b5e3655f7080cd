//! The cases, generic over the adapter. Each takes a fresh log.

use std::collections::BTreeSet;

use ankusa_intake::{Answer, AskError, Expected, From, Publisher, partition_of};
use bytes::Bytes;

use crate::driver::{
    Driver, Harness, NODE, WAIT_TIMEOUT, ask, eventually, id, read_back, read_back_to,
};

pub const EXPECTED: Expected = Expected {
    backup_max_age_ms: 3_600_000,
    max_record_bytes: 10_000_000,
};

/// Defines `run_all` for the listed cases.
macro_rules! cases {
    ($($name:ident),* $(,)?) => {
        /// Runs each case against a log of its own.
        pub fn run_all<H: Harness>(fresh: impl Fn(&str) -> H) {
            $(
                println!("case {}", stringify!($name));
                $name(&fresh(stringify!($name)));
            )*
        }
    };
}

cases!(
    what_was_confirmed_is_read_back_byte_for_byte_at_its_position,
    every_record_gets_one_answer_and_its_bytes_are_given_back,
    a_passed_deadline_is_answered_at_once_and_the_confirm_still_comes,
    replay_filters_by_node_and_names_what_it_skips,
    a_republished_record_is_confirmed_and_does_not_look_like_log_loss,
    replay_starts_where_it_is_told_and_says_when_it_cannot,
    retention_that_passed_the_start_is_an_error,
    another_log_under_the_same_name_has_another_identity_and_a_lower_position,
    a_large_record_comes_back_whole,
    a_progress_record_is_not_read_as_a_hook,
    the_sinks_of_a_record_are_returned_only_on_request,
    the_partition_of_a_node_is_told_once_and_used_as_told,
    a_good_log_has_no_findings,
    a_partition_that_is_not_there_is_not_found,
);

fn body(n: u64) -> Bytes {
    Bytes::from(format!("hook {n} {}", "x".repeat(n as usize % 700)))
}

fn what_was_confirmed_is_read_back_byte_for_byte_at_its_position<H: Harness>(h: &H) {
    let mut driver = Driver::new(h.publisher(2, NODE));
    let values: Vec<Bytes> = (0..300).map(body).collect();
    let positions = driver.commit_all(1000, &values);
    let below = ask(|| h.log().confirmed_head(2)).unwrap();
    let (chunks, summary) = read_back_to(h.log(), NODE, 2, From::Earliest, Some(below)).unwrap();
    let read: Vec<_> = chunks.iter().flat_map(|c| &c.records).collect();
    for (at, position) in positions.iter().enumerate() {
        assert!(*position < below, "{position} is not below {below}");
        let record = read.iter().find(|r| r.position == *position);
        let record = record.unwrap_or_else(|| panic!("{position} was confirmed and is not read"));
        assert_eq!(record.value, values[at]);
        let seq = 1000 + at as u64;
        let place = (record.shard, record.seq, record.id, record.incarnation);
        assert_eq!(place, (1, seq, id(seq), 9));
    }
    let seqs: BTreeSet<u64> = read.iter().map(|r| r.seq).collect();
    assert_eq!(seqs.len(), 300, "something else was read");
    let bounds = ask(|| h.log().bounds(2)).unwrap();
    assert!(bounds.earliest == 0 && bounds.head >= below, "{bounds:?}");
    assert!(summary.records >= 300 && summary.read_below >= below);
    assert!(chunks.iter().all(|c| c.records.len() <= 100));
}

fn a_progress_record_is_not_read_as_a_hook<H: Harness>(h: &H) {
    let mut driver = Driver::new(h.publisher(2, NODE));
    driver.kind = ankusa_intake::Kind::Progress;
    let position = driver.commit_one(0, b"{}");
    let below = ask(|| h.log().confirmed_head(2)).unwrap();
    let (chunks, summary) = read_back_to(h.log(), NODE, 2, From::Earliest, Some(below)).unwrap();
    let mut read = chunks.iter().flat_map(|chunk| &chunk.progress);
    let record = read.find(|record| record.position == position).unwrap();
    assert_eq!((record.shard, &record.value[..]), (1, &b"{}"[..]));
    assert_eq!(summary.records, 0);
}

fn the_sinks_of_a_record_are_returned_only_on_request<H: Harness>(h: &H) {
    let mut driver = Driver::new(h.publisher(2, NODE));
    driver.commit_one(1, b"without");
    driver.sinks = b"out,audit";
    driver.commit_one(2, b"with");
    let request = ankusa_intake::ReplayRequest {
        node: NODE.into(),
        partition: 2,
        from: From::Earliest,
        below: Some(ask(|| h.log().confirmed_head(2)).unwrap()),
        chunk_records: 100,
        chunk_bytes: 1 << 20,
        is_urgent: false,
    };
    let mut replay = h.log().replay(request);
    let chunks = std::iter::from_fn(|| ankusa_intake::wait_for(replay.next()));
    let records = chunks.flat_map(|chunk| chunk.unwrap().records);
    let found = BTreeSet::from_iter(records.map(|record| {
        (
            record.value,
            Vec::from_iter(record.sinks.names().map(Vec::from)),
        )
    }));
    let expected = [
        ("without".into(), vec![]),
        ("with".into(), vec![b"out".to_vec(), b"audit".to_vec()]),
    ];
    assert_eq!(found, BTreeSet::from(expected));
}

fn every_record_gets_one_answer_and_its_bytes_are_given_back<H: Harness>(h: &H) {
    let mut driver = Driver::new(h.publisher(0, NODE));
    let value = Bytes::from(vec![3; 900]);
    let group: Vec<Bytes> = (0..50).map(|_| value.clone()).collect();
    for first in 0..20 {
        driver.publish(first * 50, &group, WAIT_TIMEOUT.as_micros() as u64);
    }
    driver.until("all answers", |got| got.len() == 1000);
    for (token, answers) in &driver.answers {
        let [Answer::Confirmed { confirm, late, .. }] = answers[..] else {
            panic!("{token}: {answers:?}");
        };
        assert!(!late && !confirm.log_went_back());
    }
    assert_eq!(driver.publisher.outstanding(), (0, 0));
    drop(group);
    assert!(value.is_unique(), "a copy of the bytes is still held");
}

fn a_passed_deadline_is_answered_at_once_and_the_confirm_still_comes<H: Harness>(h: &H) {
    let mut driver = Driver::new(h.publisher(0, NODE));
    driver.commit_one(1, b"first");
    let mut late = Vec::new();
    // A busy broker may reject the record, and a late failure is not reported. Publish another then.
    eventually("a late confirmation", || {
        let seq = 2 + 2 * late.len() as u64;
        late.push(seq);
        driver.publish(seq, &[Bytes::from_static(b"late")], 0);
        let mut out = Vec::new();
        driver.publisher.tick(driver.now_us(), &mut out);
        assert!(
            matches!(out[..], [Answer::Failed { token, .. }] if token == seq),
            "{out:?}"
        );
        driver.commit_one(seq + 1, b"next");
        late.iter().any(|seq| driver.answers.contains_key(seq))
    });
    for answers in late.iter().filter_map(|seq| driver.answers.get(seq)) {
        assert!(
            matches!(answers[..], [Answer::Confirmed { late: true, .. }]),
            "{answers:?}"
        );
    }
}

fn replay_filters_by_node_and_names_what_it_skips<H: Harness>(h: &H) {
    let mut ours = Driver::new(h.publisher(1, NODE));
    let mut theirs = Driver::new(h.publisher(1, "node-b"));
    ours.commit_one(1, b"ours");
    theirs.commit_one(1, b"theirs");
    let base: [(&str, &[u8]); 4] = [
        ("ankusa_intake_shard", b"0"),
        ("ankusa_intake_seq", b"5"),
        ("ankusa_intake_id", b"00000000-0000-0000-0000-000000000005"),
        ("ankusa_intake_incarnation", b"0"),
    ];
    let raw = |version: &[u8], kind: &[u8]| {
        let mut headers = vec![
            ("ankusa_intake_v", version),
            ("ankusa_intake_kind", kind),
            ("ankusa_intake_node", NODE.as_bytes()),
        ];
        headers.extend(base);
        h.append_raw(1, &headers, b"raw");
    };
    raw(b"2", b"tombstone"); // 2
    raw(b"3", b"hook"); // 3
    raw(b"3", b"probe"); // 4
    raw(b"1", b"hook"); // 5
    h.append_raw(1, &[("other", b"x")], b"not ours at all"); // 6
    raw(b"2", b"hook"); // 7
    let (chunks, summary) = read_back(h.log(), NODE, 1, From::Earliest).unwrap();
    let read: Vec<_> = chunks
        .iter()
        .flat_map(|c| &c.records)
        .map(|r| (r.position, r.seq))
        .collect();
    assert_eq!(read, [(0, 1), (7, 5)]);
    assert_eq!(
        (summary.other_nodes, summary.skipped, summary.read_below),
        (u64::from(!H::FILTERS_BY_NODE), 5, 8)
    );
    let newer: Vec<_> = chunks
        .iter()
        .flat_map(|c| &c.newer)
        .map(|n| (n.position, n.version))
        .collect();
    assert_eq!(newer, [(3, 3)], "only a hook holds the offset");
}

fn a_republished_record_is_confirmed_and_does_not_look_like_log_loss<H: Harness>(h: &H) {
    let mut driver = Driver::new(h.publisher(0, NODE));
    let first = driver.commit_one(4, b"same");
    driver.answers.clear();
    let again = driver.commit(4, &[Bytes::from_static(b"same")])[0];
    let Answer::Confirmed { confirm, .. } = again else {
        panic!("{again:?}")
    };
    assert_eq!(confirm.position, (!H::DEDUPLICATES).then_some(first + 1));
    assert!(!confirm.log_went_back());
    let (chunks, _) = read_back(h.log(), NODE, 0, From::Earliest).unwrap();
    let seqs: Vec<_> = chunks
        .iter()
        .flat_map(|c| &c.records)
        .map(|r| r.seq)
        .collect();
    assert_eq!(seqs, vec![4; if H::DEDUPLICATES { 1 } else { 2 }]);
}

fn replay_starts_where_it_is_told_and_says_when_it_cannot<H: Harness>(h: &H) {
    let mut driver = Driver::new(h.publisher(0, NODE));
    let values: Vec<Bytes> = (0..10).map(body).collect();
    driver.commit(0, &values);
    let (chunks, _) = read_back(h.log(), NODE, 0, From::Position(7)).unwrap();
    let positions: Vec<_> = chunks
        .iter()
        .flat_map(|c| &c.records)
        .map(|r| r.position)
        .collect();
    assert_eq!(positions, [7, 8, 9]);
    let (_, at_head) = read_back(h.log(), NODE, 0, From::Position(10)).unwrap();
    assert_eq!((at_head.records, at_head.read_below), (0, 10));
    let above = read_back(h.log(), NODE, 0, From::Position(11)).map(|(_, s)| s);
    let want = AskError::AboveHead {
        wanted: 11,
        head: 10,
    };
    assert_eq!(above, Err(want));
}

fn retention_that_passed_the_start_is_an_error<H: Harness>(h: &H) {
    let mut driver = Driver::new(h.publisher(0, NODE));
    let values: Vec<Bytes> = (0..10).map(body).collect();
    driver.commit(0, &values);
    h.drop_below(0, 6);
    let bounds = ask(|| h.log().bounds(0)).unwrap();
    assert_eq!((bounds.earliest, bounds.head), (6, 10));
    let early = read_back(h.log(), NODE, 0, From::Position(5)).map(|(_, s)| s);
    assert_eq!(
        early,
        Err(AskError::Truncated {
            wanted: 5,
            earliest: 6
        })
    );
    let (_, rest) = read_back(h.log(), NODE, 0, From::Earliest).unwrap();
    assert_eq!(rest.records, 4);
}

fn another_log_under_the_same_name_has_another_identity_and_a_lower_position<H: Harness>(h: &H) {
    let mut driver = Driver::new(h.publisher(0, NODE));
    let values: Vec<Bytes> = (0..20).map(body).collect();
    driver.commit(0, &values);
    let before = ask(|| h.log().verify(EXPECTED)).unwrap().identity;
    assert!(!before.is_empty());
    h.recreate();
    let after = ask(|| h.log().verify(EXPECTED)).unwrap().identity;
    assert_ne!(before, after);
    driver.commit_one(100, b"into the new one");
    let confirm = driver.answers[&100].iter().find_map(|a| match a {
        Answer::Confirmed { confirm, .. } => Some(*confirm),
        Answer::Failed { .. } => None,
    });
    assert!(confirm.unwrap().log_went_back(), "{confirm:?}");
    driver.publisher.forget_head();
    driver.commit_one(101, b"known by now");
    let last = driver.answers[&101].last().copied();
    assert!(
        matches!(last, Some(Answer::Confirmed { confirm, .. }) if !confirm.log_went_back()),
        "{last:?}"
    );
}

fn a_large_record_comes_back_whole<H: Harness>(h: &H) {
    let mut driver = Driver::new(h.publisher(0, NODE));
    let mut value = vec![0u8; 9_900_000];
    for (at, byte) in value.iter_mut().enumerate() {
        *byte = (at * 31 % 251) as u8;
    }
    driver.commit_one(1, &value);
    let (chunks, _) = read_back(h.log(), NODE, 0, From::Earliest).unwrap();
    assert!(chunks[0].records[0].value == value, "altered");
}

fn the_partition_of_a_node_is_told_once_and_used_as_told<H: Harness>(h: &H) {
    let assigned = ask(|| h.log().assign_partition(NODE)).unwrap();
    assert_eq!(assigned, partition_of(NODE, H::PARTITIONS));
    for partition in BTreeSet::from([assigned, (assigned + 1) % H::PARTITIONS]) {
        let mut driver = Driver::new(h.publisher(partition, NODE));
        driver.commit_one(1, b"here");
        assert_eq!(ask(|| h.log().bounds(partition)).unwrap().head, 1);
    }
}

fn a_good_log_has_no_findings<H: Harness>(h: &H) {
    let verified = ask(|| h.log().verify(EXPECTED)).unwrap();
    assert_eq!(verified.findings, []);
    assert_eq!(verified.partitions, H::PARTITIONS);
    let stricter = Expected {
        max_record_bytes: u64::MAX,
        ..EXPECTED
    };
    let findings = ask(|| h.log().verify(stricter)).unwrap().findings;
    assert_eq!(findings.len(), 1, "{findings:?}");
    assert_eq!(findings[0].setting, H::SIZE_SETTING);
}

fn a_partition_that_is_not_there_is_not_found<H: Harness>(h: &H) {
    let mut driver = Driver::new(h.publisher(77, NODE));
    if H::PARTITIONS == 1 {
        return assert_eq!(driver.commit_one(1, b"anywhere"), 0);
    }
    let answer = driver.commit(1, &[Bytes::from_static(b"nowhere")])[0];
    let Answer::Failed { failure, .. } = answer else {
        panic!("{answer:?}");
    };
    assert_eq!(failure.class, ankusa_intake::Class::NotFound, "{failure:?}");
    assert!(matches!(
        ask(|| h.log().bounds(77)),
        Err(AskError::NotFound(_))
    ));
}
