//! `GET /v1/dlq/causes`: the dead letters, counted by sink and by their last failure.
//!
//! Each shard counts its dead letters in memory, on its own core, and the admin core adds up the groups. Only the count
//! of *decisions*, the deliveries for which the sink's reply is passed on to the provider, reads hooks from disk. It
//! has a time limit, and is therefore a lower bound.

use std::collections::BTreeMap;
use std::rc::Rc;

use ankusa_api::{DeadLetterCause, DeadLetterCauses, Names};
use ankusa_cores::Core;
use ankusa_cores::shard::Shard;
use ankusa_delivery::dispatch::retry::dead_code;
use ankusa_jobs::Finder;
use ankusa_jobs::replay::Wanted;
use ankusa_routing::yield_if_due;
use ankusa_runtime::disk::NodeDisk;
use ankusa_wal::state::{DeadCursor, DeadLetter};
use ankusa_wal::{Host, SinkNo};

use super::gather::every_shard;
use super::input::Query;
use super::reply::{self, Refused, Reply};

const GROUPS_MAX: usize = 1000;
const SLICE_ROWS: usize = 1024;
/// How long a shard reads hooks to count the decisions.
const READ_US: u64 = 500_000;

/// The dead letters of one sink that have the same stored cause of failure.
#[derive(Default)]
struct Group {
    count: u64,
    decisions: u64,
    newest_s: u32,
}

pub(super) async fn list(core: &Rc<Core>, query: &Query<'_>) -> Result<Reply, Refused> {
    let mut groups = BTreeMap::<String, DeadLetterCause>::new();
    for part in every_shard(core, query.wanted()?, of_shard)
        .await?
        .into_iter()
        .flatten()
    {
        let sum = groups.entry(part.group.clone()).or_default();
        let count = sum.count + part.count;
        let decisions = sum
            .decisions
            .into_iter()
            .chain(part.decisions)
            .reduce(u64::saturating_add);
        if part.died_at >= sum.died_at {
            *sum = part;
        }
        sum.count = count;
        sum.decisions = decisions;
    }
    Ok(reply::ok(&DeadLetterCauses {
        complete: groups.len() <= GROUPS_MAX,
        items: groups.into_values().take(GROUPS_MAX).collect(),
        next: None,
    }))
}

async fn of_shard(
    core: Rc<Core>,
    shard: Rc<Shard<NodeDisk>>,
    wanted: Wanted,
) -> Vec<DeadLetterCause> {
    let mut groups = BTreeMap::<(SinkNo, u8), Group>::new();
    let mut finder = Finder::new(&core.config(), &shard.store);
    let reads_until_us = core.host().mono_us() + READ_US;
    let mut cursor = DeadCursor::NEWEST;
    loop {
        let rows;
        (rows, cursor) = shard.store.state().dead_letters(cursor, SLICE_ROWS);
        if rows.is_empty() {
            break;
        }
        let mut to_read = Vec::new();
        for row in rows {
            let state = shard.store.state();
            let row = state.row(row);
            let is_wanted = state
                .names()
                .get(row.sink)
                .map_or(wanted.is_all(), |name| wanted.is(name));
            if let Some(DeadLetter { at_s, reason }) = row.state.dead_letter()
                && is_wanted
            {
                let group = groups.entry((row.sink, reason)).or_default();
                group.count += 1;
                group.newest_s = group.newest_s.max(at_s);
                if finder.may_decide(row.sink) {
                    to_read.extend(
                        state
                            .hook(row.slot)
                            .map(|hook| (hook.seq, row.sink, reason)),
                    );
                }
            }
        }
        for (seq, sink, reason) in to_read
            .into_iter()
            .take_while(|_| core.host().mono_us() < reads_until_us)
        {
            if finder.is_decision(seq, sink).await == Some(true) {
                groups.entry((sink, reason)).or_default().decisions += 1;
            }
        }
        yield_if_due(core.host() as &dyn Host).await;
    }
    let state = shard.store.state();
    let view = |((sink, code), group): ((SinkNo, u8), Group)| {
        let name = state.names().get(sink);
        let status = match dead_code::cause(code) {
            Some(cause) => cause
                .status()
                .map_or_else(|| cause.word().into(), |status| status.to_string()),
            None if code == dead_code::CANCELLED => "cancelled".to_owned(),
            None if code == dead_code::MISMATCH => "mismatch".to_owned(),
            None => "unknown".to_owned(),
        };
        let names = Names::of(name);
        let parts = names
            .parts()
            .map(|part| part.as_deref().unwrap_or_default());
        DeadLetterCause {
            group: format!("{} {status}", parts.join("/")),
            names,
            status,
            reason: dead_code::reason_word(code).map(String::from),
            count: group.count,
            decisions: finder.may_decide(sink).then_some(group.decisions),
            died_at: u64::from(group.newest_s) * 1000,
        }
    };
    groups.into_iter().map(view).collect()
}
