//! Counts the decisions about acknowledged hooks, for the metrics and for `status`.

use std::cell::OnceCell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ankusa_config::resolved::Source;
use ankusa_config::routing::RoutingConfig;
use ankusa_limits::Site;
use ankusa_runtime::metrics::{CoreMetrics, FilterResult, SourceSinkLabel};
use ankusa_runtime::names::SinkId;
use ankusa_wal::hook::Verification;

use super::Decision;

/// The interval at which a core logs the filter errors of one source.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The filters of one source, on one core.
pub struct Filters {
    pub config: Arc<RoutingConfig>,
    counts: Arc<ankusa_config::counts::SourceCounts>,
    tenant: String,
    source: String,
    labels: OnceCell<Vec<SourceSinkLabel>>,
    error_log: Site,
}

impl Filters {
    /// Returns `None` if every sink of the source receives every hook.
    pub fn of(source: &Source) -> Option<Filters> {
        let routing = source.routing()?;
        routing.has_filters().then(|| Filters {
            config: Arc::clone(routing),
            counts: Arc::clone(&source.counts),
            tenant: source.tenant.clone(),
            source: source.name.clone(),
            labels: OnceCell::new(),
            error_log: Site::new(),
        })
    }

    pub fn count(
        &self,
        decision: &Decision,
        verification: Verification,
        metrics: &CoreMetrics,
        now_ms: u64,
    ) {
        let (tenant, source, sinks) = (&self.tenant, &self.source, &self.config.sinks);
        let labels = self.labels.get_or_init(|| {
            let names = sinks.iter().map(|s| SinkId::owned(tenant, source, &s.name));
            names
                .map(|names| metrics.registry().source_sink(&names))
                .collect()
        });
        for (index, sink) in sinks.iter().enumerate().filter(|(_, s)| s.has_filter()) {
            let counts = &self.counts.sinks[index].filter;
            // An example may be left out, so no core waits for the lock.
            // Notifications quote it, so it never comes from a hook that anyone can have sent.
            let latest = || {
                counts
                    .latest
                    .try_lock()
                    .ok()
                    .filter(|_| verification != Verification::Flagged)
            };
            let (result, count) = if decision.skips(index) {
                if counts.matched.load(Relaxed) == 0
                    && let Some(mut latest) = latest()
                {
                    latest.skipped_type = decision.event().map(String::from);
                }
                (FilterResult::Skipped, &counts.skipped)
            } else if let Some(error) = decision.error(index) {
                if let Some(mut latest) = latest() {
                    latest.error = Some((now_ms, error.to_string()));
                }
                if let Some(left_out) = self.error_log.admit(LOG_INTERVAL) {
                    tracing::warn!(
                        left_out, tenant, source, sink = sink.name, %error,
                        "cannot evaluate a filter; the sink does not get the hook"
                    );
                }
                (FilterResult::Error, &counts.errors)
            } else {
                (FilterResult::Matched, &counts.matched)
            };
            count.fetch_add(1, Relaxed);
            metrics.filter_result(labels[index], result);
        }
    }
}
