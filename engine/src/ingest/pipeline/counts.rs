//! Counts the results of requests that the WAL's records do not show, for the report.

use ankusa_wal::Disk;
use ankusa_wal::internal::tally::{self, Owner};

use super::Ingest;
use crate::ingest::item::IngestItem;
use crate::ingest::sources::Source;

/// Hooks whose commit was confirmed. The store counts the same hooks independently.
pub(crate) const ACKNOWLEDGED: u8 = tally::CALLER;
pub(crate) const DUPLICATES: u8 = tally::CALLER + 1;
pub(crate) const REFUSED: u8 = tally::CALLER + 2;

impl<D: Disk> Ingest<D> {
    pub(super) fn count_acknowledged(&self, item: &IngestItem) {
        self.count_for_report(&item.source, tally::hour_of(item.id), ACKNOWLEDGED);
    }

    pub(super) fn count_duplicate(&self, source: &Source, id: ankusa_wal::HookId) {
        self.count_for_report(source, tally::hour_of(id), DUPLICATES);
    }

    pub(in crate::ingest) fn count_refused(&self, source: &Source) {
        self.count_for_report(source, tally::hour_at(self.host.wall_ms()), REFUSED);
    }

    fn count_for_report(&self, source: &Source, hour: u32, counter: u8) {
        // Only a stored hook proves that the sink's number is still in use.
        let owner = match source.sinks.first() {
            Some(sink) if counter == ACKNOWLEDGED => Owner::SourceOf(*sink),
            _ => Owner::Source(&source.tenant, &source.name),
        };
        if let Some(commit) = self.commit.wal() {
            tally::add(&mut commit.store().state_mut(), owner, hour, counter);
        }
    }
}
