//! Finds the decisions among dead letters, so that a replay can leave them out. Runs on the shard's core.
//!
//! A *decision* is a request whose provider acts on the answer, such as a card authorization. One sink *decides* it,
//! and the other sinks get it as an ordinary event. A replay cannot answer the provider any more, so an operator may
//! not want it to reach the deciding sink again.
//!
//! Only the stored request shows that a hook is a decision, and reading it is slow. A dead letter is therefore read
//! only if it has had at most one attempt, and its source has `decisions` or its sink is no longer configured.

use std::collections::BTreeMap;
use std::sync::Arc;

use ankusa_config::Config;
use ankusa_config::resolved::Sink;
use ankusa_delivery::reply::{Decider, deciding_sink};
use ankusa_routing::Request;
use ankusa_wal::state::Row;
use ankusa_wal::{Disk, Envelope, Host, Seq, SinkName, SinkNo, Store};

/// What a step of a job does with decisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handling {
    /// Sends them, and reads no dead letter to count them.
    Send,
    Count,
    Skip,
}

/// Counts the decisions among the dead letters that have been examined.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// The dead letters that are known to be decisions.
    pub found: u64,
    /// The dead letters that may be decisions, and were not read.
    pub unread: u64,
}

impl std::ops::AddAssign for Tally {
    fn add_assign(&mut self, other: Tally) {
        self.found += other.found;
        self.unread += other.unread;
    }
}

/// Applies `test` to the settings of a sink. `None` if it is not configured.
fn test_sink(config: &Config, sink: &SinkName, test: impl Fn(Sink<'_>) -> bool) -> Option<bool> {
    let source = config.source(&*sink.tenant, &*sink.source)?;
    let mut sinks = source.sinks();
    sinks
        .find(|own| *own.config.name.as_bytes() == *sink.name)
        .map(test)
}

/// Whether the hook is a decision that this sink decides. If the sink is no longer configured, its name is compared
/// with the name of the deciding sink that is stored in the hook.
fn is_decided_by(config: &Config, envelope: &[u8], sink: &SinkName) -> bool {
    Envelope::parse(envelope).is_ok_and(|hook| {
        deciding_sink(&hook).is_some_and(|name| {
            test_sink(config, sink, |own| {
                Decider::new(own.source, own.config).decides(&hook)
            })
            .unwrap_or(*name == *sink.name)
        })
    })
}

/// Returns the names of the sinks whose `decisions` select a hook that is not marked as a decision. Release 0.7.0
/// archived decisions without that mark. Like every decision, such a hook has no dedupe key.
async fn deciders_by_rule(
    host: &dyn Host,
    config: &Config,
    envelope: &[u8],
) -> Option<Vec<String>> {
    let hook = Envelope::parse(envelope)
        .ok()
        .filter(|hook| hook.dedupe_key.is_none() && deciding_sink(hook).is_none())?;
    let source = config.source(hook.tenant, hook.source)?;
    let rules = &source.as_written().replies;
    let pause = || ankusa_routing::yield_if_due(host);
    ankusa_routing::is_decision(
        rules.first()?.decisions.as_ref()?,
        Request::stored(&hook).on(Some(host)),
        pause,
    )
    .await
    .then(|| rules.iter().map(|rule| rule.sink_name.clone()).collect())
}

/// Examines the dead letters of one shard.
pub struct Finder<'a, D: Disk> {
    config: Arc<Config>,
    store: &'a Store<D>,
    /// The cached results of [`Finder::may_decide`].
    sinks: BTreeMap<SinkNo, bool>,
    /// What [`Finder::admits`] has counted so far.
    pub tally: Tally,
}

impl<'a, D: Disk> Finder<'a, D> {
    /// Creates a finder that judges by `config`. It caches its results for each sink, so do not keep it across reloads.
    pub fn new(config: &Arc<Config>, store: &'a Store<D>) -> Self {
        Finder {
            config: Arc::clone(config),
            store,
            sinks: BTreeMap::new(),
            tally: Tally::default(),
        }
    }

    /// Removes from `sinks` those that would decide the hook in `envelope`, and returns the others.
    pub async fn without_deciders(
        &self,
        host: &dyn Host,
        envelope: &[u8],
        sinks: &[SinkNo],
    ) -> Vec<SinkNo> {
        let by_rule = deciders_by_rule(host, &self.config, envelope).await;
        let is_decider = |sink: &SinkName| {
            is_decided_by(&self.config, envelope, sink)
                || (by_rule.iter().flatten()).any(|name| *name.as_bytes() == *sink.name)
        };
        let state = self.store.state();
        sinks
            .iter()
            .copied()
            .filter(|no| !state.names().get(*no).is_some_and(is_decider))
            .collect()
    }

    /// Whether a dead letter of this sink can be a decision: its source has `decisions`, or the sink is not configured.
    pub fn may_decide(&mut self, sink: SinkNo) -> bool {
        *self.sinks.entry(sink).or_insert_with(|| {
            let state = self.store.state();
            state.names().get(sink).is_some_and(|name| {
                // Every sink of a source with `decisions` counts, not only the one that decides now. Another sink may
                // have been the deciding one before a reload.
                let has_decisions =
                    |own: Sink<'_>| own.source.sinks.iter().any(|sink| sink.handler.decides);
                test_sink(&self.config, name, has_decisions) != Some(false)
            })
        })
    }

    fn dead_row(&self, seq: Seq, sink: SinkNo) -> Option<Row> {
        let state = self.store.state();
        let row = state.row(state.row_of(seq, sink)?);
        row.state.is_dead_letter().then_some(row)
    }

    /// Whether the delivery is still a dead letter. Another task can replay or purge it while this one reads a hook.
    pub fn is_dead(&self, seq: Seq, sink: SinkNo) -> bool {
        self.dead_row(seq, sink).is_some()
    }

    /// Whether the dead letter may be a decision, judged without reading its request.
    fn is_candidate(&mut self, seq: Seq, sink: SinkNo) -> bool {
        self.may_decide(sink)
            && self
                .dead_row(seq, sink)
                .is_some_and(|row| row.attempts <= 1)
    }

    /// Whether a dead letter is a decision for its sink. `None` if the hook cannot be read.
    pub async fn is_decision(&mut self, seq: Seq, sink: SinkNo) -> Option<bool> {
        if !self.is_candidate(seq, sink) {
            return Some(false);
        }
        let stored = self.store.read(seq).await.ok()?;
        Some(is_decided_by(
            &self.config,
            &stored,
            self.store.state().names().get(sink)?,
        ))
    }

    /// Counts a dead letter, and returns whether the job sends it.
    pub async fn admits(&mut self, seq: Seq, sink: SinkNo, handling: Handling) -> bool {
        let is_decision = match handling {
            Handling::Send => (!self.is_candidate(seq, sink)).then_some(false),
            Handling::Count | Handling::Skip => self.is_decision(seq, sink).await,
        };
        self.tally.found += u64::from(is_decision == Some(true));
        self.tally.unread += u64::from(is_decision.is_none());
        handling != Handling::Skip || is_decision == Some(false)
    }

    /// Keeps the dead letters that the job sends. Returns how many it has removed.
    pub async fn retain<T>(
        &mut self,
        letters: &mut Vec<T>,
        handling: Handling,
        row: impl Fn(&T) -> (Seq, SinkNo),
    ) -> u64 {
        let count = letters.len();
        for letter in std::mem::take(letters) {
            let (seq, sink) = row(&letter);
            if self.admits(seq, sink, handling).await {
                letters.push(letter);
            }
        }
        letters.retain(|letter| {
            let (seq, sink) = row(letter);
            self.is_dead(seq, sink)
        });
        (count - letters.len()) as u64
    }
}
