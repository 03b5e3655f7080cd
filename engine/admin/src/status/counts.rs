//! Reports the sources and sinks whose hourly counts do not add up. Runs on every core.
//!
//! Every accepted hook must be counted as waiting, dead or ended. A *difference* is the number of hooks for which that
//! does not hold, and means that they may be lost.

use ankusa_cores::Core;
use ankusa_problems::{Code, Problem, Subject};
use ankusa_runtime::advice::Advice;
use ankusa_runtime::names::SinkId;

/// The differences in this core's shards.
pub(super) fn problems(core: &Core) -> Vec<Problem> {
    let mut found = Vec::new();
    for shard in core.shards().iter() {
        for ((name, sink), count) in shard.differences.borrow().iter() {
            let (tenant, source) = name.split_once('/').unwrap_or_default();
            let names = SinkId::new(tenant, source, sink.as_str());
            let (subject, what) = match names.sink {
                "" => (
                    Subject::source(names.source_id()),
                    format!(
                        "Acknowledged hooks of source {} that the store has no record of",
                        names.source_id().full_name()
                    ),
                ),
                _ => (
                    Subject::sink(names),
                    format!(
                        "Deliveries to sink {} that are unaccounted for",
                        names.full_name()
                    ),
                ),
            };
            let source_options = names.source_id().name_options();
            let advice = Advice::new()
                .run(
                    "Find their hours",
                    format!("ankusa report {source_options} --since 90d --hourly"),
                )
                .step("Have the provider resend those. Unless the WAL was repaired, report this as a bug.");
            let message = format!("{what}: at least {count}. They may be lost.");
            found.push(Problem::error(Code::CountsDiffer, subject, message, advice));
        }
    }
    found
}
