//! Which prefixes belong to a node, and the order of their backups.
#![allow(clippy::unwrap_used)]

use super::*;

/// A prefix of the primary store with one backup per time, oldest first. Time 0 is a bad manifest.
fn prefix(name: &str, uuid: u8, node_id: Option<&str>, times: &[u64]) -> Found {
    let state = |time: u64| match time {
        0 => State::Invalid,
        _ => State::Signed(Summary {
            uuid: HexBytes([uuid; 16]),
            node_id: node_id.map(Into::into),
            incarnation: 1,
            began_at_ms: time,
            durable_lsns: vec![time / 10],
        }),
    };
    let backups = times.iter().enumerate().rev();
    Found {
        store: 0,
        prefix: name.into(),
        is_named: !name.starts_with("other"),
        owner: None,
        backups: backups
            .map(|(at, time)| (at as u64 + 1, state(*time)))
            .collect(),
    }
}

fn secondary(found: Found) -> Found {
    Found { store: 1, ..found }
}

/// The order for a node named `host`, in dual mode if it has an id.
fn tried(node_id: Option<&str>, found: Vec<Found>) -> Result<String, Ambiguous> {
    let names = NodeNames {
        prefix: node_id.unwrap_or("host").into(),
        name: "host".into(),
        node_id: node_id.map(Into::into),
    };
    let candidates = order(select(found, &names)?, &names).into_iter();
    let shown = candidates.map(|c| format!("{}/{}/{}", c.store, c.prefix, c.number));
    Ok(shown.collect::<Vec<_>>().join(" "))
}

#[test]
fn newer_backup_from_the_other_mode_comes_before_a_stale_one_in_the_current_prefix() {
    let found = vec![
        prefix("host", 1, None, &[10]),
        prefix("other", 1, Some("other"), &[20]),
    ];
    assert_eq!(tried(None, found).unwrap(), "0/other/1 0/host/1");
    let found = vec![
        prefix("a", 1, Some("a"), &[10]),
        prefix("other", 1, Some("a"), &[20]),
    ];
    assert_eq!(tried(Some("a"), found).unwrap(), "0/other/1 0/a/1");
}

#[test]
fn backups_of_other_nodes_are_not_tried() {
    let moved = vec![
        prefix("host", 1, None, &[10]),
        prefix("other", 1, Some("other"), &[20]),
    ];
    assert_eq!(tried(Some("a"), moved).unwrap(), "");
    let cloned = vec![
        prefix("host", 1, None, &[10]),
        prefix("other", 1, None, &[20]),
    ];
    assert_eq!(tried(None, cloned).unwrap(), "0/host/1");
    let same_name = vec![
        prefix("a", 1, Some("a"), &[10]),
        prefix("host", 2, None, &[20]),
    ];
    assert_eq!(tried(Some("a"), same_name).unwrap(), "0/a/1");
}

#[test]
fn two_stores_that_match_the_name_are_refused() {
    let found = vec![
        prefix("a", 1, Some("a"), &[10]),
        prefix("b", 2, Some("b"), &[20]),
    ];
    assert_eq!(
        tried(None, found),
        Err(Ambiguous(vec!["a".into(), "b".into()]))
    );
}

#[test]
fn secondary_comes_first_only_when_it_holds_more() {
    for (uuid, time, expected) in [
        (1, 21, "0/host/2 1/host/1 0/host/1"),
        (1, 30, "1/host/1 0/host/2 0/host/1"),
        (2, 30, "0/host/2 0/host/1 1/host/1"),
    ] {
        let copy = secondary(prefix("host", uuid, None, &[time]));
        let found = vec![prefix("host", 1, None, &[10, 20]), copy];
        assert_eq!(tried(None, found).unwrap(), expected);
    }
}

#[test]
fn backup_number_wins_over_the_clock_and_a_bad_manifest_keeps_its_position() {
    let found = vec![prefix("host", 1, None, &[90, 10, 0])];
    assert_eq!(tried(None, found).unwrap(), "0/host/3 0/host/2 0/host/1");
}
