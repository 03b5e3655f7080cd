//! What a client needs to edit a managed source: the provider presets, and the effect of a change.
//!
//! A *managed* source is one that is created through the admin API. A *plan* lists the keys that a request would
//! change, and stores nothing. Runs on the admin core.

use ankusa_api::{Provider, ProviderParameter, Providers, SourceChange, SourcePlan};
use ankusa_config::managed::{ManagedSource, form};
use ankusa_config::presets;
use ankusa_cores::Core;
use ankusa_net::types::Request;
use ankusa_runtime::names::SourceId;
use bytes::Bytes;

use super::Admin;
use super::input::Query;
use super::managed;
use super::reply::{self, Refused, Reply};
use super::routes::{Action, Route};

/// `GET /v1/providers`.
pub(super) fn providers(core: &Core) -> Reply {
    let parameter = |(key, secret, description): (&str, bool, &str)| ProviderParameter {
        key: key.into(),
        secret,
        description: description.into(),
    };
    let items = presets().into_iter().map(|preset| Provider {
        name: preset.name.into(),
        parameters: preset.parameters.into_iter().map(parameter).collect(),
        has_event_type: preset.has_event_type,
    });
    reply::ok(&Providers {
        items: items.collect(),
        writable: core.config().managed.is_writable,
        sink_keys: form::sink_keys(),
    })
}

/// `POST /v1/tenants/{t}/sources/{s}/plan`: checks settings like a write, and stores nothing.
pub(super) async fn plan(
    admin: &Admin,
    request: &Request<Bytes>,
    route: &Route,
    names: &[&str],
    query: &Query<'_>,
) -> Result<Reply, Refused> {
    let core = &admin.core;
    if !core.is_serving() {
        return Err(Refused::unavailable("starting"));
    }
    let config = core.config();
    managed::check_writable(&config)?;
    let tenant = names.first().copied().unwrap_or_default();
    let (name, mut settings) = managed::read_body(request, route, names.get(1).copied())?;
    managed::check_revision(&config, query, SourceId::new(tenant, &name))?;
    managed::keep_secrets(&config, query, SourceId::new(tenant, &name), &mut settings)?;
    let action = match config.managed.get(tenant, &name) {
        Some(_) => Action::SourceReplace,
        None => Action::SourceCreate,
    };
    let (change, mut warnings) = managed::plan(core, &config, action, tenant, name, &settings)?;
    let mut peers = Vec::new();
    if admin.affects_sinks(&change, &settings) {
        peers = admin
            .peer_backlogs(request, SourceId::new(tenant, &change.name))
            .await?;
    }
    warnings.extend(
        admin
            .affected_by(&change, &settings, peers)
            .await?
            .warnings(),
    );
    let differences = ManagedSource::differences(change.old.as_deref(), &settings).into_iter();
    let changes = differences.map(|found| SourceChange {
        key: found.key,
        from: found.from,
        to: found.to,
    });
    Ok(reply::ok(&SourcePlan {
        revision: change.old.as_ref().map(|old| old.revision),
        changes: changes.collect(),
        warnings,
    }))
}
