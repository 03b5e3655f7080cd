//! Reports hooks that the node will not deliver without the operator.
//!
//! After a start or a reload, those are the hooks of sinks and sources that are no longer configured. At a stop, they
//! are all waiting hooks, dead letters and quarantined hooks. A node without any is *drained*, which it tells fleet
//! dedupe.
//!
//! Runs on the main thread, which asks each core for its counts and pings the watchdog while it waits.

use std::rc::Rc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};

use ankusa_commit::rows::table;
use ankusa_config::Config;
use ankusa_jobs::backlog::{self, Backlog};
use ankusa_operations::reload::data_dir;
use ankusa_quarantine::by_source::{self, Quarantined};
use ankusa_wal::TaskClass;

use super::Node;
use super::running::Running;

impl Node<'_> {
    /// Warnings for the backlogs of sinks, and the quarantined hooks of sources, that are not
    /// configured. With `old`, only for those that this earlier configuration had.
    pub(super) fn removed_backlogs(&mut self, old: Option<&Config>) -> Vec<String> {
        let parts = self.ask_cores(|core| backlog::of_core(core));
        let Some((parts, mut quarantined)) = parts.and_then(|p| Some((p, self.quarantined()?)))
        else {
            return vec!["a core did not report its backlog in time; run `ankusa status`".into()];
        };
        let mut backlogs = backlog::sum(parts.into_iter().flatten());
        backlogs.retain(|backlog| {
            !backlog.is_configured(&self.config) && old.is_none_or(|old| backlog.is_configured(old))
        });
        quarantined.retain(|source| {
            !source.is_configured(&self.config) && old.is_none_or(|old| source.is_configured(old))
        });
        let lines = backlog::warnings(backlogs, Some(&self.config)).into_iter();
        let lines = lines.chain(by_source::warnings(quarantined));
        lines.map(|line| self.config.in_commands(&line)).collect()
    }

    fn quarantined(&mut self) -> Option<Vec<Quarantined>> {
        let (sender, receiver) = channel();
        for core in 0..self.cores {
            let sender = sender.clone();
            self.call(core, move |core| {
                let counts = by_source::of_core(Rc::clone(core));
                let answer = async move { drop(sender.send(counts.await)) };
                core.host().start(TaskClass::Dispatch, answer);
            });
        }
        drop(sender);
        self.collect_answers(&receiver).map(by_source::sum)
    }

    /// A warning if the file names another data directory than the one in use.
    pub(super) fn data_dir_warning(&mut self) -> Option<String> {
        let dir = data_dir::left_behind(&self.config)?;
        let counts = self
            .ask_cores(count_undelivered)
            .map(|parts| sum_counts(&parts));
        Some(format!(
            "{} {}",
            data_dir::message(&dir, counts),
            data_dir::NEXT_STEP
        ))
    }

    /// Writes the last line of the log. The stores are closed, and their cores still answer.
    pub(super) fn log_stopped(&mut self) {
        let Some(parts) = self.ask_cores(count_undelivered) else {
            return tracing::warn!("stopped; a core did not report its undelivered hooks in time");
        };
        let [waiting, dead_letters, quarantined] = sum_counts(&parts);
        // Until the node has served, a shard may be unopened or the intake log unread.
        if self.status.is_empty() {
            return tracing::warn!(
                waiting,
                dead_letters,
                quarantined,
                "stopped before the startup completed, so the counts of undelivered hooks may be too low"
            );
        }
        if waiting + dead_letters + quarantined == 0 {
            self.set_drained();
            return tracing::info!(
                waiting,
                dead_letters,
                quarantined,
                "stopped; no undelivered hooks remain"
            );
        }
        // A mismatch is a dead letter that no sink waits for. If only those remain, the node's dedupe keys can stay
        // valid in the fleet without it.
        let mismatches = self
            .ask_cores(count_mismatches)
            .map(|parts| parts.iter().sum());
        if mismatches == Some(waiting + dead_letters + quarantined) {
            self.set_drained();
        }
        let sharing = &self.config.sharing;
        let next = match sharing.rescue_after.filter(|_| sharing.is_shared) {
            Some(_) => {
                "Another node rescues them after fleet.rescue_after_ms, unless this one starts again"
            }
            None => "No other node delivers them; start this node again or replace it",
        };
        tracing::warn!(
            waiting,
            dead_letters,
            quarantined,
            "stopped with undelivered hooks: {waiting} waiting, {dead_letters} dead letters, \
             {quarantined} quarantined. {next}"
        );
    }

    /// Lets fleet dedupe end the node's lease, because no undelivered hook depends on it.
    pub(super) fn set_drained(&self) {
        if let Some(dedupe) = &self.dedupe {
            dedupe.set_drained();
        }
    }

    /// Runs `question` on every core, after the calls already sent. `None` if a core is too slow.
    pub(super) fn ask_cores<T: Send + 'static>(
        &mut self,
        question: fn(&Running) -> T,
    ) -> Option<Vec<T>> {
        let (sender, receiver) = channel();
        for core in 0..self.cores {
            let sender = sender.clone();
            self.call(core, move |core| drop(sender.send(question(core))));
        }
        drop(sender);
        self.collect_answers(&receiver)
    }

    /// Waits for one answer from each core.
    fn collect_answers<T>(&mut self, receiver: &Receiver<T>) -> Option<Vec<T>> {
        let (end, mut answers) = (self.state.system().now() + backlog::TIMEOUT, Vec::new());
        while answers.len() < self.cores {
            self.watchdog.ping_if_due(&self.beats);
            let left = end.checked_duration_since(self.state.system().now())?;
            match self
                .state
                .system()
                .recv_timeout(receiver, left.min(self.watchdog.tick()))
            {
                Ok(answer) => answers.push(answer),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return None,
            }
        }
        Some(answers)
    }
}

/// The waiting deliveries, dead letters and quarantined hooks of a core.
fn count_undelivered(core: &Running) -> [u64; 3] {
    let backlogs = backlog::of_core(core);
    let sum = |count: fn(&Backlog) -> u64| backlogs.iter().map(count).sum();
    let shards = core.shards();
    let quarantined = shards
        .iter()
        .map(|shard| shard.store.state().table(table::QUARANTINE).len() as u64);
    [sum(|b| b.waiting), sum(|b| b.dead), quarantined.sum()]
}

/// Those of the dead letters of a core that are mismatches.
fn count_mismatches(core: &Running) -> u64 {
    let of_shard = |state: &ankusa_wal::State| -> u64 {
        let sinks = state.names().iter();
        sinks
            .map(|name| state.sink_counts(name.sink).mismatches)
            .sum()
    };
    let shards = core.shards();
    shards
        .iter()
        .map(|shard| of_shard(&shard.store.state()))
        .sum()
}

fn sum_counts(parts: &[[u64; 3]]) -> [u64; 3] {
    [0, 1, 2].map(|at| parts.iter().map(|counts| counts[at]).sum())
}
