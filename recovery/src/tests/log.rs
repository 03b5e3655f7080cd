//! An in-memory intake log that responds immediately and can inject faults.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::{Context, Poll};

use ankusa_intake::{
    AskError, Asked, Bounds, Chunk, Expected, From, IntakeLog, ProgressRecord, Readiness, Replay,
    ReplayRequest, Replayed, SkippedNewer, Verified,
};

/// The content of one log position.
#[derive(Clone)]
pub(crate) enum Entry {
    Hook(String, Replayed),
    /// A shard, and the value of its progress record.
    Progress(u16, Vec<u8>),
    Newer(u32),
    Other,
    /// A record that the reader skips with this reason.
    Skipped(&'static str),
}

#[derive(Default)]
pub(crate) struct LogState {
    pub(crate) identity: String,
    pub(crate) earliest: u64,
    pub(crate) partitions: Vec<Vec<Entry>>,
    /// Replays fail after the first number of chunks. The second number counts the remaining
    /// failures.
    pub(crate) breaks: (usize, usize),
    /// The log's first position after the next replay fails.
    pub(crate) then_earliest: Option<u64>,
    /// Retention removes this many records whenever a replay begins.
    pub(crate) taken_each: u64,
    /// This many further `verify` calls are denied.
    pub(crate) refusing: usize,
    /// The partition and start position of each replay.
    pub(crate) asked: Vec<(u32, u64)>,
    /// This many further requests fail as unreachable.
    pub(crate) silent: usize,
    /// The leader does not know yet that this many records were confirmed.
    pub(crate) unseen: usize,
    /// This many further replays end after one chunk, without an error.
    pub(crate) deaf: usize,
    /// This many further replays end before their first chunk, without an error.
    pub(crate) mute: usize,
}

#[derive(Clone, Default)]
pub(crate) struct TestLog(pub(crate) Rc<RefCell<LogState>>);

impl TestLog {
    pub(crate) fn new() -> TestLog {
        let log = TestLog::default();
        log.0.borrow_mut().identity = "log-1".into();
        log.0.borrow_mut().partitions.push(Vec::new());
        log
    }

    /// Appends to partition 0.
    pub(crate) fn push(&self, entry: Entry) -> u64 {
        self.push_to(0, entry)
    }

    pub(crate) fn push_to(&self, partition: usize, mut entry: Entry) -> u64 {
        let mut state = self.0.borrow_mut();
        let entries = &mut state.partitions[partition];
        let at = entries.len() as u64;
        if let Entry::Hook(_, record) = &mut entry {
            record.position = at;
        }
        entries.push(entry);
        at
    }

    pub(crate) fn head(&self) -> u64 {
        self.0.borrow().partitions[0].len() as u64
    }

    pub(crate) fn set_earliest(&self, earliest: u64) {
        self.0.borrow_mut().earliest = earliest;
    }

    fn answer<T>(&self, answer: impl FnOnce(&mut LogState) -> Result<T, AskError>) -> Asked<T> {
        let mut state = self.0.borrow_mut();
        if state.silent > 0 {
            state.silent -= 1;
            return Asked::known(Err(AskError::Unreachable("not now".into())));
        }
        Asked::known(answer(&mut state))
    }
}

struct Chunks(VecDeque<Result<Chunk, AskError>>);

impl Replay for Chunks {
    fn poll_chunk(&mut self, _cx: &mut Context<'_>) -> Poll<Option<Result<Chunk, AskError>>> {
        Poll::Ready(self.0.pop_front())
    }
}

impl IntakeLog for TestLog {
    fn verify(&self, _expected: Expected) -> Asked<Verified> {
        self.answer(|state| {
            if state.refusing > 0 {
                state.refusing -= 1;
                return Err(AskError::Denied("no right to ask".into()));
            }
            Ok(Verified {
                identity: state.identity.clone(),
                partitions: state.partitions.len() as u32,
                ..Verified::default()
            })
        })
    }

    fn bounds(&self, partition: u32) -> Asked<Bounds> {
        self.answer(|state| {
            let head = state.partitions[partition as usize].len() - state.unseen;
            let head = head as u64;
            Ok(Bounds {
                earliest: state.earliest.min(head),
                head,
            })
        })
    }

    fn confirmed_head(&self, partition: u32) -> Asked<u64> {
        self.answer(|state| Ok(state.partitions[partition as usize].len() as u64))
    }

    fn replay(&self, request: ReplayRequest) -> Box<dyn Replay> {
        let mut state = self.0.borrow_mut();
        let mut entries = state.partitions[request.partition as usize].clone();
        let seen = entries.len() - state.unseen;
        entries.truncate(request.below.map_or(seen, |below| below as usize));
        let from = match request.from {
            From::Earliest => state.earliest.min(entries.len() as u64),
            From::Position(at) => at,
        };
        state.asked.push((request.partition, from));
        state.earliest += state.taken_each;
        let mut chunks = VecDeque::new();
        let mut chunk = Chunk {
            read_below: from,
            ..Chunk::default()
        };
        for (at, entry) in entries.into_iter().enumerate().skip(from as usize) {
            chunk.read_below = at as u64 + 1;
            match entry {
                Entry::Hook(node, record) if node == request.node => chunk.records.push(record),
                Entry::Hook(..) => chunk.skipped.push(("other_node", 1)),
                Entry::Progress(shard, value) => chunk.progress.push(ProgressRecord {
                    position: at as u64,
                    shard,
                    value: value.into(),
                }),
                Entry::Newer(version) => {
                    chunk.skipped.push(("newer_hook", 1));
                    chunk.newer.push(SkippedNewer {
                        position: at as u64,
                        version,
                    });
                }
                Entry::Other => chunk.skipped.push(("other_kind", 1)),
                Entry::Skipped(label) => chunk.skipped.push((label, 1)),
            }
            if chunk.records.len() >= request.chunk_records {
                let read_below = chunk.read_below;
                let next = Chunk {
                    read_below,
                    ..Chunk::default()
                };
                chunks.push_back(Ok(std::mem::replace(&mut chunk, next)));
            }
        }
        chunks.push_back(Ok(chunk));
        if state.deaf > 0 {
            state.deaf -= 1;
            chunks.truncate(1);
        }
        if state.mute > 0 {
            state.mute -= 1;
            chunks.clear();
        }
        let (after, times) = state.breaks;
        if times > 0 && chunks.len() > after {
            state.breaks.1 -= 1;
            state.earliest = state.then_earliest.take().unwrap_or(state.earliest);
            chunks.truncate(after);
            chunks.push_back(Err(AskError::Unreachable("broke off".into())));
        }
        Box::new(Chunks(chunks))
    }

    fn assign_partition(&self, _node: &str) -> Asked<u32> {
        self.answer(|_| Ok(0))
    }

    fn watch(&self, _partition: u32) {}

    fn ready(&self) -> Readiness {
        Readiness::Up
    }

    fn describe(&self) -> String {
        "a log of a test".into()
    }
}
