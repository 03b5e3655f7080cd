//! Finds sources that refuse their provider's hooks or receive none, for `status` and the metrics.
//!
//! Collects the request counts of all cores and runs on core 0. Anyone can cause a refusal, so
//! nothing here affects readiness.
//!
//! [`TrafficMonitor`] takes the counts every two seconds, and keeps those of the last hour, the *window*. A request is
//! *marked* if it has something that its source expects, such as a signature. Otherwise it is a *stray*, and probably
//! from a scanner. A *finding* is a cause of refusals that needs an operator.
//!
//! A *gap* is a period in which an event may have been missed. The monitor records the gaps that show only over time,
//! such as a silence or repeated connection failures. A gap is *settled* once an operator has dealt with it.

mod connects;
mod history;
mod silence;
mod unserved;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use ankusa_commit::rows::{self, table};
use ankusa_config::{Config, managed};
use ankusa_cores::ingest::{Counts, Delta, Route, UnservedCounts};
use ankusa_cores::{Core, ask};
use ankusa_ring::lock;
use ankusa_routing::yield_if_due;
use ankusa_runtime::gaps::{Cause, Gap};
use ankusa_runtime::metrics::minutes::{Minute, Minutes};
use ankusa_runtime::metrics::{Metric, RefusalCause, SourceRefusal, TENANT_SERIES_MAX};
use ankusa_runtime::names::SourceId;
use ankusa_wal::{Host, TaskClass};
use futures_util::lock::Mutex;

use super::gaps::{self, settled};
use crate::Health;
use connects::FailedConnects;
use history::{History, UnknownPaths};
use silence::Watches;
use unserved::UnservedHistory;

pub use connects::Run as FailedRun;
pub use history::{Finding, WINDOW_MS};
pub use silence::Silent;

const INTERVAL: Duration = Duration::from_secs(2);
/// The maximum age of a request when its count is collected from a core.
const RECENT_MS: u64 = 2 * INTERVAL.as_millis() as u64;
/// The most rows that one call of `store_times` writes, and the most that it deletes. The next call continues.
const ROWS_MAX: usize = 256;

/// The recent traffic of the node.
#[derive(Debug, Default)]
pub struct Report {
    /// The sources that refused a request.
    pub sources: Vec<SourceReport>,
    /// The requested paths that no source has, those with the most requests first.
    pub unknown_paths: Vec<UnknownPath>,
    /// The dropped requests and failed handshakes of the last hour.
    pub unserved: UnservedCounts,
    /// The causes that keep senders from connecting.
    pub failed_connects: Vec<FailedRun>,
    /// The sources that have received no hook within their `expect_every_ms`.
    pub silent: Vec<Silent>,
    /// The sources that quarantine everything, with the number of requests since their last accepted hook.
    pub quarantining: BTreeMap<SourceId, u64>,
    /// The sources whose hooks still fail, including those that do not exist.
    pub continuing: BTreeSet<SourceId>,
    /// Hooks that all sources accepted in the window.
    pub accepted: u64,
}

/// The recent traffic of a source that has refused requests.
#[derive(Debug)]
pub struct SourceReport {
    /// The tenant and the name of the source.
    pub name: SourceId,
    /// Its requests in the last hour, by outcome.
    pub window: Counts,
    /// The causes of refusals that need an operator. Empty if all are harmless.
    pub findings: Vec<Finding>,
}

/// A path that has received requests, and that no source has.
#[derive(Debug)]
pub struct UnknownPath {
    /// The path as it was requested.
    pub path: String,
    /// The number of requests for it. The count ends an hour after the last one.
    pub requests: u64,
    /// Whether the requests are so many that a provider probably uses a wrong URL.
    pub is_problem: bool,
    /// The node responds 503, because the path may belong to a managed source that it has not read yet.
    pub may_be_unread: bool,
}

/// The traffic history of a node.
pub struct TrafficMonitor {
    core: Rc<Core>,
    health: Health,
    node_id: String,
    /// Whether the last collection found a fault that makes the node refuse hooks.
    had_fault: Cell<bool>,
    /// The recent requests of each source. The lock is held for a whole collection, during which the task yields.
    histories: Mutex<BTreeMap<SourceId, History>>,
    /// The requests of each source by minute, under the key `tenant/source`.
    pub minutes: RefCell<Minutes>,
    unknown_paths: RefCell<UnknownPaths>,
    unserved: RefCell<UnservedHistory>,
    connects: RefCell<FailedConnects>,
    watches: RefCell<Watches>,
    /// The accepted and the refused requests since the start, by tenant.
    tenants: RefCell<BTreeMap<String, [u64; 2]>>,
    /// The gauge series that are not zero.
    raised: RefCell<Vec<(Metric, usize)>>,
}

impl TrafficMonitor {
    /// Starts the tasks that update the metrics, and that store the time of each source's last hook.
    pub fn start(core: &Rc<Core>, health: &Health, node_id: String) -> Rc<TrafficMonitor> {
        let monitor = Rc::new(TrafficMonitor {
            health: health.clone(),
            core: Rc::clone(core),
            node_id,
            had_fault: Cell::new(false),
            histories: Mutex::default(),
            minutes: RefCell::default(),
            unknown_paths: RefCell::default(),
            unserved: RefCell::default(),
            connects: RefCell::default(),
            watches: RefCell::default(),
            tenants: RefCell::default(),
            raised: RefCell::default(),
        });
        let (reporter, writer) = (Rc::clone(&monitor), Rc::clone(&monitor));
        core.host().start(TaskClass::Dispatch, async move {
            while reporter.next_round().await {
                reporter.report().await;
            }
        });
        // A separate task, because a write waits while the disk is stalled.
        core.host().start(TaskClass::Dispatch, async move {
            while writer.next_round().await {
                writer.store_times().await;
            }
        });
        monitor
    }

    async fn next_round(&self) -> bool {
        self.core.host().sleep(INTERVAL).await;
        !self.core.is_stopping()
    }

    /// Collects the counts of all cores, updates the metrics and returns the result.
    pub async fn report(&self) -> Report {
        let mut histories = self.histories.lock().await;
        let (core, mut report) = (&self.core, Report::default());
        // Until the core accepts requests, the managed sources and the stored times may not be loaded.
        let Some(ingest) = core.ingest() else {
            return report;
        };
        let (deltas, new_paths) = self.collect().await;
        report.unserved = self.unserved.borrow().window();
        let config = core.config();
        let (now_ms, wall_ms) = (core.host().steady_ms(), core.host().wall_ms());
        // `ankusa send` does not verify the certificate, so a test hook does not show that senders can connect.
        if deltas.values().any(|own| own.all.accepted > own.all.tests) {
            self.connects.borrow_mut().note_hook();
        }
        report.failed_connects = self.connects.borrow().lasting();
        for run in &report.failed_connects {
            self.add_connect_gap(run, now_ms);
        }
        let missing = lock(&core.gaps().missing).clone();
        core.gaps().invalid().end_if(|name| {
            deltas.get(name).is_some_and(|delta| delta.all.accepted > 0)
                || !config.has_source(&name.tenant, &name.source)
        });
        report
            .continuing
            .extend(core.gaps().invalid().continuing(wall_ms));
        let has_fault = gaps::has_fault(core, &self.health);
        let is_repaired = self.had_fault.replace(has_fault) && !has_fault;
        let subscriber = super::notifications::subscribed(&config).next();
        // `notice_ms` is how long a problem must last to be notified. It exceeds `problem_delay_ms`, because the
        // notifier sees a problem only at the next periodic check of the status.
        let notice_ms = subscriber.map_or(0, |_| config.lifecycle.problem_delay_ms * 4 / 3);
        for (name, delta) in deltas {
            if delta.all.accepted > 0
                && missing.were_in_use
                && missing.sinks_of.contains(&name.source)
                && !config.is_managed(&name.tenant, &name.source)
            {
                self.add_gap(&name, Cause::MissingSink, RECENT_MS, delta.all.accepted);
            }
            self.count(&config, &name, &delta.all);
            // Only a request that is probably the provider's ends a source's silence, so that a scanner cannot hide
            // one. A request that got 503 counts too, because either its hook was stored after all, or it has recorded
            // a gap.
            let unavailable = delta.all.refused(RefusalCause::Unavailable);
            if delta.all.accepted + delta.all.quarantined_plausible + unavailable > 0 {
                self.watches.borrow_mut().record_hook(&name, wall_ms);
            }
            histories
                .entry(name)
                .or_default()
                .record(now_ms, &delta, notice_ms);
            yield_if_due(self.core.host()).await;
        }
        let (mut obsolete, mut ordered) = (Vec::new(), BTreeSet::new());
        for (name, history) in histories.iter_mut() {
            let is_current = history.expire(now_ms);
            if is_repaired {
                history.note_repair(RefusalCause::Unavailable);
            }
            let window = history.window();
            let findings = self.judge(name, history, &window, now_ms);
            let is_failing = findings.iter().any(|found| found.is_ongoing)
                || history.quarantining(&window).is_some();
            if is_failing && config.has_source(&name.tenant, &name.source) {
                report.continuing.insert(name.clone());
            }
            report.accepted += window.accepted;
            report.quarantining.extend(
                history
                    .quarantining(&window)
                    .map(|count| (name.clone(), count)),
            );
            if config.sharing.is_shared
                && history.is_active(now_ms)
                && config
                    .source(&name.tenant, &name.source)
                    .is_some_and(|source| source.is_ordered())
            {
                ordered.insert(name.clone());
            }
            let has_refused = window.refusals().next().is_some() || !findings.is_empty();
            if !is_current || has_refused && !config.has_source(&name.tenant, &name.source) {
                obsolete.push(name.clone());
            } else if has_refused {
                report.sources.push(SourceReport {
                    name: name.clone(),
                    window,
                    findings,
                });
            }
            yield_if_due(self.core.host()).await;
        }
        *lock(&self.health.ordered_sources) = ordered;
        for name in &obsolete {
            histories.remove(name);
        }
        let sources = ingest.sources();
        let has_source = |path: &str| matches!(sources.route(path.as_bytes()), Route::Source(_));
        for (path, requests) in self.unknown_paths.borrow_mut().list(now_ms, has_source) {
            let name = sources.intended(path.as_bytes());
            let mut is_problem = history::is_misdirected(requests, report.accepted);
            // A marked request to an unknown path records its own gap on arrival. Unmarked ones may also be hooks in
            // two cases, so their gap is recorded here: the path is that of a source which this node lacks, or some
            // source has no mark in the request head by which its hooks could be recognized.
            if let Some(&new) = new_paths.get(&path)
                && (missing.sources.contains(&name.source)
                    || is_problem && sources.all.iter().any(|own| !own.marks_heads()))
            {
                self.add_gap(&name, Cause::UnknownSource, RECENT_MS, new);
            }
            if is_problem && report.accepted == 0 {
                report.continuing.insert(name);
            } else if is_problem {
                is_problem = !self.is_settled(&name);
            }
            report.unknown_paths.push(UnknownPath {
                is_problem,
                may_be_unread: sources.may_be_unread(path.as_bytes()),
                path,
                requests,
            });
        }
        let expected = expected(core.host(), &config).await;
        let stored_ms = |name: &SourceId| self.stored_ms(name);
        report.silent = (self.watches.borrow_mut()).check(wall_ms, &expected, stored_ms);
        for silent in &report.silent {
            self.add_gap(&silent.name, Cause::Silence, silent.silent_ms, 0);
        }
        self.set_gauges(&config, &report);
        report
    }

    /// Returns the refusals of a source that need an operator. If the source counts as failing only because of strays,
    /// this also records a gap. They may be the provider's hooks, and only a marked request records a gap on arrival.
    fn judge(
        &self,
        name: &SourceId,
        history: &History,
        window: &Counts,
        now_ms: u64,
    ) -> Vec<Finding> {
        for (cause, period) in history.failing_strays(window) {
            let cause = match cause {
                RefusalCause::TooLarge => Cause::TooLarge,
                RefusalCause::RateLimited => Cause::RateLimited,
                _ => Cause::Verification,
            };
            let on_wall = |at_ms: u64| (self.core.host().wall_ms() + at_ms).saturating_sub(now_ms);
            let gap = Gap::new(
                cause,
                on_wall(period.start).saturating_sub(RECENT_MS)..on_wall(period.end),
            );
            self.core.gaps().record().add(Some(name.as_deref()), gap);
        }
        let mut findings = history.findings(now_ms);
        findings.retain(|found| {
            let is_of_strays = found.requests.is_some() && window.marked(found.cause) == 0;
            found.is_ongoing || is_of_strays || !self.is_settled(name)
        });
        findings
    }

    /// Whether the last gap of a source is recent and settled.
    fn is_settled(&self, name: &SourceId) -> bool {
        let core = &self.core;
        let record = core.gaps().record();
        let gaps = record.of_source(name.as_deref()).iter();
        let last = gaps.max_by_key(|gap| gap.until_ms).copied();
        drop(record);
        last.is_some_and(|last| {
            core.host().wall_ms() < last.until_ms + history::STREAK_MS
                && settled::periods(&settled::covers(core, name, &self.node_id), &last)
                    .iter()
                    .any(|own| own.end >= last.until_ms)
        })
    }

    /// Records a gap for a run of failed connections, if its last failure is recent.
    fn add_connect_gap(&self, run: &FailedRun, now_ms: u64) {
        if now_ms <= run.last_ms + RECENT_MS {
            let on_wall = |at_ms: u64| (self.core.host().wall_ms() + at_ms).saturating_sub(now_ms);
            let period = on_wall(run.first_ms).saturating_sub(RECENT_MS)..on_wall(run.last_ms);
            let gap = Gap::new(Cause::Connection, period);
            self.core.gaps().record().add(None, gap);
        }
    }

    /// Adds a gap that ends now.
    fn add_gap(&self, name: &SourceId, cause: Cause, length_ms: u64, requests: u64) {
        let now_ms = self.core.host().wall_ms();
        let gap = Gap {
            requests,
            ..Gap::new(cause, now_ms.saturating_sub(length_ms)..now_ms)
        };
        self.core.gaps().record().add(Some(name.as_deref()), gap);
    }

    /// The requests of the last hour, for each source that had any.
    pub async fn windows(&self) -> Vec<(SourceId, Counts)> {
        self.report().await;
        let mut windows = Vec::new();
        for (name, history) in self.histories.lock().await.iter() {
            windows.push((name.clone(), history.window()));
            yield_if_due(self.core.host()).await;
        }
        windows.retain(|(_, counts)| counts.requests() > 0);
        windows
    }

    /// Takes the counts of every core that answers, by source and by unknown path.
    async fn collect(&self) -> (BTreeMap<SourceId, Delta>, BTreeMap<String, u64>) {
        let epoch = Instant::now();
        let batches = ask::every_core(&self.core, INTERVAL, move |core| {
            gaps::flush(&core);
            let (ingest, now_us) = (core.ingest(), epoch.elapsed().as_micros() as i64);
            let batch = ingest.as_ref().map(|ingest| ingest.traffic.take(now_us));
            Box::pin(std::future::ready(batch.unwrap_or_default()))
        });
        let mut deltas = BTreeMap::<SourceId, Delta>::new();
        let mut paths = BTreeMap::new();
        for batch in batches.await.into_iter().flatten() {
            let now_ms = self.core.host().steady_ms();
            self.unserved.borrow_mut().record(now_ms, &batch.unserved);
            (self.connects.borrow_mut()).record(now_ms, &batch.connect_failures);
            for (path, requests) in batch.unknown_paths {
                *paths.entry(path.clone()).or_default() += requests;
                (self.unknown_paths.borrow_mut()).record(now_ms, path, requests);
            }
            for (name, delta) in batch.sources {
                deltas.entry(name).or_default().merge(&delta);
                yield_if_due(self.core.host()).await;
            }
        }
        (deltas, paths)
    }

    /// For each tenant, the accepted and the refused requests since the start, in this order.
    pub fn tenant_totals(&self) -> BTreeMap<String, [u64; 2]> {
        self.tenants.borrow().clone()
    }

    fn count(&self, config: &Config, name: &SourceId, counts: &Counts) {
        let sample = Minute {
            accepted: counts.accepted,
            quarantined: counts.quarantined,
            refused: counts.requests() - counts.accepted,
            ..Minute::default()
        };
        let key = format!("{}/{}", name.tenant, name.source);
        (self.minutes.borrow_mut()).record(self.core.host().wall_ms(), key, &sample);
        let mut tenants = self.tenants.borrow_mut();
        if tenants.len() < TENANT_SERIES_MAX || tenants.contains_key(&name.tenant) {
            let [accepted, refused] = tenants.entry(name.tenant.clone()).or_default();
            *accepted += counts.accepted;
            *refused += sample.refused;
        }
        let metrics = self.core.metrics();
        for (refusal, count) in counts.refusals() {
            let series = self.label(config, name) * SourceRefusal::ALL.len() + refusal as usize;
            metrics.add_at(Metric::SourceRefusals, series, count);
        }
    }

    fn set_gauges(&self, config: &Config, report: &Report) {
        let mut gauges = Vec::new();
        for source in &report.sources {
            for finding in &source.findings {
                let first = self.label(config, &source.name) * RefusalCause::ALL.len();
                gauges.push((Metric::SourceRefusing, first + finding.cause as usize));
            }
        }
        let silent = report.silent.iter();
        gauges.extend(silent.map(|s| (Metric::SourceSilent, self.label(config, &s.name))));
        if report.unknown_paths.iter().any(|path| path.is_problem) {
            gauges.push((Metric::UnknownPaths, 0));
        }
        gauges.sort_by_key(|(metric, series)| (*metric as usize, *series));
        gauges.dedup();
        let metrics = self.core.metrics();
        for (metric, series) in self.raised.replace(gauges.clone()) {
            metrics.set_at(metric, series, 0);
        }
        for (metric, series) in gauges {
            metrics.set_at(metric, series, 1);
        }
    }

    fn label(&self, config: &Config, SourceId { tenant, source }: &SourceId) -> usize {
        let registry = self.core.registry();
        match config.source(tenant, source).filter(|s| !s.is_managed()) {
            Some(_) => registry.source(source).index(),
            None => registry.source(&managed::key(tenant, source)).index(),
        }
    }

    fn stored_ms(&self, SourceId { tenant, source }: &SourceId) -> Option<u64> {
        let home = self.core.home().ok()?;
        let (state, key) = (home.store.state(), managed::key(tenant, source));
        let value = state.table(table::LAST_HOOKS).get(key.as_bytes())?;
        Some(u64::from_le_bytes(value.try_into().ok()?))
    }

    /// Stores the time of the last hook of each source with `expect_every_ms`, and deletes the times of all other
    /// sources.
    async fn store_times(&self) {
        let (Ok(home), true) = (self.core.home(), self.core.is_serving()) else {
            return;
        };
        let config = self.core.config();
        let expected = expected(self.core.host(), &config).await;
        let mut batch = rows::Batch::default();
        let due = expected.iter().filter_map(|(name, every_ms)| {
            let stored = self.stored_ms(name);
            Some((
                name,
                self.watches.borrow().to_store(name, *every_ms, stored)?,
            ))
        });
        for (SourceId { tenant, source }, time_ms) in due.take(ROWS_MAX) {
            let key = managed::key(tenant, source);
            batch.put(table::LAST_HOOKS, key, time_ms.to_le_bytes());
        }
        {
            let state = home.store.state();
            let keys = state.table(table::LAST_HOOKS).iter().map(|(key, _)| key);
            let is_watched = |key: &[u8]| {
                let name = str::from_utf8(key).ok().and_then(|key| key.split_once('/'));
                name.is_some_and(|(tenant, name)| {
                    expected.contains_key(&SourceId::owned(tenant, name))
                })
            };
            for key in keys.filter(|key| !is_watched(key)).take(ROWS_MAX) {
                batch.delete(table::LAST_HOOKS, key);
            }
        }
        if batch.bytes() > 0 {
            // The store reports its own faults, and the next round repeats the write.
            let _ = home.commit.write_rows(batch).await;
        }
    }
}

/// The `expect_every_ms` of each source that sets it.
async fn expected(host: &dyn Host, config: &Config) -> BTreeMap<SourceId, u64> {
    let mut expected = BTreeMap::new();
    for source in config.catalog().iter() {
        if let Some(every_ms) = source.as_written().expect_every_ms {
            let id = source.id();
            expected.insert(SourceId::owned(id.tenant, id.source), every_ms);
        }
        yield_if_due(host).await;
    }
    expected
}
