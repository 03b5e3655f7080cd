//! Tests when a publisher replaces its client, and what becomes of the old client's attempts.
//! There is no broker, and the tests supply the time.
#![allow(clippy::unwrap_used)]

use std::sync::atomic::Ordering;

use ankusa_intake::log::{Answer, Publisher, Readiness};

use super::rotation::REPLACED;
use super::tests::{Rig, rig, settings};
use crate::kafka::keeper::{self, BlockingJob};

#[derive(Clone, Copy, Debug)]
enum Step {
    /// The partition gets a leader.
    Leader,
    /// For this many seconds, one record per second times out.
    Timeouts(u64),
    /// This many seconds pass without a record.
    Idle(u64),
    /// A record is published, and stays open.
    Publish,
    /// The client raises a fatal error.
    Fatal,
    /// A certificate file changes.
    FilesChange,
    /// The keeper creates the client that was requested, and the publisher switches to it.
    Switch,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Outcome {
    /// How often the publisher has requested a new client.
    requests: usize,
    /// The clients that it has passed to the keeper to be closed.
    closed: usize,
    /// The open records that have failed because their client was closed.
    failed: usize,
}

struct Run {
    rig: Rig,
    now_us: u64,
    requested: Option<BlockingJob>,
    outcome: Outcome,
}

impl Run {
    fn step(&mut self, step: Step) {
        match step {
            Step::Leader => (self.rig.ready).store(Readiness::Up as u8, Ordering::Release),
            Step::Timeouts(seconds) => {
                for _ in 0..seconds {
                    self.rig.publish(0..1, self.now_us, self.now_us + 1);
                    self.tick(1);
                }
            }
            Step::Idle(seconds) => (0..seconds).for_each(|_| self.tick(1)),
            Step::Publish => self.rig.publish(1..2, self.now_us, u64::MAX),
            Step::Fatal => {
                self.rig.raise_fatal_error();
                self.rig.poll();
            }
            Step::FilesChange => drop(self.rig.files.fetch_add(1, Ordering::AcqRel)),
            Step::Switch => {
                let before = self.rig.publisher.rebuilds();
                keeper::run(&settings(None), self.requested.take().unwrap());
                self.tick(0);
                assert_eq!(self.rig.publisher.rebuilds(), before + 1);
            }
        }
        self.tick(0);
    }

    fn tick(&mut self, seconds: u64) {
        self.now_us += seconds * 1_000_000;
        let mut answers = Vec::new();
        self.rig.publisher.tick(self.now_us, &mut answers);
        let is_replaced = |answer: &&Answer| matches!(answer, Answer::Failed { failure, .. } if *failure == REPLACED);
        self.outcome.failed += answers.iter().filter(is_replaced).count();
        for job in self.rig.jobs.try_iter() {
            match job {
                BlockingJob::CreateClient { .. } => {
                    self.outcome.requests += 1;
                    self.requested = Some(job);
                }
                BlockingJob::CloseClient(_) => self.outcome.closed += 1,
                _ => {}
            }
        }
    }
}

#[test]
fn every_row_of_client_replacement() {
    use Step::{Fatal, FilesChange, Idle, Leader, Publish, Switch, Timeouts};
    // The steps, and the requests for a client, the closed clients and the failed records.
    #[rustfmt::skip]
    let rows: &[(&[Step], [usize; 3])] = &[
        (&[Leader, Publish, Idle(90)], [0, 0, 0]),
        // Failures count for a minute from the first one, and only if there is a leader.
        (&[Leader, Timeouts(60)], [0, 0, 0]),
        (&[Leader, Timeouts(61)], [1, 0, 0]),
        (&[Timeouts(90)], [0, 0, 0]),
        (&[Timeouts(90), Leader], [1, 0, 0]),
        // Ten seconds without a failure end the run.
        (&[Leader, Timeouts(30), Idle(8), Timeouts(23)], [1, 0, 0]),
        (&[Leader, Timeouts(30), Idle(9), Timeouts(60)], [0, 0, 0]),
        (&[Timeouts(90), Idle(10), Leader], [0, 0, 0]),
        // One request is outstanding at most, and a new client gets a whole minute.
        (&[Leader, Timeouts(200)], [1, 0, 0]),
        (&[Leader, Timeouts(100), Switch, Timeouts(60)], [1, 1, 0]),
        (&[Leader, Timeouts(100), Switch, Timeouts(61)], [2, 1, 0]),
        // A broken client is closed at the switch.
        (&[Leader, Timeouts(61), Publish, Switch], [1, 1, 1]),
        (&[Fatal], [1, 0, 0]),
        (&[Fatal, Switch, Idle(90)], [1, 1, 0]),
        // A client with outdated files finishes its records first.
        (&[FilesChange, Switch, Idle(90)], [1, 1, 0]),
        (&[Publish, FilesChange, Switch], [1, 0, 0]),
        (&[Leader, Timeouts(61), Switch, Publish, FilesChange, Switch], [2, 1, 0]),
        // Only one client drains at a time.
        (&[Publish, FilesChange, Switch, Publish, FilesChange, Switch], [2, 1, 1]),
        (&[Publish, FilesChange, Switch, Fatal, Switch], [2, 1, 0]),
        // A change while a client is being created needs another one.
        (&[FilesChange, FilesChange, Switch], [2, 1, 0]),
    ];
    for (steps, [requests, closed, failed]) in rows.iter().copied() {
        let mut run = Run {
            rig: rig(),
            now_us: 1_000_000,
            requested: None,
            outcome: Outcome::default(),
        };
        steps.iter().for_each(|step| run.step(*step));
        let expected = Outcome {
            requests,
            closed,
            failed,
        };
        assert_eq!(run.outcome, expected, "{steps:?}");
    }
}
