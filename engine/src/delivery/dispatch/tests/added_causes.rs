//! The causes that are carried as a status.

use super::super::dead_code::{self, StatusFilter};
use super::super::outcome::added_cause::TABLE;
use super::super::{Cause, DeadReason};

#[test]
fn an_added_cause_is_shown_stored_and_filtered_by_its_word_and_is_no_status() {
    for (row, &word) in TABLE.iter().enumerate() {
        let cause = Cause::from_added(row);
        assert_eq!((cause.word(), &*cause.to_string()), (word, word));
        assert_eq!(cause.status(), None);
        let filter = StatusFilter::parse(word).unwrap();
        assert_eq!(filter.to_string(), word);
        for reason in [DeadReason::Permanent, DeadReason::AttemptsExhausted] {
            let code = dead_code::encode(reason, Some(cause));
            assert_eq!(dead_code::cause(code), Some(cause));
            assert_eq!(DeadReason::from_code(code), Some(reason));
            assert!(filter.matches(code) && !StatusFilter::Unknown.matches(code));
        }
    }
}

#[test]
fn throttling_keeps_its_stored_byte_and_concerns_the_whole_sink() {
    let cause = Cause::THROTTLED;
    assert_eq!(
        dead_code::encode(DeadReason::AttemptsExhausted, Some(cause)),
        148
    );
    assert!(!cause.meaning().was_seen);
}
