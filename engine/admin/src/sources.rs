//! `/v1/tenants/{t}/sources…`: lists sources and their sinks with each sink's backlog, and pauses, resumes or
//! retries a sink.
//!
//! Runs on the admin core, which queries every core.

use std::cell::LazyCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_api::{Pace, Sink, SinkFailure, Source, SourceUrls, Sources};
use ankusa_config::managed::ManagedSource;
use ankusa_config::{Config, SinkConfig, SinkKind, SourceConfig, redact_expressions, resolved};
use ankusa_cores::{Core, ask};
use ankusa_delivery::dispatch::{BreakerState, LaneState, LastFailure, SinkPace, Symptoms};
use ankusa_net::types::StatusCode;
use ankusa_runtime::names::{SinkId, SourceId};
use ankusa_runtime::states::SinkBreaker;
use ankusa_wal::host::LocalFuture;
use serde_json::{Map, Value, json};

use super::audit::{AuditedAction, Caller, Trail};
use super::input::{Query, invalid};
use super::reply::{self, Refused, Reply};
use crate::Services;

/// The state of a sink on one or more shards.
#[derive(Default)]
pub(super) struct SinkLoad {
    waiting: u64,
    pub in_flight: u64,
    pub is_paused: bool,
    /// The state of the circuit breaker. `None` if no shard has reported one, which counts as closed.
    breaker: Option<SinkBreaker>,
    pub next_probe_at_ms: Option<u64>,
    pub retry_after_until_ms: Option<u64>,
    pub pace: Option<SinkPace>,
    pub symptoms: Option<Symptoms>,
    pub last_failure: Option<LastFailure>,
}

impl SinkLoad {
    pub(super) fn of<D: ankusa_wal::Disk>(
        shard: &ankusa_cores::shard::Shard<D>,
        no: ankusa_wal::SinkNo,
    ) -> SinkLoad {
        let (waiting, in_flight) = shard.dispatch.sink_load(no);
        let state = shard.dispatch.sink_state(no);
        let status = shard.dispatch.sink_status(no);
        SinkLoad {
            waiting: waiting.into(),
            in_flight: in_flight.into(),
            is_paused: matches!(state, LaneState::Live(lane) if lane.paused),
            breaker: Some(match status.breaker {
                BreakerState::Closed => SinkBreaker::Closed,
                BreakerState::HalfOpen | BreakerState::Probing => SinkBreaker::HalfOpen,
                BreakerState::Open { .. } => SinkBreaker::Open,
            }),
            next_probe_at_ms: status.next_probe_at_ms,
            retry_after_until_ms: status.retry_after_until_ms,
            pace: status.pace,
            symptoms: status.symptoms,
            last_failure: status.last_failure,
        }
    }

    pub(super) fn breaker(&self) -> SinkBreaker {
        self.breaker.unwrap_or(SinkBreaker::Closed)
    }

    pub(super) fn pace(&self) -> Option<Pace> {
        let round = |rate: f64| (rate * 10_000.0).round() / 10_000.0;
        self.pace.map(|pace| Pace {
            per_second: round(pace.delivered_per_second),
            arrivals_per_second: round(pace.arrivals_per_second),
            rate_limit: pace.rate_limit().map(round),
            concurrency_limit: pace.concurrency_limit(),
            limited_by: pace.limited_by().map(|limit| limit.word().into()),
            drain_ms: pace.drain_ms(),
            growing_because: pace.bottleneck.map(|limit| limit.describe().into()),
        })
    }

    pub(super) fn failure(&self) -> SinkFailure {
        let last = self.last_failure.as_ref();
        SinkFailure {
            last_failure: last.map(|last| last.cause.to_string()),
            cause: last.map(|last| last.cause),
            last_error: last.and_then(|last| Some(last.error.as_ref()?.to_string())),
            last_failure_at: last.map(|last| last.at_ms),
            last_response: last.and_then(|last| last.response.clone()),
        }
    }

    pub(super) fn add(&mut self, other: SinkLoad) {
        self.waiting += other.waiting;
        self.in_flight += other.in_flight;
        self.is_paused |= other.is_paused;
        self.symptoms = self.symptoms.take().or(other.symptoms);
        self.breaker = self.breaker.max(other.breaker);
        let probes = [self.next_probe_at_ms, other.next_probe_at_ms];
        self.next_probe_at_ms = probes.into_iter().flatten().min();
        self.retry_after_until_ms = self.retry_after_until_ms.max(other.retry_after_until_ms);
        self.pace = self
            .pace
            .into_iter()
            .chain(other.pace)
            .reduce(SinkPace::plus);
        let failures = [self.last_failure.take(), other.last_failure];
        self.last_failure = failures.into_iter().flatten().max_by_key(|last| last.at_ms);
    }
}

/// `GET /v1/tenants/{t}/sources`: a page of managed sources, sorted by name. The first page starts
/// with all sources of the file.
pub(crate) async fn list(
    core: &Rc<Core>,
    tenant: &str,
    query: &Query<'_>,
    is_admin: bool,
) -> Result<Reply, Refused> {
    let config = core.config();
    let (limit, cursor) = (query.limit()?, query.name("cursor")?);
    let mut managed = config
        .managed
        .page(tenant, cursor.as_deref().unwrap_or_default(), limit + 1);
    let next = (managed.len() > limit).then(|| managed[limit - 1].name().into());
    managed.truncate(limit);
    let in_file = |source: &SourceConfig| cursor.is_none() && source.tenant == tenant;
    Ok(page(core, &config, in_file, &managed, next, is_admin).await)
}

/// `GET /v1/sources`: like [`list`], for all tenants or the one in the query. The cursor is `tenant/name`.
pub(super) async fn list_all(
    core: &Rc<Core>,
    query: &Query<'_>,
    is_admin: bool,
) -> Result<Reply, Refused> {
    let config = core.config();
    let (limit, tenant, cursor) = (query.limit()?, query.name("tenant")?, query.get("cursor"));
    let after = cursor.map_or(Some(("", "")), |cursor| cursor.split_once('/'));
    let (_, after) = after.ok_or_else(|| invalid("cursor"))?;
    let mut managed = match &tenant {
        Some(tenant) => config.managed.page(tenant, after, limit + 1),
        None => config
            .managed
            .page_of_all(cursor.unwrap_or_default(), limit + 1),
    };
    let last = managed.get(limit - 1).filter(|_| managed.len() > limit);
    let next = last.map(|last| ankusa_config::managed::key(last.tenant(), last.name()));
    managed.truncate(limit);
    let in_file = |source: &SourceConfig| {
        cursor.is_none() && tenant.as_ref().is_none_or(|own| *own == source.tenant)
    };
    Ok(page(core, &config, in_file, &managed, next, is_admin).await)
}

/// Builds a response that lists the sources of the file that `in_file` selects, followed by those in `managed`.
async fn page(
    core: &Core,
    config: &Config,
    in_file: impl Fn(&SourceConfig) -> bool,
    managed: &[Arc<ManagedSource>],
    next: Option<String>,
    is_admin: bool,
) -> Reply {
    let settings = LazyCell::new(|| config.settings_below("sources."));
    let in_file = config
        .sources
        .iter()
        .filter(|source| in_file(source))
        .map(|source| {
            let sinks = source.sinks.iter().map(|sink| &sink.name[..]).collect();
            let settings = settings[&source.name].clone();
            let names = SourceId::new(source.tenant.as_str(), source.name.as_str());
            source_view(config, names, None, settings, sinks)
        });
    let views = in_file.chain(managed.iter().map(|source| managed_view(config, source)));
    let views = views.map(|view| {
        if is_admin {
            view
        } else {
            without_expressions(view)
        }
    });
    let page = Sources {
        items: Vec::new(),
        next,
    };
    reply::page(core.host(), &page, views).await
}

/// A managed source as the admin API and lifecycle events show it, without secrets.
pub(super) fn managed_view<'a>(config: &Config, source: &'a ManagedSource) -> Source<&'a str> {
    source_view(
        config,
        SourceId::new(source.tenant(), source.name()),
        Some(source.revision),
        source.redacted_settings(),
        source.sink_names().collect(),
    )
}

/// Redacts the expressions in the settings of a source, because they can contain secrets. This is the view for a caller
/// who may not read the content of hooks.
pub(super) fn without_expressions<S: Default>(mut view: Source<S>) -> Source<S> {
    let path = format!("sources.{}", view.source);
    redact_expressions(&path, &mut view.settings);
    for (key, value) in view.definition.iter_mut().flatten() {
        redact_expressions(&format!("{path}.{key}"), value);
    }
    view
}

fn source_view<S: Default>(
    config: &Config,
    SourceId { tenant, source }: SourceId<&str>,
    revision: Option<u64>,
    settings: Value,
    sinks: Vec<S>,
) -> Source<S> {
    Source {
        source: source.into(),
        tenant: tenant.into(),
        sinks,
        managed: revision.is_some(),
        revision,
        ingest_path: format!("{}/{tenant}/{source}", config.http.prefix),
        short_path: config.http.short_path(tenant, source, revision.is_some()),
        settings,
        urls: None,
        definition: None,
        warnings: None,
    }
}

/// `GET /v1/tenants/{t}/sources/{s}`: with its sinks.
pub(super) async fn show(
    core: &Rc<Core>,
    SourceId { tenant, source }: SourceId<&str>,
    query: &Query<'_>,
    is_admin: bool,
) -> Result<Reply, Refused> {
    let reveals = query.flag("reveal")?;
    let source = find(core, tenant, source)?;
    let (config, name) = (core.config(), &source.name);
    let (revision, settings) = match source.managed() {
        Some(managed) => (Some(managed.revision), managed.redacted_settings()),
        None => (None, config.settings_below(&format!("sources.{name}."))),
    };
    let mut sinks = Vec::new();
    for sink in &source.sinks {
        let mut view = sink_view(core, &source, sink).await?;
        view.failure.last_response.take_if(|_| !is_admin);
        if let (SinkKind::Http(http), true) = (&sink.kind, reveals) {
            view.url = Some(http.url.origin() + &http.url.path_and_query);
        }
        sinks.push(view);
    }
    let names = SourceId::new(tenant, name.as_str());
    let mut view = source_view(&config, names, revision, settings, sinks);
    let managed = source.managed();
    view.definition = managed.and_then(|managed| managed.definition().as_object().cloned());
    view.urls = Some(urls(&config, &source));
    if !is_admin {
        view = without_expressions(view);
    }
    Ok(reply::ok(&view))
}

fn urls(config: &Config, source: &resolved::Source) -> SourceUrls {
    let origin = |has_tls: bool, address: SocketAddr| {
        format!("{}://{address}", if has_tls { "https" } else { "http" })
    };
    let (http, tenant, name) = (&config.http, &source.tenant, &source.name);
    let base = origin(http.tls.is_some(), SocketAddr::new(http.ip, http.port));
    let pull = config
        .pull_port()
        .map(|port| origin(port.tls.is_some(), port.address));
    let queue = |sink: &SinkConfig| {
        let origin = sink.pull().and(pull.as_ref())?;
        Some((
            sink.name.clone(),
            format!("{origin}/{tenant}/{name}/{}", sink.name),
        ))
    };
    let path = source.path(http);
    SourceUrls {
        ingest: base + &path,
        public: config.public_url().map(|url| url + &path),
        queues: source.sinks.iter().filter_map(queue).collect(),
    }
}

/// `GET …/sinks/{name}`.
pub(crate) async fn show_sink(
    core: &Rc<Core>,
    names: &[&str],
    is_admin: bool,
) -> Result<Reply, Refused> {
    let (source, sink) = find_sink(core, names)?;
    let mut view = sink_view(core, &source, &sink).await?;
    view.failure.last_response.take_if(|_| !is_admin);
    Ok(reply::ok(&view))
}

/// `PATCH …/sinks/{name}` with `{"paused": bool}`, `{"retry_now": true}` or both.
pub(crate) async fn change_sink(
    core: &Rc<Core>,
    services: &Services,
    trail: &Trail,
    caller: &Caller,
    names: &[&str],
    body: &Map<String, Value>,
) -> Result<Reply, Refused> {
    let (source, sink) = find_sink(core, names)?;
    let flag = |name: &'static str| {
        let value = body
            .get(name)
            .map(|value| value.as_bool().ok_or_else(|| invalid(name)));
        value.transpose()
    };
    let (paused, retry_now) = (flag("paused")?, flag("retry_now")?);
    let action = match (paused, retry_now) {
        (Some(true), _) => "sink.pause",
        (Some(false), _) => "sink.resume",
        (None, Some(true)) => "sink.retry",
        (None, Some(false)) => return Err(invalid("retry_now")),
        (None, None) => return Err(invalid("paused")),
    };
    if paused != Some(true) {
        check_egress(core, &source, &sink)?;
    }
    let before = sink_view(core, &source, &sink).await?;
    let audited = AuditedAction {
        action,
        tenant: Some(source.tenant.clone()),
        resource: format!("sources/{}/sinks/{}", source.name, sink.name),
        before: Some(json!({ "paused": before.paused })),
        after: Value::Object(body.clone()),
    };
    let key = SinkId::owned(&source.tenant, &source.name, &sink.name);
    let (name, is_by_tenant) = (key.join("/"), caller.principal.is_limited());
    let is_locked =
        is_by_tenant && ankusa_fleet::settings::pauses::is_locked(core, &name, sink.paused);
    if is_locked && paused == Some(false) {
        return Err(super::access::forbidden(
            "the node's operator has paused this sink; only a credential that is not limited to tenants can resume it",
        ));
    }
    let task = move |core: Rc<Core>| -> LocalFuture<()> {
        let key = key.clone();
        Box::pin(async move {
            for shard in core.shards().iter() {
                let number = key.number(&shard.store.state());
                if let Some(no) = number {
                    shard.dispatch.sink_state(no);
                    if retry_now == Some(true) {
                        shard.dispatch.retry_now(no);
                    }
                }
            }
        })
    };
    let work = async {
        if let Some(paused) = paused.filter(|_| !is_locked) {
            ankusa_fleet::settings::pauses::set(
                core,
                &services.membership,
                name,
                paused,
                sink.paused,
                is_by_tenant,
            )
            .await?;
        }
        for answer in ask::every_core(core, ask::TIMEOUT, task).await {
            answer?;
        }
        Ok(())
    };
    trail.run(core, services, caller, &audited, work).await?;
    Ok(reply::ok(&sink_view(core, &source, &sink).await?))
}

/// Refuses to resume or retry a sink of a managed source if its broker is no longer allowed by `egress.brokers`.
fn check_egress(core: &Core, source: &resolved::Source, sink: &SinkConfig) -> Result<(), Refused> {
    let config = core.config();
    let Some(address) = config.forbidden_broker(source, sink) else {
        return Ok(());
    };
    let reason =
        format!("{address} is not in egress.brokers; add it and reload, or change the source");
    Err(Refused::new(StatusCode::CONFLICT, "egress_refused").with("reason", reason))
}

fn find(core: &Rc<Core>, tenant: &str, source: &str) -> Result<resolved::Source, Refused> {
    let config = core.config();
    config.source(tenant, source).ok_or_else(|| Refused {
        code: "unknown_source",
        ..Refused::not_found()
    })
}

fn find_sink(core: &Rc<Core>, names: &[&str]) -> Result<(resolved::Source, SinkConfig), Refused> {
    let [tenant, source, sink] = names else {
        return Err(Refused::not_found());
    };
    let source = find(core, tenant, source)?;
    let sink = source.sink(sink).cloned();
    let sink = sink.ok_or_else(|| Refused::new(StatusCode::NOT_FOUND, "unknown_sink"))?;
    Ok((source, sink))
}

async fn sink_view(
    core: &Rc<Core>,
    source: &SourceConfig,
    sink: &SinkConfig,
) -> Result<Sink, Refused> {
    let key = SinkId::owned(&source.tenant, &source.name, &sink.name);
    let task = move |core: Rc<Core>| -> LocalFuture<SinkLoad> {
        let key = key.clone();
        Box::pin(async move { load(&core, &key) })
    };
    let mut all = SinkLoad::default();
    for answer in ask::every_core(core, ask::TIMEOUT, task).await {
        all.add(answer?);
    }
    Ok(Sink {
        tenant: source.tenant.clone(),
        source: source.name.clone(),
        sink: sink.name.clone(),
        kind: type_name(&sink.kind).into(),
        url: None,
        paused: all.is_paused,
        waiting: all.waiting,
        in_flight: all.in_flight,
        breaker: all.breaker().into(),
        next_probe_at: all.next_probe_at_ms,
        retry_after_until: all.retry_after_until_ms,
        pace: all.pace(),
        failure: all.failure(),
    })
}

pub(super) fn type_name(kind: &SinkKind) -> &'static str {
    match kind {
        SinkKind::Http(_) => "http",
        SinkKind::File { .. } => "file",
        SinkKind::Broker(broker) => broker.type_name(),
        SinkKind::Log => "log",
    }
}

fn load(core: &Rc<Core>, key: &SinkId) -> SinkLoad {
    let mut all = SinkLoad::default();
    if let Some(direct) = core.direct()
        && let Some(state) = direct.sink_state(&key.source, &key.sink)
    {
        all.in_flight = state.in_flight.into();
        all.last_failure = state.last_failure;
    }
    for shard in core.shards().iter() {
        let Some(no) = key.number(&shard.store.state()) else {
            continue;
        };
        all.add(SinkLoad::of(shard, no));
    }
    all
}
