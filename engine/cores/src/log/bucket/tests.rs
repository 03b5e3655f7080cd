//! The stored format. `simulation::bucket` tests the protocol.

#![allow(clippy::unwrap_used)]

use super::format::{Body, Invalid, Keys, take_record};

fn keys(secrets: &[&str]) -> Keys {
    Keys::derive(secrets.iter().map(|secret| secret.as_bytes())).unwrap()
}

#[test]
fn an_object_is_valid_only_unchanged_under_its_name_and_with_its_key() {
    let mut body = Body::with_capacity(0);
    body.add(b"value", [&b"2"[..], b""].into_iter());
    keys(&["old"]).sign("a", 6, [2; 16], &mut body);
    keys(&["old"]).sign("a", 7, [1; 16], &mut body);
    let object = body.object().to_vec();
    let both = keys(&["new", "old"]);
    let (mut records, mut fields) = (both.verify("a", 7, &object).unwrap(), Vec::new());
    take_record(&mut records, &mut fields).unwrap();
    assert_eq!(fields, [&b"value"[..], b"2", b""]);
    assert!(records.is_empty());
    assert_eq!(
        keys(&["new"]).verify("a", 7, &object),
        Err(Invalid::UnknownKey)
    );
    assert_eq!(both.verify("b", 7, &object), Err(Invalid::Damaged));
    assert_eq!(both.verify("a", 8, &object), Err(Invalid::Damaged));
    for at in 0..object.len() {
        let mut changed = object.clone();
        changed[at] ^= 1;
        assert_eq!(both.verify("a", 7, &changed), Err(Invalid::Damaged));
        assert_eq!(both.verify("a", 7, &object[..at]), Err(Invalid::Damaged));
    }
}

#[test]
fn only_a_repeated_read_error_makes_the_log_unavailable() {
    let lost = || Some(ankusa_intake::AskError::Unreachable("timed out".into()));
    let mut state = super::State::default();
    for (error, is_down) in [
        (lost(), false),
        (None, false),
        (lost(), false),
        (lost(), true),
        (None, false),
    ] {
        state.note_read(error);
        assert_eq!(state.read_error.is_some(), is_down);
    }
}
