//! What a node has seen of a source's traffic since its settings were loaded. `status` reports from it the settings
//! that do not fit the traffic. All cores share the counts.

mod failures;
mod keys;
pub(crate) mod near_misses;
pub(crate) mod url_repeats;

use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

pub(crate) use self::failures::Failures;
use self::keys::KeyCounts;
use self::near_misses::NearMisses;
use self::url_repeats::UrlRepeats;
use super::SourceConfig;
use crate::areas::routing::SinkRouting;
use crate::areas::split::Unsplit;
pub use near_misses::NearMiss;
pub use url_repeats::Sighting;

#[derive(Debug, Default)]
pub struct SourceCounts {
    pub keys: KeyCounts,
    pub near_misses: NearMisses,
    pub url_repeats: UrlRepeats,
    /// The batches that were stored whole.
    pub unsplit: Failures<Unsplit>,
    /// The hooks that hold the invalid lines of a batch.
    pub rests: Failures<Unsplit>,
    /// The hooks for which `group_by` had no result.
    pub ungrouped: Failures,
    /// In the order of the source's sinks.
    pub sinks: Box<[SinkCounts]>,
}

#[derive(Debug, Default)]
pub struct SinkCounts {
    pub filter: FilterCounts,
    /// The hooks whose query the sink did not get.
    pub dropped_queries: Failures,
}

/// The results of a sink's filter.
#[derive(Debug, Default)]
pub struct FilterCounts {
    pub matched: AtomicU64,
    pub skipped: AtomicU64,
    /// The hooks for which the filter could not be evaluated.
    pub errors: AtomicU64,
    pub latest: Mutex<Latest>,
}

impl FilterCounts {
    /// Errors are not inherited, because the sender may have been corrected, and the next one is reported at once.
    fn inherit(&self, old: &FilterCounts) {
        self.matched.store(old.matched.load(Relaxed), Relaxed);
        self.skipped.store(old.skipped.load(Relaxed), Relaxed);
        let skipped_type = ankusa_ring::lock(&old.latest).skipped_type.clone();
        ankusa_ring::lock(&self.latest).skipped_type = skipped_type;
    }
}

/// Examples for the operator.
#[derive(Clone, Debug, Default)]
pub struct Latest {
    /// The time and text of the last error.
    pub error: Option<(u64, String)>,
    /// The type of the last skipped hook, recorded until a hook matches.
    pub skipped_type: Option<String>,
}

impl SourceCounts {
    pub fn new(source: &SourceConfig) -> SourceCounts {
        SourceCounts {
            sinks: source.sinks.iter().map(|_| SinkCounts::default()).collect(),
            ..SourceCounts::default()
        }
    }

    /// The rule for every replacement of a source. `settings` are its new and its old ones.
    ///
    /// Batches that were stored whole stay counted, because they need a replay after the path is corrected. So do the
    /// results of an unchanged filter, or any reload would end the report that it matches nothing. The other counts
    /// describe only the old settings.
    pub(super) fn inherit(&self, old: &SourceCounts, settings: [&SourceConfig; 2]) {
        if let [Some(routing), Some(old_routing)] = settings.map(|own| own.routing.as_deref())
            && routing.event_type == old_routing.event_type
            && routing.split == old_routing.split
        {
            for (sink, counts) in routing.sinks.iter().zip(&self.sinks) {
                let is_same = |own: &SinkRouting| {
                    own.name == sink.name && own.events == sink.events && own.when == sink.when
                };
                if let Some(index) = old_routing.sinks.iter().position(is_same) {
                    counts.filter.inherit(&old.sinks[index].filter);
                }
            }
        }
        self.unsplit.inherit(&old.unsplit);
        self.rests.inherit(&old.rests);
    }
}
