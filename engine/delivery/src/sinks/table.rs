//! The configured sinks of one core, which the dispatcher looks up by name.
//!
//! The table is built at startup and on every reload. Attempts in flight keep the sink with which they
//! started. A row whose sink is no longer in the table becomes a dead letter.
//!
//! Runs on a shard core.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_config::resolved::Source;
use ankusa_config::{Compat, Config, RetryConfig, SinkKind};
use ankusa_routing::order::Grouping;
use ankusa_runtime::metrics::SinkLabel;
use ankusa_wal::SinkName;
use thiserror::Error;

use super::auth::Auth;
use super::forbidden::Forbidden;
use super::named::NamedSink;
use super::registry::{self, SinkKey};
use super::shaping::{self, Shaper};
use super::{Sink, SinkContext, SinkError};
use crate::dispatch::{Plan, RetryOptions, RetryPolicy, SinkTable};
use crate::reply::Decider;

/// Added to an HTTP sink's timeout to get the attempt's deadline, so that the sink's timeout fires first.
const GRACE_MS: u64 = 1_000;
/// The first automatic limit of a sink with replies, which have no priority in the handler's own queue.
const INTERACTIVE_CONCURRENCY: u32 = 4;

/// A configured sink could not be built.
#[derive(Debug, Error)]
#[error("sources.{source_name}.sinks {sink_name}: {error}")]
pub struct TableError {
    source_name: String,
    sink_name: String,
    error: SinkError,
}

/// The sinks of a configuration, on one core.
pub struct CoreSinks {
    /// By tenant, source and name.
    plans: HashMap<SinkKey, Plan>,
    config: Arc<Config>,
    context: SinkContext,
    concurrency: u32,
}

impl CoreSinks {
    /// Builds the sinks of `sources` now, and those of managed sources on demand.
    pub fn of(
        config: &Arc<Config>,
        sources: &[Source],
        context: &SinkContext,
        concurrency: u32,
        label: impl Fn(&str) -> SinkLabel,
    ) -> Result<CoreSinks, TableError> {
        context.registry.prune();
        Ok(CoreSinks {
            plans: CoreSinks::plans(config, sources, context, concurrency, label, None)?,
            config: Arc::clone(config),
            context: context.clone(),
            concurrency,
        })
    }

    /// Builds the sinks of a managed source. Dispatch keeps the one it asked for.
    fn managed_plans(&self, source: &Source) -> Option<HashMap<SinkKey, Plan>> {
        let config = &self.config;
        let tenant = &source.tenant;
        let alias =
            (config.compat == Compat::Reference).then(|| format!("{tenant}.{}", source.name));
        let context = SinkContext {
            egress: Rc::new((*source.egress).clone()),
            ..self.context.clone()
        };
        let mut plans = CoreSinks::plans(
            config,
            std::slice::from_ref(source),
            &context,
            self.concurrency,
            |_| SinkLabel::default(),
            alias,
        )
        .inspect_err(|error| tracing::error!(tenant, %error, "cannot use a managed source"))
        .ok()?;
        for sink in &source.sinks {
            let plan = plans.get_mut(&key(tenant, &source.name, &sink.name))?;
            if let SinkKind::Http(_) = sink.kind {
                // The operator may have lowered the limit since the source was stored.
                plan.timeout_ms = plan.timeout_ms.min(config.dispatch.attempt_timeout_ms);
            }
            // The address may have been removed from `egress.brokers` since then, too.
            if config.outbound.unlisted_broker(sink).is_some() {
                plan.paused = true;
                plan.target = Rc::new(Forbidden {
                    health: plan.target.health(),
                });
            }
        }
        Some(plans)
    }

    /// The plan of a sink whose settings are unknown. Without a plan, its hooks would become dead letters.
    fn waiting_plan(&self) -> Plan {
        Plan {
            target: Rc::new(Forbidden { health: None }),
            concurrency: 1,
            retry: retry_policy(&self.config.dispatch.retry),
            timeout_ms: self.config.dispatch.attempt_timeout_ms,
            paused: true,
            label: SinkLabel::default(),
        }
    }

    fn plans(
        config: &Config,
        sources: &[Source],
        context: &SinkContext,
        concurrency: u32,
        label: impl Fn(&str) -> SinkLabel,
        source_alias: Option<String>,
    ) -> Result<HashMap<SinkKey, Plan>, TableError> {
        let mut plans = HashMap::new();
        for sink in sources.iter().flat_map(Source::sinks) {
            let (forward, shaper) = shaping::prepare(config, &sink);
            let rewriter = super::rewrite::Rewriter::new(&sink, &forward);
            let transform = shaper.as_ref().and_then(Shaper::transform);
            let fingerprint = registry::fingerprint(&sink, transform, config);
            let filter = (sink.routing)
                .filter(|(routing, index)| routing.sinks[*index].has_filter())
                .map(|(routing, index)| (Arc::clone(routing), index));
            let (source, sink) = (sink.source, sink.config);
            let fault = |error| TableError {
                source_name: source.name.clone(),
                sink_name: sink.name.clone(),
                error,
            };
            let mut built = Sink::with_rule(forward, source, sink, context).map_err(fault)?;
            let mut pacing = sink.pacing;
            pacing.is_auto |= config.dispatch.has_auto_concurrency
                && pacing.concurrency.is_none()
                && matches!(sink.kind, SinkKind::Http(_));
            let auth = sink.auth.as_ref().map(|auth| {
                let key = key(&source.tenant, &source.name, &sink.name);
                let tokens = context.registry.tokens(key, fingerprint);
                Auth::new(auth, &sink.exchange, config, context, tokens).map_err(fault)
            });
            let auth = auth.transpose()?;
            let handler = sink.handler;
            if let Some(http) = built.http_mut() {
                http.configure(sink.exchange.clone(), config.outbound.proxy.clone());
            }
            let key = key(&source.tenant, &source.name, &sink.name);
            let node_ms = config.dispatch.attempt_timeout_ms;
            let http = match &sink.kind {
                SinkKind::Http(http) => Some(http),
                _ => None,
            };
            let timeout_ms = match http {
                Some(http) => http
                    .timeout_ms
                    .saturating_add(GRACE_MS)
                    .min(node_ms.max(http.timeout_ms)),
                // An offer that nobody takes must expire first, because that uses no attempt.
                None if sink.pull().is_some() => 60_000,
                None => node_ms,
            };
            let auto_share = http
                .filter(|_| pacing.is_auto)
                .map(|http| context.registry.auto_share(&key, http.url.origin()));
            let is_broker = matches!(built, Sink::Broker(_)) && sink.pull().is_none();
            let retry_options = RetryOptions {
                outage_ms: config.dispatch.outage_ms_of(source),
                // A handler that was written for its provider does not expect overlapping attempts.
                timeout_delay_ms: http
                    .filter(|_| handler.expects_provider())
                    .map_or(0, |http| http.timeout_ms),
                handler,
                is_probed: (http.is_some() || is_broker) && !config.dispatch.has_breaker_periods,
                is_broker,
                adds_tries: !config.dispatch.has_breaker_periods,
                waits_if_forbidden: source.is_managed(),
            };
            let concurrency = match &built {
                Sink::Broker(broker) => broker.concurrency(),
                _ if pacing.is_auto && handler.is_interactive => INTERACTIVE_CONCURRENCY,
                _ => pacing.concurrency.unwrap_or(concurrency),
            };
            let plan = Plan {
                target: Rc::new(NamedSink {
                    tenant: source.tenant.clone(),
                    source: source.name.clone(),
                    source_alias: source_alias.clone(),
                    name: sink.name.clone(),
                    decider: Decider::new(source, sink),
                    health: context.registry.health(&key),
                    fingerprint,
                    pacing,
                    auto_share,
                    retry_options,

                    sink: built,
                    filter,
                    shaper,
                    rewriter,
                    auth,
                    host: Rc::clone(&context.host),
                }),
                concurrency,
                retry: retry_policy(&source.retry),
                timeout_ms,
                paused: sink.paused,
                label: label(&sink.name),
            };
            plans.insert(key, plan);
        }
        Ok(plans)
    }
}

impl SinkTable for CoreSinks {
    fn plan(&self, name: &SinkName) -> Option<Plan> {
        let key = [name.tenant.clone(), name.source.clone(), name.name.clone()];
        let managed = || {
            if self.config.managed.is_locked(&name.tenant, &name.source) {
                return Some(self.waiting_plan());
            }
            let source = self.config.source(&name.tenant, &name.source);
            self.managed_plans(&source.filter(Source::is_managed)?)?
                .remove(&key)
        };
        let (mut plan, pauses) = (
            self.plans.get(&key).cloned().or_else(managed)?,
            self.config.managed.pauses(),
        );
        plan.paused =
            pauses.of(name).unwrap_or(plan.paused) || (pauses.is_held() && self.is_on_demand(name));
        Some(plan)
    }

    fn grouping(&self, name: &SinkName) -> Option<Grouping> {
        let routing = self.config.routing_of(&name.tenant, &name.source)?;
        let rules = routing.sequence(&name.name, self.config.archive.enabled)?;
        Some(Grouping { routing, rules })
    }

    fn is_on_demand(&self, name: &SinkName) -> bool {
        self.config.is_managed(&name.tenant, &name.source)
    }
}

fn key(tenant: &str, source: &str, name: &str) -> SinkKey {
    [tenant, source, name].map(|part| part.as_bytes().into())
}

fn retry_policy(config: &RetryConfig) -> RetryPolicy {
    RetryPolicy {
        base_ms: config.base_ms,
        max_ms: config.max_ms,
        attempts_max: config.max_attempts,
        jitter: config.jitter,
    }
}
