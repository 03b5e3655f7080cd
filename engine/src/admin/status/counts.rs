//! Reports hourly counts that do not add up.

use crate::config::{full_name, name_options};
use crate::cores::Core;
use crate::health::problems::{Code, Problem, Subject};

/// The differences in this core's shards.
pub(super) fn problems(core: &Core) -> Vec<Problem> {
    let mut found = Vec::new();
    for shard in core.shards.borrow().iter() {
        for ((name, sink), count) in shard.differences.borrow().iter() {
            let (tenant, source) = name.split_once('/').unwrap_or_default();
            let (subject, what) = match sink.as_str() {
                "" => (
                    Subject::source([tenant, source]),
                    format!(
                        "Acknowledged hooks of source {} that the store has no record of",
                        full_name(&[tenant, source])
                    ),
                ),
                sink => (
                    Subject::sink([tenant, source, sink]),
                    format!(
                        "Deliveries to sink {} that are unaccounted for",
                        full_name(&[tenant, source, sink])
                    ),
                ),
            };
            let next_step = format!(
                "Find their hours with `ankusa report {} --since 90d --hourly`, and have the provider resend those. Unless the WAL was repaired, report this as a bug.",
                name_options(&[tenant, source])
            );
            let message = format!("{what}: at least {count}. They may be lost.");
            found.push(Problem::error(
                Code::CountsDiffer,
                subject,
                message,
                next_step,
            ));
        }
    }
    found
}
