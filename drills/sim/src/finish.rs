//! The end of a run. The faults stop, every hook must be acked and delivered, and reopening the store must
//! change nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use ankusa_wal::State;
use ankusa_wal::disk::sim::FaultPlan;
use ankusa_wal::state::RowState;

use super::book::{Hex, Kind};
use super::run::{Over, Run};
use super::sinks::{Mood, SINKS};

/// Every request must be acked within this many rounds of retries.
const ROUNDS_MAX: u32 = 200;

impl Run {
    /// Stops the faults, lets the client and the sinks catch up, and checks the final state.
    pub(super) fn finish(&mut self) -> Result<(), Over> {
        self.trace.note(format_args!("the faults are over"));
        for disk in &self.disks {
            disk.set_faults(FaultPlan::none());
            disk.make_room();
        }
        self.release_hangs();
        self.end_troubles();
        self.ack_all()?;
        // These checks need hooks in the store, so they run before the sinks recover.
        self.check_log()?;
        self.damage();
        for sink in 0..SINKS.len() {
            self.sinks.set_mood(sink, Mood::Sound);
        }
        self.resume_all();
        // The last acked group may not be marked as durable yet. It must still survive one more crash.
        if self.rng.coin() {
            self.cut()
        } else {
            self.kill()
        }
        self.boot()?;
        self.drain()?;
        if self.shape.archive {
            super::archive::judge(&self.book);
        }
        self.check_counts();
        self.contract();
        self.check_reopen()
    }

    /// Retries all unacked requests until they are acked.
    fn ack_all(&mut self) -> Result<(), Over> {
        for _ in 0..ROUNDS_MAX {
            let open = self.client.unacked();
            let Some(node) = &self.node else {
                return Err(Over);
            };
            for number in &open {
                self.client.send_again(node, *number);
            }
            self.world.run_for(Duration::from_millis(500));
            self.release_hangs();
            let is_done = self
                .book
                .requests
                .borrow()
                .values()
                .all(|sent| sent.is_acked());
            if is_done {
                return Ok(());
            }
        }
        let left = self
            .book
            .requests
            .borrow()
            .values()
            .filter(|sent| !sent.is_acked())
            .count();
        Err(self.stuck(&format!("the retry of {left} requests")))
    }

    /// Checks that the recovered log holds every hook that a shard counts as confirmed, including those that
    /// the log had lost.
    fn check_log(&mut self) -> Result<(), Over> {
        let (Some(node), Some(dual), true) = (&self.node, &self.dual, self.log_goes_back) else {
            return Ok(());
        };
        // The node detects a lost tail within two monitor rounds, and a recreated log at the next
        // verification.
        self.world.run_for(Duration::from_secs(20));
        dual.log.losses_noted(node.log_losses().1);
        let shards = node.shards();
        let is_carried = || {
            let mut logs = shards.iter().filter_map(|shard| shard.log());
            logs.any(|log| log.facts().carried > 0)
        };
        if !self.run_while(is_carried) {
            return Err(self.stuck("what is carried"));
        }
        for shard in &shards {
            let state = shard.store.state();
            let hooks = state.hooks().filter_map(|slot| state.hook(slot));
            for hook in hooks.filter(|hook| state.meta().is_confirmed(hook.seq)) {
                let id = hook.id.0;
                if !dual.log.holds(&id) && !dual.log.has_forgotten(&id) {
                    let text = format!("{} counts as confirmed and is not in the log", Hex(&id));
                    self.book.broken(Kind::Missing, text);
                }
            }
        }
        Ok(())
    }

    /// Runs until no delivery is pending, no hook is carried or held, and all writes are durable.
    fn drain(&mut self) -> Result<(), Over> {
        let Some(node) = &self.node else {
            return Err(Over);
        };
        let shards = node.shards();
        let is_drained = || {
            shards.iter().all(|shard| {
                let counts = shard.store.state().counts();
                let carried = shard.log().map_or(0, |log| log.facts().carried);
                counts.rows_pending + counts.rows_scheduled == 0
                    && carried == 0
                    && counts.held_by_log == 0
                    && counts.held_by_archive == 0
                    && shard.store.durable_lsn() == shard.store.applied_lsn()
                    && shard.store.queued() == 0
            })
        };
        if !self.run_while(|| !is_drained()) {
            let left: Vec<_> = shards.iter().map(|s| s.store.state().counts()).collect();
            let marks: Vec<_> = shards
                .iter()
                .map(|s| {
                    let store = &s.store;
                    let (applied, durable) = (store.applied_lsn(), store.durable_lsn());
                    (
                        applied,
                        durable,
                        store.queued(),
                        store.stats().inflight,
                        store.is_fenced(),
                    )
                })
                .collect();
            return Err(self.stuck(&format!(
                "the drain ({left:?}, applied, durable, queued, in flight, fenced {marks:?})"
            )));
        }
        Ok(())
    }

    /// Checks that everything applied is durable, and that the counters match a scan of the index.
    fn check_counts(&mut self) {
        let Some(node) = &self.node else { return };
        for shard in node.shards() {
            if shard.store.applied_lsn() != shard.store.durable_lsn() {
                let text = format!("shard {}: applied is not durable at rest", shard.id);
                self.book.broken(Kind::NotIdempotent, text);
            }
            let state = shard.store.state();
            let (counts, walked) = (state.counts(), walk(&state));
            self.tally.dead += walked.dead;
            let counted = (
                counts.hooks,
                counts.rows_pending + counts.rows_scheduled,
                counts.rows_dead,
            );
            if counted != (walked.hooks, walked.due, walked.dead) {
                let text = format!("shard {}: counts {counts:?}, walked {walked:?}", shard.id);
                self.book.broken(Kind::NotIdempotent, text);
            }
        }
    }

    /// Checks that the store's content is unchanged by a clean restart, and then by a kill and restart.
    fn check_reopen(&mut self) -> Result<(), Over> {
        let mut before = None;
        for round in 0..2 {
            self.rest()?;
            let now = self.contents();
            if let Some(before) = before.filter(|before| !is_kept(before, &now)) {
                let text = format!("before open {round}: {before:?}, after: {now:?}");
                self.book.broken(Kind::NotIdempotent, text);
            }
            before = Some(now);
            if round == 0 {
                self.stop()?;
            } else {
                self.kill();
            }
            self.boot()?;
        }
        if !before.is_some_and(|before| is_kept(&before, &self.contents())) {
            self.book.broken(
                Kind::NotIdempotent,
                "the last open changed the store".into(),
            );
        }
        Ok(())
    }

    /// Waits until everything applied is durable. Startup registers sink names that are new to a shard, and
    /// an immediate crash may lose those names, which no hook has used yet.
    fn rest(&mut self) -> Result<(), Over> {
        let Some(node) = &self.node else {
            return Err(Over);
        };
        let shards = node.shards();
        let stores = || shards.iter().map(|shard| &shard.store);
        let is_busy = || stores().any(|s| s.queued() > 0 || s.applied_lsn() != s.durable_lsn());
        match self.run_while(is_busy) {
            true => Ok(()),
            false => Err(self.stuck("the rest after an open")),
        }
    }

    /// The content of each shard.
    fn contents(&self) -> BTreeMap<u16, Contents> {
        let shards = self
            .node
            .as_ref()
            .map(|node| node.shards())
            .unwrap_or_default();
        shards
            .iter()
            .map(|shard| (shard.id.0, contents(&shard.store.state())))
            .collect()
    }
}

#[derive(Debug, Default)]
struct Walked {
    hooks: u64,
    due: u64,
    dead: u64,
}

fn walk(state: &State) -> Walked {
    let mut walked = Walked::default();
    for slot in state.hooks() {
        walked.hooks += 1;
        for row in state.rows(slot) {
            match state.row(row).state {
                RowState::Due { .. } => walked.due += 1,
                RowState::Failed { .. } | RowState::Mismatch { .. } => walked.dead += 1,
                _ => {}
            }
        }
    }
    walked
}

/// A hook's id, and its rows with their attempts.
type HookContents = ([u8; 16], Vec<(u16, u16, String)>);

/// The state that must survive a reopen. Sink names may be added when a shard becomes a home shard.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Contents {
    /// The hooks, by seq.
    hooks: BTreeMap<u64, HookContents>,
    names: Vec<String>,
}

fn is_kept(before: &BTreeMap<u16, Contents>, now: &BTreeMap<u16, Contents>) -> bool {
    before.len() == now.len()
        && before.iter().zip(now).all(|(before, now)| {
            before.0 == now.0
                && before.1.hooks == now.1.hooks
                && before.1.names.iter().all(|name| now.1.names.contains(name))
        })
}

fn contents(state: &State) -> Contents {
    let mut hooks = BTreeMap::new();
    for slot in state.hooks() {
        let Some(hook) = state.hook(slot) else {
            continue;
        };
        let rows = state.rows(slot).map(|id| {
            let row = state.row(id);
            (row.sink.0, row.attempts, format!("{:?}", row.state))
        });
        hooks.insert(hook.seq.0, (hook.id.0, rows.collect()));
    }
    let names = state.names().iter().map(|name| format!("{name:?}"));
    Contents {
        hooks,
        names: names.collect(),
    }
}
