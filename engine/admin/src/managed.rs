//! `POST`, `PUT` and `DELETE` below `/v1/tenants/{t}/sources`: changes to managed sources.
//!
//! A *managed* source is created through this API and kept in the store, unlike a source of the configuration file. A
//! source of the file with the same name *hides* it. Each change gives the source a new *revision*, with which a client
//! can detect a concurrent change. Runs on the admin core.

use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use ankusa_api as api;
use ankusa_api::{SourceWarning, to_value};
use ankusa_backup::Trigger;
use ankusa_commit::rows::Batch;
use ankusa_config::Config;
use ankusa_config::managed::{InvalidSource, ManagedSource};
use ankusa_cores::Core;
use ankusa_fleet::managed::{self, Change, ChangeError};
use ankusa_fleet::settings::{pauses, revisions};
use ankusa_health::lifecycle;
use ankusa_net::types::{HeaderValue, Request, StatusCode};
use ankusa_runtime::names::{SinkId, SourceId};
use ankusa_wal::{Host, TaskClass};
use bytes::Bytes;
use futures_channel::oneshot;
use futures_lite::FutureExt;
use serde_json::{Map, Value, json};

use super::Admin;
use super::audit::{self, AuditedAction, Caller, Effect};
use super::input::{self, Query, invalid};
use super::reply::{self, Refused, Reply};
use super::routes::{Action, Route};
use super::source_backlogs::Affected;
use super::sources::{managed_view, without_expressions};

/// The members of a request body.
pub(super) static MEMBERS: LazyLock<Vec<&str>> =
    LazyLock::new(|| [vec!["name"], ankusa_config::managed::keys()].concat());

/// The limit of managed sources on a node.
const SOURCES_MAX: usize = 20_000;
/// The most changed keys that an audit row lists. The limit is needed because the audit trail is kept in memory.
const AUDITED_KEYS_MAX: usize = 50;
/// The timeout of a request, including the wait for earlier changes.
const TIMEOUT: Duration = Duration::from_secs(15);

impl Admin {
    /// Creates, replaces or deletes a source. Concurrent requests wait for each other.
    pub(super) async fn change_source(
        &self,
        request: &Request<Bytes>,
        route: &Route,
        names: &[&str],
        query: &Query<'_>,
    ) -> Result<Reply, Refused> {
        if !self.core.is_serving() {
            return Err(Refused::unavailable("starting"));
        }
        let timeout = async {
            self.core.host().sleep(TIMEOUT).await;
            Err(Refused::unavailable("store_unavailable"))
        };
        self.run_change(request, route, names, query)
            .or(timeout)
            .await
    }

    async fn run_change(
        &self,
        request: &Request<Bytes>,
        route: &Route,
        names: &[&str],
        query: &Query<'_>,
    ) -> Result<Reply, Refused> {
        let core = &self.core;
        let is_forced = match query.get("deliveries") {
            None => false,
            Some("dead_letter") => true,
            Some(_) => return Err(invalid("deliveries")),
        };
        let tenant = names.first().copied().unwrap_or_default();
        // A node that hangs must not delay the changes of other sources, so the other nodes are asked without the lock.
        // The change is then planned again, because its source may have changed meanwhile.
        let mut peers = self.services.membership.shared().is_none().then(Vec::new);
        let (lock, config, settings, change, mut warnings) = loop {
            let lock = Arc::clone(&self.sources_lock).lock_owned().await;
            let config = core.config();
            check_writable(&config)?;
            let (name, mut settings) = read_body(request, route, names.get(1).copied())?;
            check_revision(&config, query, SourceId::new(tenant, &name))?;
            keep_secrets(&config, query, SourceId::new(tenant, &name), &mut settings)?;
            let (change, warnings) = plan(core, &config, route.action, tenant, name, &settings)?;
            if peers.is_some() || !self.affects_sinks(&change, &settings) {
                break (lock, config, settings, change, warnings);
            }
            drop(lock);
            peers = Some(
                self.peer_backlogs(request, SourceId::new(tenant, &change.name))
                    .await?,
            );
        };
        let affected = self
            .affected_by(&change, &settings, peers.unwrap_or_default())
            .await?;
        // A deletion is refused while the source has waiting deliveries, unless it is forced. A hidden source is not
        // checked, because the deliveries under its name belong to the source in the file.
        if let (Some(old), None, false) = (&change.old, &change.new, is_forced)
            && config.is_managed(tenant, &change.name)
        {
            check_peers(&affected)?;
            let counts = managed::deliveries(core, Arc::clone(old)).await;
            let (waiting, in_flight) = counts.map_err(ChangeError::from)?;
            if waiting > 0 {
                return Ok(has_deliveries(waiting, in_flight));
            }
        }
        let effect = effect_of(&change, &settings, &affected);
        warnings.extend(affected.warnings());
        let (batch, mut reply) =
            self.records_and_reply(request, &config, &change, effect, warnings)?;
        // The change runs in its own task, so that it completes if the client disconnects.
        let (done, result) = oneshot::channel();
        let (task_core, services) = (Rc::clone(core), self.services.clone());
        core.host().start(TaskClass::Dispatch, async move {
            let _ = done.send(
                managed::apply(&task_core, &services.membership, change, settings, batch).await,
            );
            services.backups.request_early(Trigger::Admin);
            drop(lock);
        });
        result
            .await
            .map_err(|_| Refused::unavailable("store_unavailable"))??;
        for SourceWarning {
            message: warning, ..
        } in affected.losses()
        {
            tracing::warn!("{}", config.in_commands(&warning));
            // The warnings are also sent as headers, because the response to a deletion has no body.
            if let Ok(warning) = HeaderValue::from_str(&warning) {
                reply.headers_mut().append("x-ankusa-warning", warning);
            }
        }
        Ok(reply)
    }

    /// The audit record and lifecycle event of a change, and the response if it succeeds.
    fn records_and_reply(
        &self,
        request: &Request<Bytes>,
        config: &Config,
        change: &Change,
        effect: Effect,
        warnings: Vec<SourceWarning>,
    ) -> Result<(Batch, Reply), Refused> {
        let core = &self.core;
        let (action, verb, status, source) = match (&change.old, &change.new) {
            (None, Some(new)) => ("source.create", "created", StatusCode::CREATED, new),
            (Some(_), Some(new)) => ("source.update", "updated", StatusCode::OK, new),
            (Some(old), None) => ("source.delete", "deleted", StatusCode::NO_CONTENT, old),
            (None, None) => return Err(Refused::not_found()),
        };
        let caller = Caller::of(request, core.host().random())?;
        let summary = |source: &Arc<ManagedSource>| json!({ "revision": source.revision, "sinks": source.sink_names().collect::<Vec<_>>() });
        let audited = AuditedAction {
            action,
            tenant: Some(change.tenant.clone()),
            resource: format!("sources/{}", change.name),
            before: change.old.as_ref().map(summary),
            after: change.new.as_ref().map_or_else(|| json!({}), summary),
        };
        let (home, mut view) = (audit::home(core)?, managed_view(config, source));
        let event = lifecycle::source_event(
            core.host(),
            config,
            &home.store.state(),
            verb,
            &caller.principal.actor,
            &to_value(without_expressions(managed_view(config, source))),
        )
        .map_err(|full| {
            Refused::unavailable("lifecycle_backlog").with("message", full.to_string())
        })?;
        let mut batch = Batch::default();
        batch.record(self.trail.success_record(core, &caller, &audited, effect)?);
        if let Some(event) = event {
            batch.record(event);
        }
        view.warnings = Some(warnings);
        let mut reply = match status {
            StatusCode::NO_CONTENT => reply::json_text(status, String::new()),
            _ => reply::json_with(status, &view),
        };
        let location = format!("/v1/tenants/{}/{}", change.tenant, audited.resource);
        if let (StatusCode::CREATED, Ok(location)) = (status, HeaderValue::from_str(&location)) {
            reply.headers_mut().insert("location", location);
        }
        Ok((batch, reply))
    }
}

fn effect_of(change: &Change, settings: &Value, affected: &Affected) -> Effect {
    let updated = change.old.as_deref().filter(|_| change.new.is_some());
    let changed_keys = updated.map(|old| {
        let differences = ManagedSource::differences(Some(old), settings).into_iter();
        Vec::from_iter(differences.take(AUDITED_KEYS_MAX).map(|found| found.key))
    });
    let waiting = affected.stopped();
    Effect {
        changed_keys,
        affected: (waiting > 0 || change.new.is_none()).then_some(waiting),
        uncounted_nodes: Some(affected.uncounted.clone()).filter(|nodes| !nodes.is_empty()),
        ..Effect::default()
    }
}

/// Refuses to delete a source for which another node has waiting deliveries, or may have.
fn check_peers(affected: &Affected) -> Result<(), Refused> {
    let (node, why) = match (affected.waiting_on.first(), affected.uncounted.first()) {
        (Some(node), _) => (node, "has waiting deliveries"),
        (None, Some(node)) => (node, "does not answer and may have waiting deliveries"),
        (None, None) => return Ok(()),
    };
    let message = format!("node {node} {why}; wait, or add ?deliveries=dead_letter");
    Err(conflict("source_has_deliveries", message))
}

/// Warns of each sink that has `paused: false` in `settings`, but stays paused because it was paused over the admin
/// API.
fn pause_warnings(
    config: &Config,
    old: &ManagedSource,
    new: &ManagedSource,
    settings: &Value,
) -> Vec<SourceWarning> {
    let sinks = new.sinks().iter().enumerate();
    let paused = sinks.filter(|(index, sink)| {
        let is_set = !settings["sinks"][*index]["paused"].is_null();
        is_set && !sink.paused && pauses::outlasts_setting(config, old, &sink.name)
    });
    Vec::from_iter(paused.map(|(index, sink)| {
        let key = format!("sinks[{index}].paused");
        let options = SinkId::new(new.tenant(), new.name(), sink.name.as_str()).name_options();
        let message = format!(
            "{key}: the sink stays paused, because a pause over the admin API overrides this setting. Run `ankusa sink resume {options}`"
        );
        SourceWarning { key, message }
    }))
}

pub(super) fn check_writable(config: &Config) -> Result<(), Refused> {
    let message = "set source_store.type: persistent to manage sources over the API";
    match config.managed.is_writable {
        true => Ok(()),
        false => Err(conflict("source_store_read_only", message)),
    }
}

/// With `revision=N`, refuses a change that was prepared for another revision.
pub(super) fn check_revision(
    config: &Config,
    query: &Query<'_>,
    id: SourceId<&str>,
) -> Result<(), Refused> {
    let Some(text) = query.get("revision") else {
        return Ok(());
    };
    let expected: u64 = text.parse().map_err(|_| invalid("revision"))?;
    match config.managed.get(id.tenant, id.source) {
        Some(old) if old.revision == expected => Ok(()),
        _ => Err(conflict(
            "revision_changed",
            "read the source again, and repeat the change",
        )),
    }
}

/// With `keep_secrets=true`, replaces redacted values in `settings` by the stored ones.
pub(super) fn keep_secrets(
    config: &Config,
    query: &Query<'_>,
    SourceId { tenant, source }: SourceId<&str>,
    settings: &mut Value,
) -> Result<(), Refused> {
    if query.flag("keep_secrets")?
        && let Some(old) = config.managed.get(tenant, source)
    {
        old.keep_secrets(settings);
    }
    Ok(())
}

/// The name and the settings of the source in a request.
pub(super) fn read_body(
    request: &Request<Bytes>,
    route: &Route,
    name_in_path: Option<&str>,
) -> Result<(String, Value), Refused> {
    let content_type = request
        .headers()
        .get("content-type")
        .map(HeaderValue::as_bytes);
    let mut body = match route.action {
        Action::SourceDelete if request.body().is_empty() => Map::new(),
        Action::SourceDelete => return Err(Refused::bad("unexpected_body")),
        _ => input::object(content_type, request.body(), route.body())?,
    };
    let name = match (input::name_of(&body, "name"), name_in_path) {
        (Ok(Some(name)), path) if path.is_none_or(|path| path == name) => Ok(name),
        (Ok(None), Some(path)) => Ok(path.to_owned()),
        (_, Some(_)) => Err("must equal the name in the path"),
        (_, None) => Err("must have 1 to 64 letters, digits, _ or -"),
    };
    body.shift_remove("name");
    Ok((
        name.map_err(|reason| InvalidSource::new("name", reason))?,
        Value::Object(body),
    ))
}

/// Validates a request to create, replace or delete a source. Returns the change, and the warnings about the new
/// settings. Nothing is stored.
pub(super) fn plan(
    core: &Core,
    config: &Config,
    action: Action,
    tenant: &str,
    name: String,
    settings: &Value,
) -> Result<(Change, Vec<SourceWarning>), Refused> {
    const IN_FILE: &str = "a source in the configuration file has this path";
    let old = config.managed.get(tenant, &name);
    let is_in_file = config.file_has_path(tenant, &name);
    match (action, old.is_some()) {
        (Action::SourceCreate, true) => {
            Err(conflict("source_exists", "use PUT to replace the source"))
        }
        (Action::SourceCreate, _) if is_in_file => Err(conflict("source_exists", IN_FILE)),
        (Action::SourceCreate, _) if config.managed.count() >= SOURCES_MAX => Err(conflict(
            "too_many_sources",
            format!("the limit is {SOURCES_MAX} managed sources"),
        )),
        (Action::SourceCreate, _) | (Action::SourceDelete, true) => Ok(()),
        _ if is_in_file => Err(conflict("source_store_read_only", IN_FILE)),
        (_, true) => Ok(()),
        (_, false) => Err(Refused::new(StatusCode::NOT_FOUND, "unknown_source")),
    }?;
    let (mut new, mut warnings) = (None, Vec::new());
    if action != Action::SourceDelete {
        let revision = old.as_ref().map_or_else(
            || revisions::first(core, tenant, &name),
            |old| old.revision + 1,
        );
        let (source, findings) = ManagedSource::read(tenant, &name, revision, settings)?;
        if let Some(fault) = findings
            .placeholders()
            .chain(findings.new_fault(old.as_deref()))
            .next()
        {
            return Err(fault.into());
        }
        source.check_deciders(old.as_deref())?;
        let source = Arc::new(source);
        managed::validate(&source, config)?;
        let found = findings.warnings(&source, config).into_iter();
        warnings.extend(found.map(|(key, message)| SourceWarning { key, message }));
        if let Some(old) = &old {
            warnings.extend(pause_warnings(config, old, &source, settings));
        }
        new = Some(source);
    }
    let change = Change {
        tenant: tenant.into(),
        name,
        old,
        new,
    };
    Ok((change, warnings))
}

fn conflict(code: &'static str, message: impl Into<String>) -> Refused {
    Refused::new(StatusCode::CONFLICT, code).with("message", message)
}

fn has_deliveries(waiting: u64, in_flight: u64) -> Reply {
    let body = api::Error {
        message: Some("wait for the deliveries, or add ?deliveries=dead_letter".into()),
        pending: Some(waiting.saturating_sub(in_flight)),
        inflight: Some(in_flight),
        ..api::Error::new("source_has_deliveries", None)
    };
    reply::json_with(StatusCode::CONFLICT, &body)
}

impl From<InvalidSource> for Refused {
    fn from(fault: InvalidSource) -> Refused {
        Refused::bad("invalid_source")
            .with("key", &fault.key)
            .with("message", fault.to_string())
    }
}

impl From<ChangeError> for Refused {
    fn from(error: ChangeError) -> Refused {
        match error {
            ChangeError::TooManySinks(error) => conflict("too_many_sinks", error.to_string()),
            ChangeError::Settings(error) => error.into(),
            ChangeError::Core(error) => error.into(),
        }
    }
}
