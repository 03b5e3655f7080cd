use super::record::{NODE_GAPS_MAX, SOURCE_GAPS_MAX, SOURCES_MAX, UNKNOWN_SOURCES_MAX};
use super::*;
use crate::names::SourceId;

const HOUR_MS: u64 = 3_600_000;

fn id(source: &str) -> SourceId<&str> {
    SourceId::new("default", source)
}

#[test]
fn at_the_limits_gaps_are_merged_and_none_is_dropped() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut record = Record::default();
    let mut added = Vec::new();
    for number in 0..SOURCES_MAX as u64 + 2000 {
        let name = if number % 50 > 0 {
            number.to_string()
        } else {
            "busy".into()
        };
        let cause = [Cause::Refused, Cause::Verification, Cause::TooLarge][random.usize(..3)];
        let gap = Gap::of_request(cause, number * HOUR_MS);
        record.add(Some(id(&name)), gap);
        added.push((name, gap));
    }
    assert_eq!(record.sources().count(), SOURCES_MAX);
    assert_eq!(record.of_node().count(), NODE_GAPS_MAX);
    assert_eq!(record.of_source(id("busy")).len(), SOURCE_GAPS_MAX);
    for (name, gap) in &added {
        let mut all = record
            .of_source(id(name))
            .iter()
            .copied()
            .chain(record.of_node());
        let found = all.find(|own| own.cause == gap.cause && overlap(&own.period(), &gap.period()));
        assert!(found.is_some(), "{name} {gap:?}");
    }
}

#[test]
fn a_full_list_keeps_distant_incidents_apart() {
    let old = Gap::of_request(Cause::Refused, 0);
    let mut record = Record::default();
    record.add(Some(id("s")), old);
    for number in 0..100 {
        record.add(
            Some(id("s")),
            Gap::of_request(Cause::Refused, 720 * HOUR_MS + number * 120_000),
        );
    }
    let gaps = record.of_source(id("s"));
    assert_eq!((gaps[0], gaps[1].from_ms), (old, 720 * HOUR_MS));
    record.expire(HOUR_MS);
    assert_eq!(record.of_source(id("s")).len(), SOURCE_GAPS_MAX - 1);
}

#[test]
fn a_scan_of_paths_makes_no_gap_of_the_node() {
    let mut record = Record::default();
    for number in 0..4000 {
        record.add(
            Some(id(&number.to_string())),
            Gap::of_request(Cause::UnknownSource, 5),
        );
    }
    assert_eq!(record.sources().count(), UNKNOWN_SOURCES_MAX + 1);
    assert_eq!(record.of_node().count(), 0);
    assert_eq!(
        record.of_source(UNNAMED)[0].requests as usize,
        4000 - UNKNOWN_SOURCES_MAX
    );
}

#[test]
fn the_stored_form_opens_and_loading_it_again_changes_nothing() -> serde_json::Result<()> {
    let stored: Record = serde_json::from_str(
        r#"{"kept_since_ms":1,"node":[{"from_ms":2,"until_ms":3,"cause":"stop","is_covered":true}],
            "unready":{"from_ms":4,"until_ms":5,"cause":"unready"},"created_ms":{"s":6},
            "sources":{"default/s":[{"from_ms":7,"until_ms":8,"cause":"of_a_later_release","requests":9}]}}"#,
    )?;
    let mut record = Record::default();
    for _ in 0..2 {
        stored
            .clone()
            .into_parts()
            .for_each(|(_, part)| record.load(part));
        assert!(record.of_node().eq(stored.of_node()) && record.unready.is_none());
        assert_eq!(
            record.of_source(id("s")),
            [Gap {
                requests: 9,
                ..Gap::new(Cause::Other, 7..8)
            }]
        );
        assert_eq!(
            (record.kept_since_ms, record.created_ms(id("s"), false)),
            (1, 6)
        );
    }
    Ok(())
}

#[test]
fn another_node_covers_only_an_absence() {
    let mut record = Record::default();
    for cause in [Cause::Unready, Cause::Certificate, Cause::Dropped] {
        record.add(None, Gap::new(cause, 5..9));
    }
    record.cover(6..20);
    assert!(record.of_node().all(|gap| !gap.is_covered));
    record.cover(5..9);
    assert!(
        record
            .of_node()
            .map(|gap| gap.is_covered)
            .eq([true, false, false])
    );
}

#[test]
fn subtraction_leaves_the_uncovered_parts() {
    assert_eq!(
        subtract(5..20, vec![30..40, 0..6, 9..11, 8..10]),
        [6..8, 11..20]
    );
    assert_eq!(subtract(5..20, vec![0..9, 9..20]), []);
}
