//! Ends the deliveries of one shard that a lost host has already made. It runs after the replay, while the shard delivers
//! nothing. Runs on a shard core and offline.

use std::collections::BTreeMap;

use ankusa_wal::state::{Row, RowState};
use ankusa_wal::{Delivery, Disk, Envelope, HookId, Record, Seq, SinkNo};

use super::{ShardApply, Subject};
use crate::apply::Grouping;
use crate::port::PortError;
use crate::resume::order::Member;
use crate::resume::{Ended, HookKey, SinkNames};

/// The hooks that are examined between two pauses. Their ends are written in one group.
const SLICE_HOOKS: usize = 2_048;
/// The limit on the records of one group, which is far below the size of the smallest segment.
const GROUP_RECORDS: usize = 1_024;

/// A delivery that recovery has ended.
#[derive(Clone, Debug)]
pub struct Resumed {
    /// The record of its end.
    pub delivery: Delivery,
    /// It has ended between this time and that in `delivery`.
    pub since_ms: u64,
    /// The ID of its hook.
    pub id: HookId,
    /// How many sinks the hook has.
    pub sinks: u16,
    /// The details of the hook.
    pub subject: Subject,
}

/// An unfinished delivery.
struct Unfinished {
    hook: HookKey,
    id: HookId,
    sinks: u16,
    row: Row,
}

impl<D: Disk> ShardApply<D> {
    /// The unfinished deliveries to each sink that has groups, and of which `ended` names a delivery.
    pub async fn members(&self, ended: &Ended) -> BTreeMap<SinkNames, Vec<Member>> {
        let mut sinks = self.named_sinks(ended);
        let blocks = |names: &SinkNames| Some(self.0.sources.grouping(names)?.blocks);
        let blocks = BTreeMap::from_iter(
            (sinks.iter()).filter_map(|(sink, names)| Some((*sink, blocks(names)?))),
        );
        sinks.retain(|sink, _| blocks.contains_key(sink));
        let mut members: BTreeMap<SinkNo, Vec<Member>> = BTreeMap::new();
        let mut next = (!sinks.is_empty()).then_some(0);
        while let Some(from) = next {
            let slice;
            (slice, next) = self.unfinished(from, &sinks);
            for Unfinished { hook, id, row, .. } in slice {
                let end = ended.of(&sinks[&row.sink], hook);
                let of_sink = members.entry(row.sink).or_default();
                of_sink.extend(Member::new(hook, id, end, row.state, blocks[&row.sink]));
            }
            self.0.groups.pause().await;
        }
        let named = members.into_iter();
        named.map(|(no, own)| (sinks[&no].clone(), own)).collect()
    }

    /// Reads the hooks of a sink's members, and sets their groups. That of an unreadable hook stays unknown.
    pub async fn find_groups(&self, sink: &SinkNames, mut members: Vec<Member>) -> Vec<Member> {
        if let Some(Grouping { group_of, .. }) = self.0.sources.grouping(sink) {
            for member in &mut members {
                member.group = self.read(member.hook.seq, &group_of).await;
            }
        }
        members
    }

    /// Durably ends the deliveries that `ended` names, and returns their number.
    pub async fn resume(&self, ended: &Ended) -> Result<u64, PortError> {
        let sinks = self.named_sinks(ended);
        let (mut next, mut count) = ((!sinks.is_empty()).then_some(0), 0);
        while let Some(from) = next {
            let (slice, mut resumed);
            ((slice, next), resumed) = (self.unfinished(from, &sinks), Vec::new());
            for own in slice {
                let (seq, row) = (own.hook.seq, own.row);
                if let Some(end) = ended.of(&sinks[&row.sink], own.hook) {
                    resumed.push(Resumed {
                        delivery: end.delivery(seq, row.sink, row.attempts),
                        since_ms: end.since_ms,
                        id: own.id,
                        sinks: own.sinks,
                        subject: self.subject(seq).await,
                    });
                }
            }
            for group in resumed.chunks(GROUP_RECORDS) {
                let records = group.iter().map(|own| Record::Delivery(own.delivery));
                self.write(records.collect()).await?;
                self.0.groups.resumed(group);
                count += group.len() as u64;
            }
            self.0.groups.pause().await;
        }
        Ok(count)
    }

    async fn subject(&self, seq: Seq) -> Subject {
        let known = self.0.cells.borrow().subjects.get(seq);
        match known {
            Some(subject) => subject,
            None => self.read(seq, &Subject::of).await.unwrap_or_default(),
        }
    }

    async fn read<T>(&self, seq: Seq, take: &dyn Fn(&Envelope<'_>) -> T) -> Option<T> {
        self.0.groups.pause().await;
        let bytes = self.store().read(seq).await.ok()?;
        Some(take(&Envelope::parse(&bytes).ok()?))
    }

    /// The sinks of this shard that `ended` names.
    fn named_sinks(&self, ended: &Ended) -> BTreeMap<SinkNo, SinkNames> {
        let state = self.store().state();
        let sinks = state.names().iter();
        let sinks = sinks.map(|name| (name.sink, SinkNames::of(name)));
        sinks.filter(|(_, names)| ended.has_sink(names)).collect()
    }

    /// The unfinished deliveries to `sinks` of some hooks from the slot `at` on, and the slot at which to continue.
    fn unfinished(
        &self,
        mut at: u32,
        sinks: &BTreeMap<SinkNo, SinkNames>,
    ) -> (Vec<Unfinished>, Option<u32>) {
        let (state, mut found) = (self.store().state(), Vec::new());
        for _ in 0..SLICE_HOOKS {
            let slot = match state.next_hook(at) {
                Ok(None) => return (found, None),
                Ok(Some(slot)) => slot,
                Err(next) => return (found, Some(next)),
            };
            at = slot.0 + 1;
            let Some(hook) = state.hook(slot) else {
                continue;
            };
            let rows = state.rows(slot).map(|row| state.row(row));
            let rows = rows.filter(|row| row.state != RowState::Finished);
            let rows = rows.filter(|row| sinks.contains_key(&row.sink));
            found.extend(rows.map(|row| Unfinished {
                hook: HookKey::stored(self.0.settings.shard.0, &state, hook.seq),
                id: hook.id,
                sinks: hook.rows,
                row,
            }));
        }
        (found, Some(at))
    }
}
