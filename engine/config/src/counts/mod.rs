//! What a node has seen of a source's traffic since its settings were loaded. `status` reports from it the settings
//! that do not fit the traffic. All cores share the counts.

mod failures;
mod keys;
pub(crate) mod near_misses;
pub(crate) mod url_repeats;

use std::sync::Mutex;
use std::sync::atomic::AtomicU64;

pub(crate) use self::failures::Failures;
use self::keys::KeyCounts;
use self::near_misses::NearMisses;
use self::url_repeats::UrlRepeats;
use super::SourceConfig;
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
    /// Hooks that matched because the filter could not be evaluated.
    pub errors: AtomicU64,
    pub latest: Mutex<Latest>,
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

    /// The rule for every replacement of a source. Batches that were stored whole stay counted, because they
    /// need a replay after the path is corrected. The other counts describe only the old settings.
    pub(super) fn inherit(&self, old: &SourceCounts) {
        self.unsplit.inherit(&old.unsplit);
        self.rests.inherit(&old.rests);
    }
}
