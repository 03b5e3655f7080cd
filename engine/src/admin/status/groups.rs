//! Reports batches that are not split, hooks without a group, and groups that cannot advance.

use crate::config::Config;
use crate::config::routing::RoutingConfig;
use crate::cores::Core;
use crate::delivery::dispatch::driver::GroupStatus;
use crate::health::problems::{Code, Problem, Subject};
use crate::platform::advice::Advice;
use crate::platform::names::{SinkId, SourceId};

/// The problems of a source that have occurred after `since_ms`.
pub(super) fn of_source(
    config: &Config,
    names: SourceId<&str>,
    routing: &RoutingConfig,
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
    if let Some((count, error)) = routing
        .split
        .as_ref()
        .and_then(|rule| rule.failures.since(since_ms))
    {
        let source = names.full_name();
        let text = format!(
            "Batches that source {source} stored whole: {count}. Each is delivered as one hook, regardless of filters on its body, or becomes a dead letter. The latest could not be split: {error}."
        );
        found.push(Problem::warning(
            Code::BatchUnsplit,
            Subject::source(names),
            text,
            try_it().step(
                "After you have corrected split, a replay or a resend of these hooks splits them.",
            ),
        ));
    }
    if let Some((count, error)) = routing
        .group_by
        .as_ref()
        .and_then(|rule| rule.failures.since(since_ms))
    {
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
    // A managed source may have been created under other settings, or on another node.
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

/// The problems of the sinks in this core's shards.
pub(super) fn of_sinks(core: &Core) -> Vec<Problem> {
    let mut found = Vec::new();
    for shard in core.shards.borrow().iter() {
        let sinks = shard.dispatch.group_status().into_iter();
        found.extend(sinks.filter_map(problem));
    }
    found
}

fn problem(status: GroupStatus) -> Option<Problem> {
    let names = SinkId::of(&status.sink);
    let (sink, options) = (names.full_name(), names.name_options());
    Some(if let Some((count, id)) = status.blocked {
        Problem::error(
            Code::SinkGroupsBlocked,
            Subject::Sink(names),
            format!("Groups of sink {sink} that wait behind a dead letter: {count}. The oldest such hook is {id}."),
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
    })
}
