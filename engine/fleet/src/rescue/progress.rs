//! Applies the other node's progress records to a rescue, so that it copies only the deliveries that are left. The
//! others go into this node's history.
//!
//! A *progress record* in the intake log says that some deliveries have ended. If an ordered sink gets a hook again, it
//! must also get the later hooks of the same *group* again, or it would end on an old state. A [`Survey`] therefore
//! first reads all deliveries to such sinks, and then becomes the [`Progress`] that the pass applies. Runs on the
//! thread `fleet-rescue`, and blocks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ankusa_config::Config;
use ankusa_delivery::dispatch::EarlierEnd;
use ankusa_host_loss::recovery::ended_bytes_max;
use ankusa_intake::Replayed;
use ankusa_recovery::CurrentSources;
use ankusa_recovery::apply::{Grouping, Subject};
use ankusa_recovery::resume::order::{self, Member};
use ankusa_recovery::resume::{End, Ended, HookKey, SinkNames};
use ankusa_wal::format::envelope::writer_of;
use ankusa_wal::state::{Row, RowState};
use ankusa_wal::{Envelope, HookId, Lsn, Record, Seq, State};

use super::RescueError;
use super::router::{Router, first_state};
use super::scratch::BackupShard;
use super::store::Copy;
use crate::Fleet;

/// The memory for a delivery while its order is checked.
const CANDIDATE_BYTES: usize = size_of::<Candidate>() + 3 * size_of::<Member>();
/// How many ended deliveries one call adds to the history.
const HISTORY_SLICE: usize = 256;

/// An unfinished delivery to a sink with groups.
struct Candidate {
    hook: HookKey,
    id: HookId,
    state: RowState,
    group: Option<u64>,
}

/// Collects the progress records, and the deliveries whose order matters.
pub(super) struct Survey {
    pub(super) ended: Ended,
    router: Router,
    /// The candidates of each sink, with its rule for grouping them. `None` for a sink without groups.
    sinks: BTreeMap<SinkNames, Option<(Grouping, Vec<Candidate>)>>,
    candidates: usize,
    /// The limit on `candidates`. If it is reached, the progress records are ignored and their deliveries are repeated.
    candidates_max: usize,
}

fn key_of(record: &Replayed) -> HookKey {
    HookKey {
        shard: record.shard,
        writer: writer_of(&record.value),
        seq: Seq(record.seq),
    }
}

/// The unfinished deliveries of a live hook.
fn unfinished(state: &State, seq: Seq) -> Vec<(SinkNames, Row)> {
    let rows = state.slot_of_seq(seq).into_iter();
    let rows = rows
        .flat_map(|slot| state.rows(slot))
        .map(|row| state.row(row));
    let rows = rows.filter(|row| row.state != RowState::Finished);
    let named = |row: Row| Some((SinkNames::of(state.names().get(row.sink)?), row));
    rows.filter_map(named).collect()
}

impl Survey {
    pub(super) fn new(config: Arc<Config>) -> Survey {
        Survey {
            ended: Ended::new(ended_bytes_max(&config)),
            candidates_max: config.recovery_bytes() / CANDIDATE_BYTES,
            router: Router::of(config),
            sinks: BTreeMap::new(),
            candidates: 0,
        }
    }

    fn of_sink(&mut self, sink: SinkNames) -> Option<&mut (Grouping, Vec<Candidate>)> {
        let sources = &self.router.sources;
        let new = |sink: &SinkNames| Some((sources.grouping(sink)?, Vec::new()));
        self.sinks.entry(sink).or_insert_with_key(new).as_mut()
    }

    /// Adds a delivery as a candidate, if its sink has groups. `envelope` is `None` if the hook is damaged.
    fn add(
        &mut self,
        sink: SinkNames,
        hook: HookKey,
        id: HookId,
        envelope: Option<&Envelope<'_>>,
        state: RowState,
    ) {
        if self.candidates < self.candidates_max
            && let Some((grouping, candidates)) = self.of_sink(sink)
        {
            candidates.push(Candidate {
                hook,
                id,
                state,
                group: envelope.map(&grouping.group_of),
            });
            self.candidates += 1;
        }
    }

    /// Adds the deliveries of a hook in the intake log.
    pub(super) fn add_record(&mut self, record: &Replayed) {
        let Ok(hook) = Envelope::parse(&record.value) else {
            return;
        };
        for name in self.router.sinks(record, &hook) {
            let sink = SinkNames::new(hook.tenant, hook.source, &name);
            self.add(
                sink,
                key_of(record),
                hook.id,
                Some(&hook),
                first_state(&hook),
            );
        }
    }

    /// Whether the backup must be added, because a progress record names a sink with groups.
    pub(super) fn needs_backup(&self) -> bool {
        (self.ended.sinks()).any(|sink| self.router.sources.grouping(sink).is_some())
    }

    /// Adds the deliveries in one shard of the backup.
    pub(super) fn add_backup(
        &mut self,
        shard: u16,
        stored: &mut BackupShard,
    ) -> Result<(), RescueError> {
        for seq in stored.live_seqs() {
            let mut rows = unfinished(&stored.state, seq);
            rows.retain(|(sink, _)| {
                self.ended.has_sink(sink) && self.of_sink(sink.clone()).is_some()
            });
            let hook = rows
                .first()
                .and_then(|(_, row)| stored.state.hook(row.slot));
            let Some(hook) = hook else { continue };
            let bytes = stored.read(seq).map_err(RescueError::Scratch)?;
            let envelope = bytes.as_ref().and_then(|bytes| Envelope::parse(bytes).ok());
            let key = HookKey::stored(shard, &stored.state, seq);
            for (sink, row) in rows {
                self.add(sink, key, hook.id, envelope.as_ref(), row.state);
            }
        }
        Ok(())
    }

    /// Ends the survey. A delivery that follows a repeated one in its group no longer counts as ended, so it is copied
    /// too.
    pub(super) fn finish(self, fleet: &Fleet) -> Progress<'_> {
        let mut ended = self.ended;
        if self.candidates >= self.candidates_max {
            tracing::warn!(
                "the rescue repeats deliveries, because there are too many to check their order"
            );
            ended.clear();
        }
        for (sink, grouped) in self.sinks {
            let Some((grouping, candidates)) = grouped else {
                continue;
            };
            let members = Vec::from_iter(candidates.into_iter().filter_map(|own| {
                let end = ended.of(&sink, own.hook);
                let mut member = Member::new(own.hook, own.id, end, own.state, grouping.blocks)?;
                member.group = own.group;
                Some(member)
            }));
            for hook in order::lines(members)
                .iter()
                .flat_map(|line| order::repeated(line))
            {
                ended.repeat(&sink, hook);
            }
        }
        Progress {
            fleet,
            ended,
            unrecorded: Vec::new(),
        }
    }
}

/// The name of a sink, and how the delivery to it has ended.
type SinkEnd = (Box<[u8]>, End);

/// A delivery that is not copied.
struct Skipped {
    id: HookId,
    sink: SinkNames,
    /// How many sinks the hook has.
    sinks: u16,
    end: End,
    subject: Subject,
}

/// The deliveries that the rescue leaves out.
pub(super) struct Progress<'f> {
    fleet: &'f Fleet,
    ended: Ended,
    /// Those that are not in the history yet.
    unrecorded: Vec<Skipped>,
}

impl Progress<'_> {
    /// Ends the deliveries in the index of a backup's shard. Those of the seqs from `new_from` on go into the history.
    pub(super) fn apply_to_backup(
        &mut self,
        shard: u16,
        stored: &mut BackupShard,
        new_from: Seq,
    ) -> Result<(), RescueError> {
        if self.ended.is_empty() {
            return Ok(());
        }
        let lsn = Lsn(stored.state.applied().0 + 1);
        for seq in stored.live_seqs() {
            let key = HookKey::stored(shard, &stored.state, seq);
            for (sink, row) in unfinished(&stored.state, seq) {
                let Some((end, hook)) = self.ended.of(&sink, key).zip(stored.state.hook(row.slot))
                else {
                    continue;
                };
                if seq >= new_from {
                    let bytes = stored.read(seq).map_err(RescueError::Scratch)?;
                    let envelope = bytes.as_ref().and_then(|bytes| Envelope::parse(bytes).ok());
                    self.record(Skipped {
                        id: hook.id,
                        sink,
                        sinks: hook.rows,
                        end,
                        subject: envelope.as_ref().map(Subject::of).unwrap_or_default(),
                    })?;
                }
                let delivery = end.delivery(seq, row.sink, row.attempts);
                stored.state.apply(&Record::Delivery(delivery), lsn);
            }
        }
        Ok(())
    }

    /// Removes the deliveries that have ended from the copy of a record, and returns their sinks and ends. They go
    /// into the history if the record `is_new` to this rescue.
    pub(super) fn apply_to_record(
        &mut self,
        record: &Replayed,
        copy: &mut Copy,
        is_new: bool,
    ) -> Result<Vec<SinkEnd>, RescueError> {
        let hook = Envelope::parse(&record.value).ok();
        let Some(hook) = hook.filter(|_| !self.ended.is_empty()) else {
            return Ok(Vec::new());
        };
        let (sinks, mut ends) = (copy.deliveries.len() as u16, Vec::new());
        for delivery in std::mem::take(&mut copy.deliveries) {
            let sink = SinkNames::new(hook.tenant, hook.source, &delivery.0);
            let Some(end) = self.ended.of(&sink, key_of(record)) else {
                copy.deliveries.push(delivery);
                continue;
            };
            ends.push((delivery.0, end));
            if is_new {
                self.record(Skipped {
                    id: hook.id,
                    sink,
                    sinks,
                    end,
                    subject: Subject::of(&hook),
                })?;
            }
        }
        Ok(ends)
    }

    fn record(&mut self, skipped: Skipped) -> Result<(), RescueError> {
        self.unrecorded.push(skipped);
        match self.unrecorded.len() < HISTORY_SLICE {
            true => Ok(()),
            false => self.flush(),
        }
    }

    /// Adds the deliveries that were left out so far to the history.
    pub(super) fn flush(&mut self) -> Result<(), RescueError> {
        let all = std::mem::take(&mut self.unrecorded);
        if all.is_empty() {
            return Ok(());
        }
        let erased = std::sync::Arc::clone(self.fleet.node.events.erased());
        let recorded = self.fleet.on_core_at(0, Duration::MAX, move |core| {
            Box::pin(async move {
                let Ok(home) = core.home() else { return };
                for own in all.iter().filter(|own| !erased.contains(own.id)) {
                    let SinkNames {
                        tenant,
                        source,
                        sink,
                    } = &own.sink;
                    let Ok(sink) =
                        home.sink_no(tenant.as_bytes(), source.as_bytes(), sink.as_bytes())
                    else {
                        continue;
                    };
                    home.dispatch.record_earlier_end(&EarlierEnd {
                        id: own.id,
                        sink,
                        sinks: own.sinks,
                        end: own.end.number,
                        period_ms: own.end.since_ms..=own.end.by_ms,
                        dedupe_key: &own.subject.dedupe_key,
                        body_bytes: own.subject.body_bytes,
                    });
                }
            })
        });
        Ok(recorded?)
    }
}
