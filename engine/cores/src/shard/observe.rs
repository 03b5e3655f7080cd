//! Records the events of the ingest pipeline and the committer in a core's metrics, and logs failed verifications.
//!
//! Anyone can cause those failures, so the log lines are rate-limited for each source and reason. The observer also
//! keeps the state of the *sweep*, a task that runs on each core every 100 ms and updates its gauges.
//!
//! Runs on the core that owns the metrics.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ankusa_config::Config;
use ankusa_limits::Site;
use ankusa_net::server::MalformedPart;
use ankusa_routing::dedupe::MissingKey;
use ankusa_runtime::metrics::recent::RecentLatency;
use ankusa_runtime::metrics::{
    CoreMetrics, IngestOutcome, IntakeRefusal, Metric, RefusedReason, Registry, SourceLabel,
    StallMeter, WaitStage,
};
use ankusa_wal::Outcome as GroupOutcome;

use crate::ingest::verify::Reason;
use crate::ingest::{Observer, Waits};
use crate::shard::dedupe_window::WindowMonitor;

/// The interval of the sweep. Besides updating the gauges, it ends the waits for a dedupe key that have timed out, and
/// resends the messages that did not fit into another core's inbox.
pub const SWEEP: Duration = Duration::from_millis(100);

/// A sweep that is late by more than this means that the core stalled.
const STALL_TOLERANCE: Duration = Duration::from_millis(50);

/// Minimum time between log lines about malformed requests, which anyone can send.
const MALFORMED_EVERY: Duration = Duration::from_secs(10);

/// Minimum time between log lines about failed verifications, per source and reason.
const VERIFY_FAILED_EVERY: Duration = Duration::from_secs(60);

/// Interval at which a core logs the missing dedupe keys of one source.
const KEY_MISSING_EVERY: Duration = Duration::from_secs(300);

/// The log rate limits for a source's failed verifications, one for each `Reason`.
type VerifySites = [Site; Reason::ALL.len()];

/// The log rate limits of each source, by its name. All cores share them. Locked only at startup and on reload.
static VERIFY_SITES: Mutex<BTreeMap<String, Arc<VerifySites>>> = Mutex::new(BTreeMap::new());

/// The metric label and log rate limits of one source.
struct Counted {
    tenant: String,
    name: String,
    label: SourceLabel,
    key_missing_site: Site,
    verify_sites: Arc<VerifySites>,
}

/// How long a core had been busy in total at some moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct BusyReading {
    /// The time of the reading, on the core's monotonic clock.
    pub at_us: u64,
    /// The core's busy time since its start.
    pub busy_us: u64,
}

/// One core's observer.
pub struct CoreObserver {
    /// The core's metric cells.
    pub metrics: Rc<CoreMetrics>,
    sources: RefCell<Vec<Counted>>,
    /// The index in `sources` of each managed source that has received a request.
    managed: RefCell<BTreeMap<String, usize>>,
    last_failure_us: Cell<Option<u64>>,
    /// The previous reading of the core's busy time. The next sweep computes the busy share from the difference.
    pub last_busy: Cell<BusyReading>,
    /// The latency of recently acknowledged hooks.
    pub acks: RefCell<RecentLatency>,
    /// Detects a sweep that comes late, which means that the core has stalled.
    pub stalls: StallMeter,
    /// Reports for how long this core really keeps its dedupe keys.
    pub dedupe_window: WindowMonitor,
}

impl CoreObserver {
    /// Creates the observer of `core`. Fails if the core's metric cells are already taken.
    pub fn new(
        registry: &Arc<Registry>,
        core: usize,
        config: &Config,
    ) -> Result<Rc<CoreObserver>, String> {
        let metrics = registry
            .core(core)
            .ok_or_else(|| format!("the metrics of core {core} are taken"))?;
        Ok(Rc::new(CoreObserver {
            metrics: Rc::new(metrics),
            sources: RefCell::new(counted(registry, config)),
            managed: RefCell::default(),
            last_failure_us: Cell::new(None),
            last_busy: Cell::default(),
            acks: RefCell::default(),
            stalls: StallMeter::new(SWEEP, STALL_TOLERANCE),
            dedupe_window: WindowMonitor::default(),
        }))
    }

    /// Replaces the sources on a reload.
    pub fn set_sources(&self, config: &Config) {
        *self.sources.borrow_mut() = counted(self.metrics.registry(), config);
        self.managed.borrow_mut().clear();
    }

    /// Like [`CoreObserver::set_sources`], but returns an iterator that frees one old entry in each step. There can
    /// be tens of thousands, so the caller can yield in between.
    pub fn replace_sources(&self, config: &Config) -> impl Iterator<Item = ()> + use<> {
        let (sources, managed) = (self.sources.take(), self.managed.take());
        self.set_sources(config);
        sources
            .into_iter()
            .map(drop)
            .chain(managed.into_iter().map(drop))
    }

    /// The index under which the managed source `tenant/name` is counted.
    pub fn managed_index(&self, key: &str) -> usize {
        *self
            .managed
            .borrow_mut()
            .entry(key.into())
            .or_insert_with(|| {
                let mut sources = self.sources.borrow_mut();
                let (tenant, name) = key.split_once('/').unwrap_or_default();
                sources.push(Counted {
                    tenant: tenant.into(),
                    name: name.into(),
                    label: self.metrics.registry().source(key),
                    key_missing_site: Site::new(),
                    verify_sites: Arc::default(),
                });
                sources.len() - 1
            })
    }

    /// Records the outcome of a group commit, and how long its write and sync took.
    pub(crate) fn group_settled(&self, outcome: GroupOutcome, micros: u64, now_us: u64) {
        self.metrics.observe(Metric::WalSyncDuration, micros);
        if outcome == GroupOutcome::Fenced {
            self.last_failure_us.set(Some(now_us));
        }
    }

    /// Microseconds since the last failed write or sync.
    pub fn since_failure_us(&self, now_us: u64) -> Option<u64> {
        self.last_failure_us
            .get()
            .map(|at| now_us.saturating_sub(at))
    }
}

fn counted(registry: &Arc<Registry>, config: &Config) -> Vec<Counted> {
    let mut sites = VERIFY_SITES.lock().unwrap_or_else(PoisonError::into_inner);
    let sources = config.sources.iter();
    sources
        .map(|s| Counted {
            tenant: s.tenant.clone(),
            name: s.name.clone(),
            label: registry.source(&s.name),
            key_missing_site: Site::new(),
            verify_sites: Arc::clone(sites.entry(s.name.clone()).or_default()),
        })
        .collect()
}

impl Observer for CoreObserver {
    fn ended(&self, source_index: usize, outcome: IngestOutcome, micros: u64) {
        if let Some(source) = self.sources.borrow().get(source_index) {
            self.metrics.ingest_request(source.label, outcome);
        }
        self.metrics.observe(Metric::IngestDuration, micros);
        if outcome == IngestOutcome::Committed {
            self.acks.borrow_mut().record(micros);
        }
        if outcome == IngestOutcome::Overload {
            self.metrics.inc(Metric::LoadShed);
        }
    }

    fn committed(&self, micros: u64) {
        self.metrics.observe(Metric::WalCommitDuration, micros);
        self.metrics.inc(Metric::CoreHooks);
    }

    fn waited(&self, waits: Waits) {
        let metrics = &self.metrics;
        metrics.ingest_wait(WaitStage::Disk, waits.disk_us);
        metrics.ingest_wait(WaitStage::IntakeLog, waits.intake_log_us);
        metrics.ingest_wait(WaitStage::Other, waits.other_us);
    }

    fn malformed(&self, doubt: MalformedPart) {
        self.metrics.malformed(doubt);
        let reason = doubt.word();
        ankusa_limits::log_limited!(
            info,
            MALFORMED_EVERY,
            reason,
            "a malformed request was refused"
        );
    }

    fn mismatched(&self, source_index: usize) {
        self.metrics.inc(Metric::DedupeMismatches);
        let label = self.sources.borrow().get(source_index).map(|s| s.label);
        let series = label.unwrap_or_default().index();
        self.metrics
            .add_at(Metric::SourceDedupeMismatches, series, 1);
    }

    fn key_missing(&self, source_index: usize, reason: MissingKey) {
        let sources = self.sources.borrow();
        let Some(source) = sources.get(source_index) else {
            return;
        };
        self.metrics.dedupe_key_missing(source.label);
        if let Some(left_out) = source.key_missing_site.admit(KEY_MISSING_EVERY) {
            tracing::warn!(
                left_out,
                tenant = source.tenant.as_str(),
                source = source.name.as_str(),
                %reason,
                "a request has no dedupe key and is treated as a new hook; check the source's dedupe setting"
            );
        }
    }

    fn verify_failed(&self, source_index: usize, reason: Reason) {
        let sources = self.sources.borrow();
        let label = sources.get(source_index).map(|source| source.label);
        self.metrics.verify_failed(label.unwrap_or_default());
        let Some(source) = sources.get(source_index) else {
            return;
        };
        let site = &source.verify_sites[reason as usize];
        if let Some(left_out) = site.admit(VERIFY_FAILED_EVERY) {
            let (tenant, source, reason) = (&source.tenant, &source.name, reason.as_str());
            tracing::warn!(
                left_out,
                tenant,
                source,
                reason,
                "request verification failed"
            );
        }
    }

    fn address_refused(&self, source_index: usize, client: std::net::IpAddr) {
        let sources = self.sources.borrow();
        let Some(source) = sources.get(source_index) else {
            return;
        };
        self.metrics.verify_failed(source.label);
        if let Some(left_out) =
            source.verify_sites[Reason::AddressNotAllowed as usize].admit(VERIFY_FAILED_EVERY)
        {
            let (tenant, source) = (&source.tenant, &source.name);
            let reason = Reason::AddressNotAllowed.as_str();
            tracing::warn!(left_out, tenant, source, reason, %client, "request verification failed");
        }
    }

    fn refused(&self, reason: &'static str) {
        if let Some(reason) = IntakeRefusal::from_word(reason) {
            self.metrics.intake_refused(reason);
        } else if let Some(reason) = RefusedReason::from_word(reason) {
            self.metrics.ingest_refused(reason);
            if reason == RefusedReason::Overload {
                self.metrics.inc(Metric::LoadShed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use ankusa_runtime::metrics::MetricsConfig;

    /// An overload refusal counts as shed load both before and after the source is known.
    #[test]
    fn an_overload_counts_as_shed_load_with_or_without_a_known_source() {
        let registry = Registry::new(MetricsConfig {
            cores: 1,
            sources: vec!["demo".into()],
            sinks: Vec::new(),
            with_intake: false,
        });
        let observer = CoreObserver::new(&registry, 0, &Config::tryout()).unwrap();
        observer.refused("overload");
        observer.ended(0, IngestOutcome::Overload, 1);
        observer.refused("unknown_source");
        let text = registry.render();
        for line in [
            "ankusa_load_shed_total 2",
            "ankusa_ingest_refused_total{reason=\"overload\"} 1",
        ] {
            assert!(text.lines().any(|l| l == line), "{line}\n{text}");
        }
    }
}
