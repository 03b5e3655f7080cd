//! Applies the role and the tenant rule of a route to a request. Pure.
//!
//! Each row of the route table names the least role that may call it, and a *tenant rule* for callers that are limited
//! to some tenants. Such a caller is either denied, or must have the tenant in the path, or is *confined*: its tenant
//! is added to the request as a filter.

use std::borrow::Cow;
use std::collections::BTreeSet;

use ankusa_config::access::Role;
use ankusa_net::types::{Request, StatusCode};
use bytes::Bytes;
use serde_json::{Map, Value};

use super::{Principal, forbidden};
use crate::input::{self, Query, invalid};
use crate::reply::{self, Refused};
use crate::routes::{Route, TenantRule};

/// The query keys that need a higher role than their route. `body` returns the content of a hook. The filters `where`,
/// `text` and `field` could be used to guess that content. `reveal` shows a sink's URL, which can contain a secret.
const KEY_ROLES: [(&str, Role); 5] = [
    ("body", Role::Operator),
    ("field", Role::Operator),
    ("where", Role::Operator),
    ("text", Role::Operator),
    ("reveal", Role::Admin),
];
/// The keys of `KEY_ROLES` that are booleans. With the value `false`, they need no higher role.
const FLAGS: [&str; 2] = ["body", "reveal"];
/// The keys of a purge request that are not filters.
const NOT_FILTERS: [&str; 4] = ["all", "cursor", "dry_run", "limit"];

pub(crate) fn require(principal: &Principal, role: Role) -> Result<(), Refused> {
    let reason = || format!("this request needs admin.token or the role {}", role.word());
    match principal.role {
        own if own >= role => Ok(()),
        Role::Viewer => {
            Err(Refused::new(StatusCode::FORBIDDEN, "read_only").with("reason", reason()))
        }
        _ => Err(forbidden(reason())),
    }
}

pub(super) fn foreign_tenant() -> Refused {
    forbidden("this credential does not cover that tenant")
}

/// Checks the caller's role, and whether the route and its path are open to the caller's tenants.
pub(crate) fn check<'a, B>(
    request: &'a Request<B>,
    route: &Route,
    names: &[&str],
) -> Result<&'a Principal, Refused> {
    let principal = Principal::of(request)?;
    require(principal, route.role)?;
    for (key, value) in form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes())
    {
        if let Some((_, role)) = KEY_ROLES
            .iter()
            .find(|(own, _)| *own == key && (value != "false" || !FLAGS.contains(own)))
        {
            require(principal, *role)?;
        }
    }
    match route.tenants {
        TenantRule::Denied if principal.is_limited() => Err(forbidden(
            "this request needs a credential that is not limited to tenants",
        )),
        TenantRule::InPath if !principal.sees_owner(names.first().copied()) => {
            Err(foreign_tenant())
        }
        _ => Ok(principal),
    }
}

/// Like [`check`], and returns the request with a `tenant` filter if the route and the caller need one.
pub(crate) fn confine<'a>(
    request: &'a Request<Bytes>,
    route: &Route,
    names: &[&str],
) -> Result<Cow<'a, Request<Bytes>>, Refused> {
    let principal = check(request, route, names)?;
    let (Some(tenants), TenantRule::Filter) = (&principal.tenants, route.tenants) else {
        return Ok(Cow::Borrowed(request));
    };
    let mut confined = request.clone();
    if route.body().is_empty() {
        let query = Query::parse(request.uri().query().unwrap_or_default(), route.query)?;
        let member = |key: &&str| Some((key.to_string(), query.get(key)?.into()));
        let mut members = route.query.iter().filter_map(member).collect();
        add_tenant(&mut members, route.query, query.flag("all")?, tenants)?;
        let pairs = members
            .iter()
            .filter_map(|(key, value)| Some((key, value.as_str()?)));
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(pairs)
            .finish();
        let target = format!("{}?{query}", request.uri().path());
        *confined.uri_mut() = target.parse().map_err(|_| invalid("tenant"))?;
    } else {
        let content_type = request
            .headers()
            .get("content-type")
            .map(|value| value.as_bytes());
        let mut members = input::object(content_type, request.body(), route.body())?;
        let is_all = members.get("all").map_or(Some(false), Value::as_bool);
        add_tenant(
            &mut members,
            route.body(),
            is_all.ok_or_else(|| invalid("all"))?,
            tenants,
        )?;
        *confined.body_mut() = reply::encode(&members).into();
    }
    Ok(Cow::Owned(confined))
}

fn add_tenant(
    members: &mut Map<String, Value>,
    known: &[&str],
    is_all: bool,
    tenants: &BTreeSet<String>,
) -> Result<(), Refused> {
    if let Some(given) = members.get("tenant") {
        return tenants
            .iter()
            .any(|own| given == own)
            .then_some(())
            .ok_or_else(foreign_tenant);
    }
    let Some(only) = tenants.first().filter(|_| tenants.len() == 1) else {
        let reason = "this credential has several tenants; name one of them";
        return Err(Refused::bad("tenant_required")
            .with("key", "tenant")
            .with("reason", reason));
    };
    // IMPORTANT: a purge needs either a filter or `all=true`, but not both. That is checked before the tenant is added
    // as a filter, because a purge with a forgotten filter would otherwise become valid.
    let has_filter = members
        .keys()
        .any(|key| !NOT_FILTERS.contains(&key.as_str()));
    if known.contains(&"all") && is_all == has_filter {
        return Err(invalid("all"));
    }
    members.shift_remove("all");
    members.insert("tenant".into(), only.as_str().into());
    Ok(())
}
