//! Reports hooks without a group, and groups that cannot advance.
//!
//! A source's `group_by` assigns each hook to a *group*, within which a sink can keep the order or debounce. With
//! `on_dead_letter: block`, a group is *blocked* while one of its hooks is a dead letter. Each core lists its own
//! groups, and the admin core builds the problems.

use std::collections::BTreeMap;

use ankusa_config::Config;
use ankusa_config::routing::RoutingConfig;
use ankusa_cores::Core;
use ankusa_delivery::dispatch::{BlockedGroups, GroupStatus};
use ankusa_problems::{Code, Problem, Subject};
use ankusa_runtime::advice::Advice;
use ankusa_runtime::names::{SinkId, SourceId};

/// The problems of a source that have occurred after `since_ms`.
pub(super) fn of_source(
    config: &Config,
    names: SourceId<&str>,
    routing: &RoutingConfig,
    counts: &ankusa_config::counts::SourceCounts,
    since_ms: u64,
) -> Vec<Problem> {
    let mut found = Vec::new();
    let try_it = || {
        let source_options = names.name_options();
        Advice::new().run(
            "Try such a request",
            format!("ankusa sink test {source_options} --last 5"),
        )
    };
    if let Some((count, error)) = counts.ungrouped.since(since_ms) {
        let source = names.full_name();
        let text = format!(
            "Hooks of source {source} for which group_by had no result: {count}. They share one group and are not debounced. The latest error: {error}."
        );
        found.push(Problem::warning(
            Code::GroupMissing,
            Subject::source(names),
            text,
            try_it(),
        ));
    }
    // Ordering can conflict with this node's settings. That is checked when a source is created, but a managed source
    // may have been created under earlier settings or on another node.
    if let Some((key, why)) = routing.conflict_with(config) {
        let text = format!(
            "The hooks of source {} are not delivered in order.",
            names.full_name()
        );
        found.push(Problem::error(
            Code::SinkOrderNotKept,
            Subject::source(names),
            text,
            format!("{key} {why}."),
        ));
    }
    found
}

/// The groups of the sinks in this core's shards.
pub(super) fn of_core(core: &Core) -> Vec<GroupStatus> {
    let shards = core.shards();
    Vec::from_iter(shards.iter().flat_map(|own| own.dispatch.group_status()))
}

/// Combines the statuses of all shards, and returns at most one problem for each sink. A group is blocked in the
/// shard that has its dead letter.
pub(super) fn of_sinks(of_shards: Vec<GroupStatus>) -> Vec<Problem> {
    let mut sinks = BTreeMap::<SinkId, GroupStatus>::new();
    for mut status in of_shards {
        let names = SinkId::of(&status.sink);
        if let Some(before) = sinks.remove(&names) {
            let blocked = before.blocked.into_iter().chain(status.blocked);
            status.blocked = blocked.reduce(|sum, blocked| BlockedGroups {
                count: sum.count + blocked.count,
                oldest: sum.oldest.min(blocked.oldest),
            });
            status.is_full |= before.is_full;
        }
        sinks.insert(names, status);
    }
    sinks.into_values().filter_map(problem).collect()
}

fn problem(status: GroupStatus) -> Option<Problem> {
    let names = SinkId::of(&status.sink);
    let (sink, options) = (names.full_name(), names.name_options());
    Some(
        if let Some(BlockedGroups { count, oldest }) = status.blocked {
            Problem::error(
            Code::SinkGroupsBlocked,
            Subject::Sink(names),
            format!("Groups of sink {sink} that wait behind a dead letter: {count}. The oldest such hook is {oldest}."),
            Advice::new()
                .run("See the cause", format!("ankusa dlq list {options}"))
                .step("A replay of a dead letter lets its group continue; so does a purge, which deletes the event."),
        )
        } else if status.is_full {
            Problem::warning(
                Code::SinkGroupsFull,
                Subject::Sink(names),
                format!(
                    "Sink {sink} is at its limit of groups with waiting hooks. Later hooks wait until a group is finished."
                ),
                "Let the consumer catch up, or shorten debounce.",
            )
        } else {
            return None;
        },
    )
}

#[cfg(test)]
mod tests {
    use ankusa_wal::{HookId, SinkName, SinkNo};

    use super::*;

    #[test]
    fn the_blocked_groups_of_all_shards_are_one_problem() {
        let of_shard = |blocked: Option<(usize, u8)>| GroupStatus {
            sink: SinkName {
                sink: SinkNo(0),
                tenant: b"default"[..].into(),
                source: b"pay"[..].into(),
                name: b"app"[..].into(),
            },
            blocked: blocked.map(|(count, id)| BlockedGroups {
                count,
                oldest: HookId([id; 16]),
            }),
            is_full: false,
        };
        let shards = [Some((4, 2)), None, Some((8, 1))].map(of_shard);
        let messages = Vec::from_iter(of_sinks(shards.into()).into_iter().map(|own| own.message));
        let expected = format!(
            "Groups of sink pay/app that wait behind a dead letter: 12. The oldest such hook is {}.",
            HookId([1; 16])
        );
        assert_eq!(messages, [expected]);
    }
}
