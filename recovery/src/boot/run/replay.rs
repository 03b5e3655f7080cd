//! Replays one partition up to its head. Records go to their shards in batches, several at a time,
//! in log order within each shard.
//!
//! Invariants: each batch carries the position up to which the log has been read, so that an offset
//! never passes a record that is not durable. An unreadable record is counted and logged, and holds
//! back the offset if a newer release could read it.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Context, Poll};

use ankusa_intake::{AskError, Chunk, From, Replay, ReplayRequest, Replayed, gap_start};
use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::{ShardId, mutations};

use super::super::{Gap, Refusal};
use super::{Run, ended_early};
use crate::apply::{Applied, Batch, Readable, lower, rejected};
use crate::port::{PortError, PortFuture, Progress, ShardMark};

/// The maximum number of shards of a store. A record with a higher shard number is malformed.
const SHARDS_MAX: usize = 1024;

/// Once per this many chunks, shards without records also write their offset.
const IDLE_CHUNKS: u64 = 64;

/// The maximum number of malformed records logged in one run.
const NAMED_MAX: usize = 20;

impl Run<'_> {
    /// Replays one partition up to its current head.
    pub(super) async fn replay(
        &mut self,
        partition: u32,
        from: Option<u64>,
        with_offset: bool,
    ) -> Result<(), Refusal> {
        let mut next = from.max(self.without_ours.get(&partition).copied());
        loop {
            let bounds = self.bounds(partition).await?;
            let held_from = *self.held_from.entry(partition).or_insert(bounds.earliest);
            let unread = next.unwrap_or(0).max(held_from);
            if bounds.earliest > unread {
                // IMPORTANT: check for a gap again. Retention continues during startup, and a
                // record that it removes before it is read may exist nowhere else.
                self.check_gap(partition, Some(unread), bounds.earliest)
                    .await?;
                self.held_from.insert(partition, bounds.earliest);
            }
            // Skip a gap that was accepted, for an existing store or by `allow_gap`.
            let at = next.map(|at| at.clamp(bounds.earliest, bounds.head));
            let mut reading = Reading {
                replay: self.log.replay(ReplayRequest {
                    node: self.options.node.clone(),
                    partition,
                    from: at.map_or(From::Earliest, From::Position),
                    below: (!self.options.dry_run).then_some(bounds.head),
                    chunk_records: self.options.chunk_records,
                    chunk_bytes: self.options.chunk_bytes,
                    is_urgent: true,
                }),
                window: Window::default(),
            };
            let (mut read_below, mut chunks, mut failed) = (at.unwrap_or(0), 0, None);
            while let Some(chunk) = reading.next().await {
                match chunk {
                    Ok(mut chunk) => {
                        if let Some(wanted) = gap_start(&chunk) {
                            self.counted(reading.window.make_room(1).await?);
                            self.check_missing(partition, wanted, chunk.read_below)
                                .await?;
                            chunk.malformed.clear();
                        }
                        read_below = chunk.read_below.max(read_below);
                        chunks += 1;
                        let is_idle_due = chunks % IDLE_CHUNKS == 0;
                        let has_progress = self.note_progress(&chunk);
                        let below = (with_offset && !has_progress).then_some(read_below);
                        let batches = self.split(chunk, below, is_idle_due).await?;
                        for (shard, batch) in batches {
                            let room = self.options.inflight.max(1);
                            self.counted(reading.window.make_room(room).await?);
                            reading.window.add(self.port.apply(shard, batch));
                        }
                        mutations::point("recover.read");
                        self.report_progress(partition, read_below, bounds.head);
                    }
                    Err(error) => {
                        failed = Some(error);
                        break;
                    }
                }
            }
            self.counted(reading.window.make_room(1).await?);
            self.summary.read_below = read_below;
            if failed.is_none() && read_below < bounds.head {
                failed = Some(ended_early(read_below, bounds.head));
            }
            match failed {
                None => return Ok(()),
                Some(error) => self.wait_if_retryable(error).await?,
            }
            // Resume after the records that are already durable.
            next = Some(read_below);
        }
    }

    /// Collects the progress records of a chunk. Returns true if any are waiting to be applied, because the
    /// offsets must then stay where they are.
    fn note_progress(&mut self, chunk: &Chunk) -> bool {
        let Some(ended) = &mut self.ended else {
            return false;
        };
        chunk.progress.iter().for_each(|record| ended.add(record));
        self.incarnation = self.incarnation.max(ended.incarnation());
        !ended.is_empty()
    }

    /// Decides whether the replay may pass positions that are missing in the middle of the log.
    async fn check_missing(
        &mut self,
        partition: u32,
        wanted: u64,
        earliest: u64,
    ) -> Result<(), Refusal> {
        if self.is_taken_over(partition, earliest) {
            return Ok(());
        }
        let is_older_copy = self.wanted().unwrap_or(0) < earliest && self.backup_has_read(wanted);
        if self.node.origin == StoreOrigin::Existing && !is_older_copy {
            self.warn(format!("the intake log lacks the positions from {wanted} to below {earliest}. Continuing, because the store has every hook that it acked itself"));
            return Ok(());
        }
        if !self.options.allow_gap {
            return Err(Refusal::Truncated { wanted, earliest });
        }
        self.pass_gap(Gap {
            node: self.options.node.clone(),
            wanted,
            earliest,
            lost: Some(earliest - wanted),
            why: "an object of the intake log is missing or damaged",
        })
        .await
    }

    /// Splits a chunk into one numbered batch per shard. Adds shards that the store lacks.
    async fn split(
        &mut self,
        mut chunk: Chunk,
        below: Option<u64>,
        is_idle_due: bool,
    ) -> Result<Vec<(ShardId, Batch)>, Refusal> {
        self.note_skipped(&chunk);
        (chunk.records.iter_mut()).for_each(|record| self.options.keys.open(record));
        let known = self.marks.len();
        let is_taken = |r: &Replayed| usize::from(r.shard) < known || self.may_add_shard(r);
        chunk.records.retain(is_taken);
        let highest = chunk.records.iter().map(|record| record.shard).max();
        if let Some(highest) = highest.filter(|highest| usize::from(*highest) >= known) {
            self.add_shards(highest + 1).await?;
        }
        let mut by_shard: Vec<Vec<Replayed>> = vec![Vec::new(); self.marks.len()];
        // Usually all records belong to one shard, and the vector is reused as it is.
        let only = chunk.records.first().map(|first| first.shard);
        let only = only.filter(|shard| chunk.records.iter().all(|r| r.shard == *shard));
        match only.and_then(|shard| by_shard.get_mut(usize::from(shard))) {
            Some(of_shard) => *of_shard = chunk.records,
            None => {
                for record in chunk.records {
                    by_shard[usize::from(record.shard)].push(record);
                }
            }
        }
        let mut batches = Vec::new();
        for (number, records) in by_shard.into_iter().enumerate() {
            if records.is_empty() && !(is_idle_due && below.is_some()) {
                continue;
            }
            let turn = self.turns[number];
            self.turns[number] += 1;
            let batch = Batch {
                turn,
                records,
                below,
                hold: self.hold,
            };
            batches.push((ShardId(number as u16), batch));
        }
        Ok(batches)
    }

    /// Whether to add the missing shard that a record names. If not, the record is counted here.
    ///
    /// IMPORTANT: a shard uses disk space and is never removed, so only a valid hook may add one.
    fn may_add_shard(&mut self, record: &Replayed) -> bool {
        if usize::from(record.shard) >= SHARDS_MAX {
            self.name_malformed(record.position, "shard");
            return false;
        }
        match rejected(record) {
            None => true,
            Some((Readable::Newer, what)) => {
                if self.summary.counts.held == 0 {
                    let (position, shard) = (record.position, record.shard);
                    self.warn(format!(
                        "position {position}: skipped a hook of shard {shard} that needs a newer release \
                         ({what}). The next replay reads it again"
                    ));
                }
                self.counted(Applied {
                    records: 1,
                    held: 1,
                    hold: Some(record.position),
                    ..Applied::default()
                });
                false
            }
            Some((_, what)) => {
                self.name_malformed(record.position, what);
                false
            }
        }
    }

    async fn add_shards(&mut self, shards: u16) -> Result<(), Refusal> {
        if !self.options.dry_run {
            self.port.add_shards(shards).await?;
            let (origin, incarnation) = (self.node.origin, self.node.incarnation);
            self.port.number_incarnations(origin, incarnation).await?;
        }
        let (known, wanted) = (self.marks.len(), self.wanted());
        for number in known..usize::from(shards) {
            self.marks.push(ShardMark {
                shard: ShardId(number as u16),
                offset: ankusa_wal::IntakeOffset::default(),
                next_seq: ankusa_wal::Seq(1),
                is_blank: true,
            });
            self.turns.push(0);
        }
        self.start_blank_shards(wanted).await
    }

    fn note_skipped(&mut self, chunk: &Chunk) {
        for (label, count) in &chunk.skipped {
            let found = self.summary.skipped.iter_mut().find(|(l, _)| l == label);
            match found {
                Some((_, sum)) => *sum += count,
                None => self.summary.skipped.push((label, *count)),
            }
        }
        for (position, what) in &chunk.malformed {
            self.name_malformed(*position, what);
        }
        for newer in &chunk.newer {
            if self.summary.newer == 0 {
                self.warn(format!(
                    "position {}: skipped a hook of record version {}, which needs a newer release. \
                     The next replay reads it again",
                    newer.position, newer.version
                ));
            }
            self.summary.newer += 1;
            if !self.options.allow_gap {
                self.hold = lower(self.hold, Some(newer.position));
            }
        }
    }

    /// Warns about records of an unknown version or kind. Called once per run.
    pub(super) fn warn_of_unknown(&self) {
        let unknown = self.summary.unknown();
        let unknown: Vec<String> = unknown.map(|(label, n)| format!("{label} {n}")).collect();
        if !unknown.is_empty() {
            self.warn(format!(
                "records of an unknown version or kind were skipped: {}. A newer release or another \
                 program writes to this topic",
                unknown.join(", ")
            ));
        }
    }

    fn name_malformed(&mut self, position: u64, what: &str) {
        self.summary.counts.malformed += 1;
        self.named += 1;
        if self.named <= NAMED_MAX {
            tracing::error!(position, what, "a malformed record of this node is skipped");
        }
    }

    fn counted(&mut self, counts: Applied) {
        self.summary.counts += counts;
        self.incarnation = self.incarnation.max(counts.incarnation);
        if !self.options.allow_gap {
            self.hold = lower(self.hold, counts.hold);
        }
    }

    fn report_progress(&self, partition: u32, read_below: u64, head: u64) {
        self.port.progress(Progress::Replaying {
            partition,
            read_below,
            head,
            counts: self.summary.counts,
        });
    }
}

/// A replay and its batches in flight. Waiting for the next chunk also polls the batches.
struct Reading<'a> {
    replay: Box<dyn Replay>,
    window: Window<'a>,
}

impl Reading<'_> {
    async fn next(&mut self) -> Option<Result<Chunk, AskError>> {
        poll_fn(|cx| {
            self.window.poll(cx);
            self.replay.poll_chunk(cx)
        })
        .await
    }
}

enum Slot<'a> {
    Running(PortFuture<'a, Applied>),
    Done(Result<Applied, PortError>),
}

/// Batches in flight, oldest first.
#[derive(Default)]
struct Window<'a>(VecDeque<Slot<'a>>);

impl<'a> Window<'a> {
    fn add(&mut self, batch: PortFuture<'a, Applied>) {
        self.0.push_back(Slot::Running(batch));
    }

    /// Waits until fewer than `max` batches are in flight. Returns the counts of those that
    /// completed.
    async fn make_room(&mut self, max: usize) -> Result<Applied, PortError> {
        let mut sum = Applied::default();
        poll_fn(|cx| {
            self.poll(cx);
            while let Some(Slot::Done(_)) = self.0.front() {
                if let Some(Slot::Done(done)) = self.0.pop_front() {
                    match done {
                        Ok(counts) => sum += counts,
                        Err(error) => return Poll::Ready(Err(error)),
                    }
                }
            }
            match self.0.len() < max {
                true => Poll::Ready(Ok(())),
                false => Poll::Pending,
            }
        })
        .await?;
        Ok(sum)
    }

    fn poll(&mut self, cx: &mut Context<'_>) {
        for slot in &mut self.0 {
            if let Slot::Running(batch) = slot
                && let Poll::Ready(done) = batch.as_mut().poll(cx)
            {
                *slot = Slot::Done(done);
            }
        }
    }
}
