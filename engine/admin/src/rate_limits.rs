//! `/v1/rate-limits` and `/v1/tenants/{tenant}/rate-limit`: shows and changes the limits of tenants.
//!
//! An *override* is a tenant's limit that was set through this API. It is stored, and takes precedence over the
//! configuration file until it is deleted. Runs on the admin core.

use std::rc::Rc;

use ankusa_api as api;
use ankusa_commit::rows::table;
use ankusa_config::rate_limits::{InvalidLimit, RateLimit};
use ankusa_cores::Core;
use ankusa_fleet::overrides;
use ankusa_net::types::StatusCode;
use serde_json::{Map, Value, json};

use super::audit::{self, AuditedAction, Caller, Trail};
use super::input::Query;
use super::reply::{self, Refused, Reply};
use crate::Services;

const OVERRIDES_MAX: usize = 100_000;

/// Lists the tenants that have limits of their own, by name.
pub(crate) async fn list(core: &Core, query: &Query<'_>) -> Result<Reply, Refused> {
    let (limit, after) = (query.limit()?, query.name("cursor")?.unwrap_or_default());
    let names = core.rate_limits().tenants(&after, limit);
    let page = api::RateLimits {
        default: core.config().rate_limits.default,
        tenants: Vec::new(),
        next: names.last().filter(|_| names.len() == limit).cloned(),
    };
    let entries = names.iter().map(|name| entry(core, name));
    let body = reply::fill(core.host(), reply::encode(&page), "tenants", entries).await;
    Ok(reply::json_text(StatusCode::OK, body))
}

/// The limits in effect for a tenant, and its backlog.
pub(crate) fn entry(core: &Core, tenant: &str) -> api::RateLimit {
    let (limits, source) = core.rate_limits().of_tenant(tenant);
    let backlog = core.rate_limits().backlog(tenant).used();
    api::RateLimit {
        limits,
        tenant: tenant.into(),
        source,
        queue: backlog.count,
        queue_bytes: backlog.bytes,
    }
}

/// Replaces a tenant's override with `body`, or deletes it if there is no body.
pub(crate) async fn change(
    core: &Rc<Core>,
    services: &Services,
    trail: &Trail,
    caller: &Caller,
    tenant: &str,
    body: Option<&Map<String, Value>>,
) -> Result<Reply, Refused> {
    let limit = body.map(parse).transpose()?;
    let home = audit::home(core)?;
    let (exists, count) = {
        let state = home.store.state();
        let rows = state.table(table::LIMITS);
        (rows.get(tenant.as_bytes()).is_some(), rows.len())
    };
    if !exists && limit.is_none() {
        return Err(Refused::new(StatusCode::NOT_FOUND, "rate_limit_not_found"));
    }
    if !exists && count >= OVERRIDES_MAX {
        return Err(Refused::new(StatusCode::CONFLICT, "too_many_overrides"));
    }
    let audited = AuditedAction {
        action: limit.map_or("rate_limit.delete", |_| "rate_limit.set"),
        tenant: Some(tenant.into()),
        resource: format!("tenants/{tenant}/rate-limit"),
        before: Some(core.rate_limits().of_tenant(tenant).0.to_json()),
        after: limit.map_or(json!({}), RateLimit::to_json),
    };
    let save = async { Ok(overrides::save(core, &services.membership, tenant, limit).await?) };
    trail.run(core, services, caller, &audited, save).await?;
    Ok(match limit {
        Some(_) => reply::ok(&entry(core, tenant)),
        None => reply::json_text(StatusCode::NO_CONTENT, String::new()),
    })
}

fn parse(body: &Map<String, Value>) -> Result<RateLimit, Refused> {
    let invalid = |key: &str, message: &str| {
        Refused::bad("invalid_rate_limit")
            .with("key", key)
            .with("message", message)
    };
    // An empty body is more likely a mistake than a request to remove every limit.
    if body.is_empty() {
        return Err(invalid(
            "rate",
            "set at least one field; rate: null exempts the tenant",
        ));
    }
    RateLimit::from_json(body).map_err(|error| {
        let (InvalidLimit::Value(key, _) | InvalidLimit::Missing(key, _)) = &error;
        invalid(key, &error.to_string())
    })
}
