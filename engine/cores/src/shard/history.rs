//! Makes the callbacks with which the ingest pipeline writes to a shard's *history*, the record of what has happened
//! to each hook.
//!
//! The history belongs to the shard's dispatcher. Through these callbacks, the pipeline reports arriving requests and
//! the sinks that a filter has skipped, without knowing the dispatcher. Runs on the shard's core.

use std::rc::Rc;

use ankusa_delivery::history::Arrival;
use ankusa_delivery::{End, Ending};
use ankusa_runtime::metrics::CoreMetrics;
use ankusa_wal::Disk;

use super::Shard;
use crate::ingest::arrivals::Arrivals;
use crate::ingest::routes::{RouteLog, SkippedHook};

impl<D: Disk> Shard<D> {
    /// Returns the callbacks through which the pipeline records the sinks that a filter has skipped.
    pub fn route_log(&self, metrics: Rc<CoreMetrics>) -> RouteLog {
        let dispatch = self.dispatch.clone();
        let skipped = Box::new(move |hook: SkippedHook<'_>| {
            let ending = Ending::Hook {
                id: hook.id,
                tenant: &hook.source.tenant,
                source: &hook.source.name,
                dedupe_key: hook.dedupe_key,
                body_bytes: hook.body_bytes as u32,
            };
            dispatch.end(ending, End::Filtered);
        });
        let dispatch = self.dispatch.clone();
        let filtered = Box::new(move |id, sink| {
            dispatch.end(Ending::Unwanted { id, sink }, End::Filtered);
        });
        RouteLog {
            metrics,
            skipped,
            filtered,
        }
    }

    /// Returns the callback through which the pipeline records arriving requests. `None` if the history is not kept
    /// on disk.
    pub fn arrivals(&self) -> Option<Arrivals> {
        self.dispatch.history().borrow().feed.as_ref()?;
        let dispatch = self.dispatch.clone();
        Some(Arrivals::new(Box::new(move |arrival: &Arrival<'_>| {
            if let Some(feed) = &mut dispatch.history().borrow_mut().feed {
                feed.arrival(arrival);
            }
        })))
    }
}
