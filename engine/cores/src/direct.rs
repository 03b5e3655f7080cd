//! `wal.type: none`: delivers a hook to the sinks that want it while the request waits.
//!
//! Each sink gets one attempt. The node does not retry, and does not pause a failing sink. Unless every sink confirms
//! the hook, the request gets 503, and it is the provider that retries. The attempts run in their own task, so that the
//! *claim*, which reserves the hook's dedupe key, is kept or freed even if the client disconnects. Each core has one
//! instance.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use ankusa_commit::group::{Item, NotTaken, StoredState, Verdict};
use ankusa_config::Config;
use ankusa_delivery::dispatch::{
    AttemptCause, AttemptOutcome, LastFailure, Limits, Parsed, Plan, Report, SinkTable,
};
use ankusa_limits::budget::{Amount, Budgets, Lease, Resource};
use ankusa_limits::log_limited;
use ankusa_routing::{Decision, Filters, Request};
use ankusa_runtime::hasher::Hasher;
use ankusa_runtime::metrics::{CoreMetrics, SourceSinkLabel};
use ankusa_runtime::names::SinkId;
use ankusa_wal::format::envelope;
use ankusa_wal::{Envelope, Host, Seq, SinkName, SinkNo, TaskClass};
use futures_lite::FutureExt;
use futures_util::future::join_all;

use crate::ingest::DirectDelivery;

/// Minimum time between two log lines about failed deliveries.
const LOG_INTERVAL: Duration = Duration::from_secs(1);
/// The sequence number of a hook that is not stored, and so has no place in a shard.
const NO_SEQ: Seq = Seq(0);

/// Delivers the hooks of one core under `wal.type: none`, in place of a shard.
pub struct Direct {
    host: Rc<dyn Host>,
    hasher: Option<Rc<Hasher>>,
    metrics: Rc<CoreMetrics>,
    settings: RefCell<Settings>,
    in_flight: RefCell<Lease>,
}

#[derive(Default)]
struct Settings {
    /// The sinks and filters of each source, by the source's name.
    sinks: HashMap<Box<[u8]>, Rc<DirectSource>>,
    timeout_us: u64,
}

struct DirectSource {
    sinks: Vec<DirectSink>,
    filters: Option<Filters>,
}

struct DirectSink {
    tenant: String,
    source: String,
    name: String,
    plan: Plan,
    label: SourceSinkLabel,
    state: RefCell<SinkState>,
}

/// One core's view of a sink since the last reload.
#[derive(Clone, Default)]
pub struct SinkState {
    pub in_flight: u32,
    pub last_failure: Option<LastFailure>,
}

impl Direct {
    /// Creates the instance of one core. It refuses hooks until [`Direct::configure`] is called.
    pub fn new(
        host: Rc<dyn Host>,
        hasher: Option<Rc<Hasher>>,
        metrics: Rc<CoreMetrics>,
        budgets: &Budgets,
    ) -> Direct {
        Direct {
            host,
            hasher,
            metrics,
            settings: RefCell::default(),
            in_flight: RefCell::new(Lease::new(budgets.get(Resource::Deliveries))),
        }
    }

    /// Replaces the sinks and limits. Deliveries in progress keep the old sinks.
    pub fn configure(&self, config: &Config, (table, limits): (Rc<dyn SinkTable>, Limits)) {
        let sinks = config.catalog().in_file.iter().filter_map(|source| {
            let sinks = source.sinks.iter().map(|sink| {
                let plan = table.plan(&SinkName {
                    sink: SinkNo(0),
                    tenant: source.tenant.as_bytes().into(),
                    source: source.name.as_bytes().into(),
                    name: sink.name.as_bytes().into(),
                })?;
                let names = SinkId::owned(&source.tenant, &source.name, &sink.name);
                Some(DirectSink {
                    label: self.metrics.registry().source_sink(&names),
                    tenant: source.tenant.clone(),
                    source: source.name.clone(),
                    name: sink.name.clone(),
                    plan,
                    state: RefCell::default(),
                })
            });
            let direct = DirectSource {
                sinks: sinks.collect::<Option<_>>()?,
                filters: Filters::of(source),
            };
            Some((source.name.as_bytes().into(), Rc::new(direct)))
        });
        let limit = Amount::new(limits.inflight_max.into(), limits.inflight_bytes_max);
        self.in_flight.borrow().budget().set_limit(limit);
        *self.settings.borrow_mut() = Settings {
            sinks: sinks.collect(),
            timeout_us: config.wal.publish_timeout_ms * 1000,
        };
    }

    /// The attempts in flight and the last failure of a sink on this core. `None` if there is no such sink.
    pub fn sink_state(&self, source: &str, sink: &str) -> Option<SinkState> {
        let settings = self.settings.borrow();
        let sinks = &settings.sinks.get(source.as_bytes())?.sinks;
        Some(
            sinks
                .iter()
                .find(|s| s.name == sink)?
                .state
                .borrow()
                .clone(),
        )
    }

    async fn select(&self, filters: &Filters, envelope: &[u8]) -> Decision {
        let Ok(hook) = Envelope::parse(envelope) else {
            return Decision::default();
        };
        let pause = || ankusa_routing::yield_if_due(&*self.host);
        let request = Request::stored(&hook).on(Some(&*self.host));
        let mut reading = ankusa_routing::Reading::new(&filters.config, request);
        reading.select(pause).await
    }

    /// Delivers the hook to one sink. Returns whether the sink confirmed it before the deadline.
    async fn attempt(&self, sink: &DirectSink, envelope: &[u8], deadline_us: u64) -> bool {
        let began_us = self.host.mono_us();
        let timeout = async {
            self.host
                .sleep(Duration::from_micros(deadline_us.saturating_sub(began_us)))
                .await;
            AttemptOutcome::retry(AttemptCause::Timeout)
        };
        sink.state.borrow_mut().in_flight += 1;
        let (mut stored, mut report) = (Parsed::new(envelope), Report::default());
        stored.hasher = self.hasher.as_ref();
        let outcome = sink
            .plan
            .attempt(&stored, None, &mut report)
            .or(timeout)
            .await;
        sink.state.borrow_mut().in_flight -= 1;
        let result = outcome.metric_result();
        self.metrics.delivery(sink.plan.label, result);
        if report.is_skipped {
            self.metrics.row_skipped(sink.label);
        }
        let took_us = self.host.mono_us().saturating_sub(began_us);
        self.metrics.sink_attempt(sink.label, result, took_us);
        let Some(cause) = outcome.cause() else {
            if let Ok(hook) = &stored.hook {
                let latency_ms = self.host.wall_ms().saturating_sub(hook.received_at_ms);
                self.metrics.delivery_latency(sink.label, latency_ms);
            }
            return true;
        };
        let (response, error) = (report.excerpt(), report.error);
        log_limited!(
            warn, LOG_INTERVAL, tenant = sink.tenant, source = sink.source, sink = sink.name,
            %cause, error,
            "a sink did not confirm a hook; the request gets 503"
        );
        let at_ms = self.host.wall_ms();
        sink.state.borrow_mut().last_failure = Some(LastFailure {
            at_ms,
            cause,
            error,
            response,
        });
        false
    }
}

impl DirectDelivery for Direct {
    fn submit(self: Rc<Self>, item: Rc<dyn Item>, since_us: u64) -> Result<(), NotTaken> {
        let settings = self.settings.borrow();
        let (mut hook, mut source) = (Vec::new(), None);
        item.draft(&mut |draft| {
            source = settings.sinks.get(draft.source).cloned();
            hook.resize(envelope::encoded_len(draft), 0);
            envelope::encode(draft, NO_SEQ, &mut hook);
        });
        // A reload may have removed the source while the request was read.
        let source: Rc<DirectSource> = source.ok_or(NotTaken::Queue)?;
        let sinks = &source.sinks;
        let (bytes, deadline_us) = (hook.len() * sinks.len(), since_us + settings.timeout_us);
        let load = Amount::new(sinks.len() as u64, bytes as u64);
        if !self.in_flight.borrow_mut().take(load) {
            return Err(NotTaken::Queue);
        }
        let direct = Rc::clone(&self);
        let task = async move {
            let decision = match &source.filters {
                Some(filters) => Box::pin(direct.select(filters, &hook)).await,
                None => Decision::default(),
            };
            let attempts = decision
                .skipped()
                .keep(&source.sinks)
                .map(|sink| direct.attempt(sink, &hook, deadline_us));
            let confirmed = join_all(attempts).await;
            direct.in_flight.borrow_mut().give(load);
            let is_confirmed = !confirmed.contains(&false);
            // The filters' results are normally counted only for a confirmed hook. If a filter has failed with an
            // error, the hook is always refused, so count that result too. Otherwise `status` could not show the error.
            if let Some(filters) = &source.filters
                && (is_confirmed || decision.has_errors())
                && let Ok(stored) = Envelope::parse(&hook)
            {
                let now_ms = direct.host.wall_ms();
                filters.count(&decision, stored.verification, &direct.metrics, now_ms);
            }
            match is_confirmed {
                true => item.settle(NO_SEQ, Verdict::Committed, StoredState::Complete),
                false => item.settle(NO_SEQ, Verdict::StoreUnavailable, StoredState::Nothing),
            }
        };
        self.host.spawn(TaskClass::Ingest, Box::pin(task));
        Ok(())
    }
}
