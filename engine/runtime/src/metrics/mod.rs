//! Metrics, stored in per-core cells and merged into Prometheus text at each scrape.
//!
//! Each core writes its own block of cells with relaxed loads and stores. There is no lock, no
//! read-modify-write and no cache line shared with another core. A scrape adds up all blocks, so it may read
//! one core slightly later than another. Other threads (backups, startup, the log writer) use one additional
//! block with atomic additions.
//!
//! Names and label sets are defined in `families`. Label values are constants or the names of sources and
//! sinks. Only `event_types` uses request data.
//! The number of managed sources and sinks with their own series is limited, and
//! further ones count as `other`. The intake families exist only if an intake log is configured.
//!
//! Recording never allocates. Rendering allocates, and runs on the core that serves the scrape, in slices
//! between which the core can yield.

pub(crate) mod event_types;
pub(crate) mod families;
pub(crate) mod histogram;
pub mod minutes;
pub mod recent;
pub(crate) mod words;

mod labels;
mod render;
mod stalls;
#[cfg(test)]
mod tests;
mod totals;

use std::collections::HashMap;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use ankusa_net::server::MalformedPart;

use crate::names::SinkId;
use histogram::BUCKETS_COUNT;
use labels::Slots;

pub use event_types::KnownTypes;
pub use families::{
    Family, Kind, LabelSet, Metric, PEER_FAMILIES, STATUS_FAMILIES, TENANT_SERIES_MAX,
};
pub use render::{CONTENT_TYPE, Renderer};
pub use stalls::StallMeter;
pub use words::{
    BackfillFault, BackupResult, DeliveryResult, FilterResult, FleetClaimResult, Half,
    IngestOutcome, IntakeClass, IntakeRefusal, LimitScope, PaceLimit, PublishOutcome, RefusalCause,
    RefusedReason, ReplayResult, ReplyResult, SourceRefusal, UnservedReason, WaitStage,
};

/// Cells per 128 bytes. That is two cache lines, because the CPU fetches adjacent lines in pairs.
const CELLS_PER_LINE: usize = 16;

#[repr(align(128))]
struct Line([AtomicU64; CELLS_PER_LINE]);

/// The cells of one core.
struct Block {
    lines: Box<[Line]>,
    is_claimed: AtomicBool,
}

impl Block {
    fn new(cells: usize) -> Block {
        let line = || Line([const { AtomicU64::new(0) }; CELLS_PER_LINE]);
        let lines = (0..cells.div_ceil(CELLS_PER_LINE))
            .map(|_| line())
            .collect();
        Block {
            lines,
            is_claimed: AtomicBool::new(false),
        }
    }

    fn cell(&self, at: usize) -> &AtomicU64 {
        &self.lines[at / CELLS_PER_LINE].0[at % CELLS_PER_LINE]
    }
}

/// The configuration that determines which series exist.
#[derive(Clone, Debug, Default)]
pub struct MetricsConfig {
    /// The number of reactor cores.
    pub cores: usize,
    /// Label values of the sources in the file.
    pub sources: Vec<String>,
    /// The name of each sink in the file. A name that several sources use is repeated.
    pub sinks: Vec<String>,
    /// Whether an intake log is configured.
    pub with_intake: bool,
}

/// A source's label.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SourceLabel(u32);

impl SourceLabel {
    /// The series of this source in a family whose only label is the source.
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

/// A sink's label.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SinkLabel(u32);

/// The `source_id` and `sink` labels of one sink.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct SourceSinkLabel(u32);

/// The label value of sources and sinks that have no series of their own.
pub const OTHER: &str = "other";

/// Where a family's cells are in a block.
#[derive(Clone, Copy)]
struct FamilyPlace {
    start: usize,
    series: usize,
    cells_each: usize,
}

/// Every series of the node.
pub struct Registry {
    /// By family; `None` when it is not registered.
    places: Vec<Option<FamilyPlace>>,
    sources: Slots<String>,
    sinks: Slots<String>,
    /// Has as many slots as `sinks`.
    source_sinks: Slots<[String; 2]>,
    /// By tenant, source and sink, because a managed source can have the name of a file source.
    source_sink_labels: Mutex<HashMap<SinkId, SourceSinkLabel>>,
    event_types: event_types::EventTypes,
    cores: Vec<Block>,
    node: Block,
}

impl Registry {
    /// Creates the registry for a configuration.
    pub fn new(config: MetricsConfig) -> Arc<Registry> {
        let source_sinks = Slots::new([OTHER; 2].map(String::from), config.sinks.len());
        let with_other = |names: Vec<String>| {
            let slots = Slots::new(OTHER.to_owned(), names.len());
            for name in &names {
                slots.insert(name);
            }
            slots
        };
        let (sources, sinks) = (with_other(config.sources), with_other(config.sinks));
        let mut cells = 0;
        let places = Metric::ALL
            .iter()
            .copied()
            .map(|metric| {
                let family = metric.family();
                (config.with_intake || !family.only_with_intake).then(|| {
                    let place = FamilyPlace {
                        start: cells,
                        series: family.series_count(sources.len(), sinks.len()),
                        cells_each: family.cells_each(),
                    };
                    cells += place.series * place.cells_each;
                    place
                })
            })
            .collect();
        Arc::new(Registry {
            event_types: event_types::EventTypes::new(config.cores.max(1), sources.len()),
            places,
            sources,
            sinks,
            source_sinks,
            source_sink_labels: Mutex::default(),
            cores: (0..config.cores.max(1))
                .map(|_| Block::new(cells))
                .collect(),
            node: Block::new(cells),
        })
    }

    /// Hands the cells of `core` to the thread that runs it. Returns `None` if they are already taken or the
    /// core does not exist.
    pub fn core(self: &Arc<Registry>, core: usize) -> Option<CoreMetrics> {
        let is_taken = self
            .cores
            .get(core)?
            .is_claimed
            .swap(true, Ordering::AcqRel);
        (!is_taken).then(|| CoreMetrics {
            registry: Arc::clone(self),
            core,
            not_send: PhantomData,
        })
    }

    /// The label of a source of the file, or of the managed source `tenant/name`; `other` if it has none.
    pub fn source(&self, name: &str) -> SourceLabel {
        SourceLabel(position(&self.sources, name))
    }

    /// The label of a sink, or `other` if it is not in the configuration file.
    pub fn sink(&self, name: &str) -> SinkLabel {
        SinkLabel(position(&self.sinks, name))
    }

    /// Adds to a counter from any thread.
    pub fn node_add(&self, metric: Metric, label: usize, by: u64) {
        self.node_add_series(metric, label, by);
    }

    /// Sets a gauge of the node.
    pub fn node_set(&self, metric: Metric, value: u64) {
        self.node_set_series(metric, 0, value);
    }

    /// Sets one series of a labelled gauge of the node.
    pub fn node_set_series(&self, metric: Metric, label: usize, value: u64) {
        if let Some(at) = self.at(metric, label) {
            self.node.cell(at).store(value, Ordering::Relaxed);
        }
    }

    /// Records a histogram value from any thread.
    pub fn node_observe(&self, metric: Metric, label: usize, value: u64) {
        if let Some(at) = self.at(metric, label) {
            self.node
                .cell(at + histogram::bucket_of(value))
                .fetch_add(1, Ordering::Relaxed);
            self.node
                .cell(at + BUCKETS_COUNT)
                .fetch_add(value, Ordering::Relaxed);
        }
    }

    /// Renders all metrics at once, for tests and the command line. A core uses [`Renderer`].
    pub fn render(self: &Arc<Registry>) -> String {
        let (mut text, mut renderer) = (String::new(), Renderer::new(Arc::clone(self)));
        while renderer.next_slice(&mut text) {}
        text
    }

    /// The first cell of a series, `None` when the family is not registered.
    fn at(&self, metric: Metric, label: usize) -> Option<usize> {
        let place = (*self.places.get(metric as usize)?)?;
        debug_assert!(
            label < place.series,
            "{} has no series {label}",
            metric.family().name
        );
        (label < place.series).then(|| place.start + label * place.cells_each)
    }

    /// Adds to one series of a counter, from any thread.
    pub fn node_add_series(&self, metric: Metric, label: usize, by: u64) {
        if let Some(at) = self.at(metric, label) {
            self.node.cell(at).fetch_add(by, Ordering::Relaxed);
        }
    }
}

fn position(names: &Slots<String>, name: &str) -> u32 {
    names.values().position(|known| known == name).unwrap_or(0) as u32
}

/// One core's handle to the registry. It is not `Send`, because each cell must have a single writer.
pub struct CoreMetrics {
    registry: Arc<Registry>,
    core: usize,
    not_send: PhantomData<*const ()>,
}

impl CoreMetrics {
    /// The registry.
    pub fn registry(&self) -> &Arc<Registry> {
        &self.registry
    }

    /// Increments a counter.
    pub fn inc(&self, metric: Metric) {
        self.add_at(metric, 0, 1);
    }

    /// Adds `by` to a counter.
    pub fn add(&self, metric: Metric, by: u64) {
        self.add_at(metric, 0, by);
    }

    /// Sets a gauge of this core, in the family's own unit (see `families`).
    pub fn set(&self, metric: Metric, value: u64) {
        self.set_at(metric, 0, value);
    }

    /// Records a value, in the family's own unit (microseconds, or records).
    pub fn observe(&self, metric: Metric, value: u64) {
        self.observe_at(metric, 0, value);
    }

    /// Counts an ingest request.
    pub fn ingest_request(&self, source: SourceLabel, outcome: IngestOutcome) {
        let label = source.0 as usize * IngestOutcome::WORDS.len() + outcome as usize;
        self.add_at(Metric::IngestRequests, label, 1);
    }

    /// Counts a request that was refused before a source processed it.
    pub fn ingest_refused(&self, reason: RefusedReason) {
        self.add_at(Metric::IngestRefused, reason as usize, 1);
    }

    /// Counts a request that got 429.
    pub fn rate_limited(&self, scope: words::LimitScope) {
        self.add_at(Metric::RateLimited, scope as usize, 1);
    }

    /// Counts a fleet claim.
    pub fn fleet_claim(&self, result: words::FleetClaimResult) {
        self.add_at(Metric::DedupeFleetClaims, result as usize, 1);
    }

    /// Counts a request that lacks its dedupe key.
    pub fn dedupe_key_missing(&self, source: SourceLabel) {
        self.add_at(Metric::DedupeKeyMissing, source.0 as usize, 1);
    }

    /// Counts a request refused as malformed.
    pub fn malformed(&self, doubt: MalformedPart) {
        self.add_at(Metric::IngestMalformed, doubt as usize, 1);
    }

    /// Counts a delivery attempt.
    pub fn delivery(&self, sink: SinkLabel, result: DeliveryResult) {
        // `result` comes before `sink` in the label set.
        let label = result as usize * self.registry.sinks.len() + sink.0 as usize;
        self.add_at(Metric::DispatchDeliveries, label, 1);
    }

    /// Records the result and the duration of a delivery attempt, by source and sink.
    pub fn sink_attempt(&self, sink: SourceSinkLabel, result: DeliveryResult, took_us: u64) {
        let label = sink.0 as usize * DeliveryResult::WORDS.len() + result as usize;
        self.add_at(Metric::SinkDeliveries, label, 1);
        self.add_at(Metric::SinkAttemptTime, sink.0 as usize, took_us);
        self.observe(Metric::DispatchAttemptDuration, took_us);
    }

    /// Records the time from the receipt of a hook to its delivery, for the node and for the sink.
    pub fn delivery_latency(&self, sink: SourceSinkLabel, latency_ms: u64) {
        let latency_us = latency_ms.saturating_mul(1000);
        self.add_at(Metric::SinkDeliveryLatency, sink.0 as usize, latency_us);
        self.observe(Metric::DispatchDeliveryLatency, latency_ms);
    }

    /// Records one stage of a hook's wait for its acknowledgement.
    pub fn ingest_wait(&self, stage: WaitStage, us: u64) {
        self.observe_at(Metric::IngestWait, stage as usize, us);
    }

    /// Counts a new dead letter, for the node and for its sink.
    pub fn dead_lettered(&self, sink: SourceSinkLabel) {
        self.inc(Metric::DispatchDeadLettered);
        self.add_at(Metric::SinkDeadLettered, sink.0 as usize, 1);
    }

    /// Sets a gauge of one sink.
    pub fn set_for_sink(&self, metric: Metric, sink: SourceSinkLabel, value: u64) {
        self.set_at(metric, sink.0 as usize, value);
    }

    /// Sets the gauge of each limit of a sink's pace. `limits` is indexed by [`PaceLimit`].
    pub fn set_pace_limits(&self, sink: SourceSinkLabel, limits: [bool; PaceLimit::WORDS.len()]) {
        for (limit, applies) in limits.into_iter().enumerate() {
            let series = sink.0 as usize * limits.len() + limit;
            self.set_at(Metric::SinkPaceLimited, series, applies.into());
        }
    }

    /// Counts a failed verification, for the node and for its source.
    pub fn verify_failed(&self, source: SourceLabel) {
        self.inc(Metric::VerifyFailures);
        self.add_at(Metric::SourceVerifyFailures, source.0 as usize, 1);
    }

    /// Records the duration of a publish to the intake log, in microseconds.
    pub fn publish(&self, outcome: PublishOutcome, us: u64) {
        self.observe_at(Metric::IntakePublishDuration, outcome as usize, us);
    }

    /// Counts a failed publish.
    pub fn intake_failure(&self, class: IntakeClass) {
        self.add_at(Metric::IntakeFailures, class as usize, 1);
    }

    /// Counts a record whose missing half was completed.
    pub fn reconciled(&self, half: Half) {
        self.add_at(Metric::IntakeReconciled, half as usize, 1);
    }

    /// Counts a hook refused because of the intake.
    pub fn intake_refused(&self, reason: IntakeRefusal) {
        self.add_at(Metric::IntakeRefused, reason as usize, 1);
    }

    /// Counts a replayed record.
    pub fn replayed(&self, result: ReplayResult, by: u64) {
        self.add_at(Metric::IntakeReplay, result as usize, by);
    }

    /// Adds to one series of a counter of this core.
    pub fn add_at(&self, metric: Metric, label: usize, by: u64) {
        if let Some(cell) = self.cell(metric, label, 0) {
            bump(cell, by);
        }
    }

    fn observe_at(&self, metric: Metric, label: usize, value: u64) {
        debug_assert!(matches!(metric.family().kind, Kind::Histogram(_)));
        if let Some(at) = self.registry.at(metric, label) {
            let cells = &self.registry.cores[self.core];
            bump(cells.cell(at + histogram::bucket_of(value)), 1);
            bump(cells.cell(at + BUCKETS_COUNT), value);
        }
    }

    fn cell(&self, metric: Metric, label: usize, offset: usize) -> Option<&AtomicU64> {
        let at = self.registry.at(metric, label)?;
        Some(self.registry.cores[self.core].cell(at + offset))
    }

    pub fn discarded(&self, sink: SourceSinkLabel) {
        self.add_at(Metric::SinkDiscarded, sink.0 as usize, 1);
    }

    pub fn filter_result(&self, sink: SourceSinkLabel, result: FilterResult) {
        let label = sink.0 as usize * FilterResult::WORDS.len() + result as usize;
        self.add_at(Metric::SinkFilterResults, label, 1);
    }

    pub fn reply_result(&self, sink: SourceSinkLabel, result: ReplyResult) {
        let label = sink.0 as usize * ReplyResult::WORDS.len() + result as usize;
        self.add_at(Metric::SinkReplies, label, 1);
    }

    pub fn row_skipped(&self, sink: SourceSinkLabel) {
        self.add_at(Metric::SinkSkippedRows, sink.0 as usize, 1);
    }

    /// Sets one series of a gauge of this core.
    pub fn set_at(&self, metric: Metric, label: usize, value: u64) {
        if let Some(cell) = self.cell(metric, label, 0) {
            cell.store(value, Ordering::Relaxed);
        }
    }
}

/// NOTE: avoids `fetch_add`. The cell has a single writer, and a locked instruction would cost more than all
/// the rest of recording a value.
fn bump(cell: &AtomicU64, by: u64) {
    cell.store(
        cell.load(Ordering::Relaxed).wrapping_add(by),
        Ordering::Relaxed,
    );
}
