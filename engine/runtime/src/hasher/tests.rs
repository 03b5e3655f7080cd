#![allow(clippy::unwrap_used)]

use aws_lc_rs::digest::{SHA256, digest};
use futures_util::FutureExt as _;

use super::*;
use crate::testing::ManualTurn;

fn sha256(message: &[u8]) -> Option<Digests> {
    let digest = digest(&SHA256, message).as_ref().try_into().unwrap();
    Some(Digests::from([digest]))
}

#[test]
fn a_lone_task_does_not_wait() {
    let (turn, hasher) = ManualTurn::busy();
    turn.ready_tasks.set(0);
    assert_eq!(join_sha256(Some(&hasher), b"a").now_or_never(), Some(None));
    assert!(turn.work.borrow().is_empty());
}

#[test]
fn a_full_batch_is_hashed_at_once_and_the_rest_at_the_end_of_the_turn() {
    let (turn, hasher) = ManualTurn::busy();
    let messages = Vec::from_iter((0..10).map(|byte| [byte; 1000]));
    let tasks = (messages.iter()).map(async |message| join_sha256(Some(&hasher), message).await);
    let expected = Vec::from_iter(messages.iter().map(|message| sha256(message)));
    assert_eq!(turn.run(tasks), expected);
    assert_eq!(*turn.batches.borrow(), [4, 4, 2]);
}

#[test]
fn a_message_that_is_too_long_waits_only_behind_others() {
    let (turn, hasher) = ManualTurn::busy();
    let long = || join_sha256(Some(&hasher), &[0; 1024]);
    assert_eq!(long().now_or_never(), Some(None));
    let short = join_sha256(Some(&hasher), b"a");
    let mut behind = long();
    assert_eq!((&mut behind).now_or_never(), None);
    turn.end();
    assert_eq!(short.now_or_never(), Some(sha256(b"a")));
    assert_eq!(behind.now_or_never(), Some(None));
}

#[test]
fn a_task_that_goes_away_leaves_the_others_their_results() {
    let (turn, hasher) = ManualTurn::busy();
    let [first, gone, last] = [b"a", b"b", b"c"].map(|text| join_sha256(Some(&hasher), text));
    drop(gone);
    turn.end();
    assert_eq!(first.now_or_never(), Some(sha256(b"a")));
    assert_eq!(last.now_or_never(), Some(sha256(b"c")));
}
