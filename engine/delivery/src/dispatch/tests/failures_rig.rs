//! Drives the schedulers of one sink as the driver does, with a consumer that is a function.

use std::sync::Arc;

use super::*;
use crate::dispatch::retry::verdict::Verdict;
use crate::dispatch::scheduler::Decision;
use crate::dispatch::scheduler::NoRetry;
use crate::dispatch::scheduler::Scheduler;
use crate::dispatch::scheduler::Start;
use crate::dispatch::{AttemptOutcome, AutoShare, Limits, RetryOptions, SinkHealth};

pub(super) const SINK: SinkNo = SinkNo(0);
pub(super) const TICK_MS: u64 = 250;
const PROBE_INTERVAL_MS: u64 = 2_000;

/// How the consumer treats an attempt, and what the driver knows about its hook.
#[derive(Clone, Copy)]
pub(super) struct Response {
    pub(super) outcome: AttemptOutcome,
    pub(super) took_ms: u64,
    pub(super) has_followers: bool,
    pub(super) no_retry: Option<NoRetry>,
    pub(super) random: u64,
}

pub(super) struct Attempt {
    pub(super) hook: u32,
    pub(super) started_ms: u64,
    pub(super) verdict: Verdict,
}

struct Running {
    start: Start,
    started_ms: u64,
    response: Response,
}

pub(super) struct Shard {
    pub(super) scheduler: Scheduler,
    running: Vec<Running>,
    /// Set while the driver would watch an outage.
    next_probe_ms: Option<u64>,
}

pub(super) struct Rig {
    pub(super) shards: Vec<Shard>,
    pub(super) now_ms: u64,
    pub(super) tick_ms: u64,
    pub(super) attempts: Vec<Attempt>,
    pub(super) probes: u32,
    table: Table,
    received_ms: Vec<u64>,
}

impl Rig {
    pub(super) fn new(shards: usize, retry_options: RetryOptions, retry: RetryPolicy) -> Rig {
        let health = Arc::<SinkHealth>::default();
        let limit = Arc::<AutoShare>::default();
        let shard = |_| {
            let mut scheduler = Scheduler::new(Limits::default(), 0);
            scheduler.share_health(SINK, Arc::clone(&health));
            scheduler.set_retry_options(SINK, retry_options);
            scheduler.set_auto_concurrency(SINK, true, Some(Arc::clone(&limit)));
            scheduler.set_pacing(SINK, true, None);
            let config = LaneConfig {
                tenant: TenantNo(0),
                concurrency: 32,
                retry,
                paused: false,
            };
            scheduler.set_sink(SINK, LaneState::Live(config));
            Shard {
                scheduler,
                running: Vec::new(),
                next_probe_ms: None,
            }
        };
        Rig {
            shards: (0..shards).map(shard).collect(),
            now_ms: 0,
            tick_ms: TICK_MS,
            attempts: Vec::new(),
            probes: 0,
            table: Table::default(),
            received_ms: Vec::new(),
        }
    }

    /// Hooks are numbered from 0, and go to the shards in turn.
    pub(super) fn receive(&mut self) {
        let hook = self.received_ms.len();
        let shard = hook % self.shards.len();
        self.received_ms.push(self.now_ms);
        self.table.put(hook as u32, SINK.0, 100);
        let scheduler = &mut self.shards[shard].scheduler;
        assert!(scheduler.add(RowId(hook as u32), 0, self.now_ms, &self.table));
    }

    /// Starts what is due, advances the time, and ends the attempts that have their response.
    pub(super) fn tick(&mut self, can_connect: bool, mut respond: impl FnMut(u32) -> Response) {
        for shard in 0..self.shards.len() {
            self.watch(shard, can_connect);
            let own = &mut self.shards[shard];
            own.scheduler.unblock(true);
            own.scheduler.sync_open_breakers(self.now_ms);
            own.scheduler.advance(self.now_ms, &self.table, u32::MAX);
            while let Some(Decision::Start(start)) = own.scheduler.next(&self.table) {
                own.running.push(Running {
                    response: respond(start.row.0),
                    start,
                    started_ms: self.now_ms,
                });
            }
        }
        self.now_ms += self.tick_ms;
        let now_ms = self.now_ms;
        for shard in 0..self.shards.len() {
            let has_ended = |own: &mut Running| own.started_ms + own.response.took_ms <= now_ms;
            let ended = Vec::from_iter(self.shards[shard].running.extract_if(.., has_ended));
            ended.into_iter().for_each(|own| self.finish(shard, own));
        }
    }

    fn finish(&mut self, shard: usize, running: Running) {
        let Running {
            mut start,
            started_ms,
            response,
        } = running;
        let row = start.row;
        let outcome = response.outcome;
        start.has_followers = response.has_followers && outcome != AttemptOutcome::Delivered;
        start.age_ms = self.now_ms - self.received_ms[row.0 as usize];
        let own = &mut self.shards[shard];
        let scheduler = &mut own.scheduler;
        let is_sent = outcome.is_made();
        let verdict = match response.no_retry.filter(|_| is_sent) {
            None => scheduler.finish(start, outcome, self.now_ms, response.random),
            Some(no_retry) => scheduler.finish_without_retry(start, no_retry, outcome, self.now_ms),
        };
        if scheduler.note_attempt(row, SINK, outcome, verdict) {
            own.next_probe_ms = Some(self.now_ms);
        }
        if scheduler.has_recovered(SINK) {
            self.release(shard);
        }
        let mut rows = self.table.0.borrow_mut();
        match verdict {
            Verdict::RetryIn { attempts, .. } => rows.get_mut(&row.0).unwrap().attempts = attempts,
            Verdict::Delivered | Verdict::Dead { .. } => drop(rows.remove(&row.0)),
            Verdict::Unchanged => {}
        }
        self.attempts.push(Attempt {
            hook: row.0,
            started_ms,
            verdict,
        });
    }

    fn watch(&mut self, shard: usize, can_connect: bool) {
        let own = &mut self.shards[shard];
        if !self.now_ms.is_multiple_of(TICK_MS) {
            return;
        }
        own.next_probe_ms
            .take_if(|_| !own.scheduler.keeps_watching(SINK, &self.table));
        let Some(next_probe_ms) = &mut own.next_probe_ms else {
            return;
        };
        if own.scheduler.needs_probe(SINK) && self.now_ms >= *next_probe_ms {
            *next_probe_ms = self.now_ms + PROBE_INTERVAL_MS;
            self.probes += 1;
            own.scheduler.note_probe(SINK, can_connect, self.now_ms);
        }
        self.release(shard);
    }

    fn release(&mut self, shard: usize) {
        let scheduler = &mut self.shards[shard].scheduler;
        let mut rows = scheduler.take_recovered(SINK, self.now_ms, &self.table);
        rows.sort_unstable();
        scheduler.end_delays(SINK, &rows, &self.table);
    }
}
