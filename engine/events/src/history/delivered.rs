//! Finds the hooks that a sink has confirmed, in the history on disk and its copies in the archive.
//!
//! The archive evicts only these hooks when its disk is full, so a hook without a recorded success must never be among
//! them. Runs on the thread `archive-volume`, and blocks.

use std::collections::HashSet;

use ankusa_delivery::End;
use ankusa_recovery::objects::BackupStore;
use ankusa_wal::HookId;

use super::History;
use super::reader::{Part, Reader};
use super::times::Times;
use super::trace::{Trace, id_of};
use crate::archive::ArchiveError;
use crate::archive::layout::{HOUR_MS, Period};

impl History {
    /// The wanted hooks that have a successful delivery. They must be of `period`, which lies within one hour.
    pub fn delivered(
        &self,
        archive: &dyn BackupStore,
        period: Period,
        is_wanted: &dyn Fn(HookId) -> bool,
    ) -> Result<HashSet<HookId>, ArchiveError> {
        let local = self.readers.store.get();
        let mut reader = Reader::local(&*local, self.open_blocks());
        reader.archive = Some(archive);
        let mut parts = reader.parts_of(period.start() / HOUR_MS, false)?;
        let times: Times = std::iter::once(period).collect();
        let is_delivered = |trace: &Trace| {
            trace
                .events
                .iter()
                .any(|step| step.result == End::Delivered.word())
        };
        let mut found = HashSet::new();
        while let Some(part) = parts.pop() {
            match part {
                _ if part.latest(&times).is_none() => {}
                Part::Object(place, entry) => parts.extend(reader.frames(place, entry)?),
                part => {
                    let text = reader.text(&part)?;
                    let lines = text.lines().map(str::as_bytes);
                    let wanted = lines.filter(|line| id_of(line).is_some_and(is_wanted));
                    found.extend(
                        wanted
                            .filter_map(Trace::parse)
                            .filter(is_delivered)
                            .map(|trace| trace.id),
                    );
                }
            }
        }
        Ok(found)
    }
}
