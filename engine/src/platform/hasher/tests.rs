#![allow(clippy::unwrap_used)]

use std::cell::Cell;

use aws_lc_rs::digest::{SHA256, digest};
use futures_util::FutureExt as _;

use super::*;

/// An executor whose turn the test ends.
#[derive(Default)]
pub(crate) struct ManualTurn {
    ready_tasks: Cell<usize>,
    work: RefCell<Vec<Box<dyn FnOnce()>>>,
    /// The number of tasks in each finished batch.
    pub(crate) batches: RefCell<Vec<usize>>,
}

impl Turn for ManualTurn {
    fn ready_tasks(&self) -> usize {
        self.ready_tasks.get()
    }

    fn after_ready(&self, work: Box<dyn FnOnce()>) {
        self.work.borrow_mut().push(work);
    }

    fn wake_first(&self, wakers: Vec<Waker>) {
        self.batches.borrow_mut().push(wakers.len());
    }
}

impl ManualTurn {
    /// A busy core, whose batches take messages of up to 1 KiB, and 4 KiB in all.
    pub(crate) fn busy() -> (Rc<ManualTurn>, Rc<Hasher>) {
        let turn = Rc::new(ManualTurn::default());
        turn.ready_tasks.set(10);
        let hasher = Hasher::new(Method::portable(1 << 10, 4 << 10), turn.clone());
        (turn, hasher)
    }

    fn end(&self) {
        self.work.take().into_iter().for_each(|work| work());
    }

    /// Polls all tasks in each turn, until they have ended.
    pub(crate) fn run<F: Future>(&self, tasks: impl Iterator<Item = F>) -> Vec<F::Output> {
        let mut tasks = Vec::from_iter(tasks.map(|task| (Box::pin(task), None)));
        while tasks.iter().any(|(_, result)| result.is_none()) {
            for (task, result) in tasks.iter_mut().filter(|(_, result)| result.is_none()) {
                *result = task.now_or_never();
            }
            self.end();
        }
        tasks.into_iter().filter_map(|(_, result)| result).collect()
    }
}

fn sha256(message: &[u8]) -> Option<Digests> {
    let digest = digest(&SHA256, message).as_ref().try_into().unwrap();
    Some(Digests::from_slice(&[digest]))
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
