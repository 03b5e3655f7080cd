//! Chooses the sinks of a log record in the same way as a recovery.
//!
//! A rescue reads such records from the intake log of another node. A record gets the sinks that its source has on this
//! node and whose filters want it, and those that the record itself names. If the source is not configured, it gets a
//! placeholder sink. Runs on the thread `fleet-rescue`, and blocks.

use std::sync::Arc;

use ankusa_config::Config;
use ankusa_delivery::dispatch::NO_SOURCE;
use ankusa_host_loss::recovery::current_sources::ConfiguredSources;
use ankusa_intake::Replayed;
use ankusa_recovery::CurrentSources;
use ankusa_recovery::resume::SinkNames;
use ankusa_wal::format::mismatch;
use ankusa_wal::state::RowState;
use ankusa_wal::{Envelope, planted};

use super::scratch;
use super::store::Copy;

pub(super) struct Router {
    pub(super) config: Arc<Config>,
    pub(super) sources: ConfiguredSources,
}

/// The state in which the deliveries of a hook from the intake log begin.
pub(super) fn first_state(hook: &Envelope<'_>) -> RowState {
    match hook.is_mismatch() {
        true => mismatch::first_state(hook.received_at_ms),
        false => RowState::Due { due_ms: 0 },
    }
}

impl Router {
    pub(super) fn of(config: Arc<Config>) -> Router {
        let sources =
            ConfiguredSources::new(&config, [0; 16], scratch::thread_host(), Box::new(|_| {}));
        Router { config, sources }
    }

    /// The names of the sinks of a record, whose envelope is `hook`.
    pub(super) fn sinks(&self, record: &Replayed, hook: &Envelope<'_>) -> Vec<Box<[u8]>> {
        if record.quarantine.is_some() {
            return Vec::new();
        }
        let source = self.sources.source(hook.tenant, hook.source);
        let is_known = source.is_some() && !planted!(RescueIgnoresWantedSinks);
        let mut sinks = source.map_or_else(|| vec![NO_SOURCE.into()], |source| source.sinks);
        if let Some(filter) = self.sources.sink_filter(hook.tenant, hook.source) {
            let skipped = filter(hook);
            sinks.retain(|sink| !skipped.contains(sink));
        }
        for name in record.sinks.names().filter(|_| is_known).map(Box::from) {
            if !sinks.contains(&name) {
                sinks.push(name);
            }
        }
        sinks
    }

    pub(super) fn copy(&self, record: &Replayed) -> Option<Copy> {
        let hook = Envelope::parse(&record.value).ok()?;
        let state = first_state(&hook);
        let sinks = self.sinks(record, &hook).into_iter();
        Some(Copy {
            envelope: record.value.to_vec(),
            deliveries: sinks.map(|sink| (sink, 0, state)).collect(),
            needs_archive: self.config.archive.enabled && record.quarantine.is_none(),
            quarantine: record.quarantine.as_deref().map(Vec::from),
            group: None,
        })
    }

    /// The hash of the hook's ordering group, or `None` if none of its sinks keeps an order. All sinks of a source
    /// share its groups.
    pub(super) fn group(&self, copy: &Copy) -> Option<u64> {
        let hook = Envelope::parse(&copy.envelope).ok()?;
        let mut sinks = (copy.deliveries.iter())
            .map(|(sink, ..)| SinkNames::new(hook.tenant, hook.source, sink));
        let grouping = sinks.find_map(|sink| self.sources.grouping(&sink))?;
        Some((grouping.group_of)(&hook))
    }
}
