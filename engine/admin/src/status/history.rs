//! Reports the size of the history on disk, and the failures of the background work around it: writing and archiving
//! the history, the search index, the export of traces, and the archive's retention. Runs on the admin core.

use ankusa_api::HistoryStatus;
use ankusa_events::history;
use ankusa_problems::{Code, Problem, Subject};

use crate::Services;

pub(super) fn view(services: &Services) -> Option<HistoryStatus> {
    history::status(&services.events).map(|status| HistoryStatus {
        disk_bytes: status.disk_bytes,
        kept_since: status.since_ms,
    })
}

pub(super) fn peak_bytes(services: &Services) -> u64 {
    history::status(&services.events).map_or(0, |status| status.peak_bytes)
}

pub(super) fn problems(services: &Services) -> impl Iterator<Item = Problem> + use<> {
    let status = history::status(&services.events).unwrap_or_default();
    let found = [
        (
            history::traces(&services.events).and_then(|traces| traces.error()),
            Code::TracesFailing,
            "Traces are not exported",
            "Check the collector and the OTEL_EXPORTER_OTLP variables. Hooks are not affected.",
        ),
        (
            status.write_error,
            Code::HistoryFailing,
            "New events are not written to the history",
            "Free disk space outside the data directory, or check its permissions. Hooks are still accepted and delivered.",
        ),
        (
            history::indexes(&services.events)
                .iter()
                .find_map(|index| index.error()),
            Code::IndexFailing,
            "The search index is not maintained",
            "Check the disk and the memory, and that the node may write and delete in .index-v1 of archive.store. Searches are slower, but complete.",
        ),
        (
            status.upload_error,
            Code::HistoryNotArchived,
            "The history is not copied to the archive",
            "Check that archive.store is reachable and writable. The node keeps retrying.",
        ),
        (
            services.events.archive().retention_error.get(),
            Code::ArchiveRetentionFailing,
            "Old objects are not deleted from the archive",
            "Check that the node may list and delete objects in archive.store. The node keeps retrying.",
        ),
    ];
    found
        .into_iter()
        .filter_map(|(error, code, message, next_step)| {
            Some(Problem::warning(
                code,
                Subject::Node,
                format!("{message}: {}.", error?),
                next_step,
            ))
        })
}
