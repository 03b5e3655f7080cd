//! Lets one node answer an admin request for its whole fleet. Runs on the admin core.
//!
//! A *fleet* is the nodes that share a backup store, and the other nodes are this one's *peers*. The *scope* of a
//! request is this node, one named node (`node=ID`), or all nodes (`scope=fleet`). This file finds the scope and routes
//! the request: [`ask`] sends it to the nodes, and [`merge`] combines their answers. A change of settings is made on
//! one node only, which then waits for its peers to apply it.

mod ask;
pub(super) mod backlogs;
mod erase;
mod events;
mod merge;
pub(super) mod nodes;
mod pages;
pub(super) mod peer;
pub(super) mod problems;
mod report;
#[cfg(test)]
mod tests;
mod totals;

#[cfg(test)]
pub(super) use merge::rule;

use std::collections::BTreeMap;

use ankusa_delivery::ReplayId;
use ankusa_fleet::settings::SettingsError;
use ankusa_fleet::settings::pauses::PauseError;
use ankusa_fleet::{Fleet, peers};
use ankusa_net::types::{HeaderValue, Request, StatusCode};
use ankusa_wal::Host;
use bytes::Bytes;
use serde_json::{Map, Value, json};

use self::ask::{Asker, Question};
use self::merge::Rule;
use super::Admin;
use super::access::rules;
use super::input::{self, Query, invalid};
use super::reply::{self, Refused, Reply};
use super::routes::{self, Action, Route};
use crate::Services;

/// With the value `fleet`, this header has the effect of `scope=fleet`. Unlike that key, it is ignored by the routes
/// and the older releases that cannot answer for a fleet, so a client can always send it.
const SCOPE_HEADER: &str = "x-ankusa-scope";

/// Which nodes a request is for.
#[derive(Debug, PartialEq, Eq)]
enum Scope {
    Own,
    Fleet,
    Node(String),
}

/// Parses a query, and returns its scope and its other keys. `prefers_fleet` makes the fleet the default scope.
/// `rule` is `None` if the route cannot merge answers, and then `scope=fleet` is refused.
fn split_scope(
    query: &str,
    prefers_fleet: bool,
    rule: Option<Rule>,
) -> Result<(Scope, BTreeMap<String, String>), Refused> {
    let mut pairs = BTreeMap::new();
    for (key, value) in form_urlencoded::parse(query.as_bytes()) {
        if pairs.insert(key.to_string(), value.to_string()).is_some() {
            return Err(Refused::bad("repeated_key").with("key", &*key));
        }
    }
    let scope = match (pairs.remove("scope").as_deref(), pairs.remove("node")) {
        (None | Some("node"), Some(node)) if ankusa_fleet::is_node_id(&node) => Scope::Node(node),
        (None | Some("node"), Some(_)) => return Err(invalid("node")),
        (Some("fleet"), None) if rule.is_some() => Scope::Fleet,
        (None, None) if prefers_fleet && rule.is_some() => Scope::Fleet,
        (None | Some("node"), None) => Scope::Own,
        (Some(_), _) => return Err(invalid("scope")),
    };
    Ok((scope, pairs))
}

impl Admin {
    /// Answers a request for the nodes in its scope.
    pub(super) async fn respond(&self, request: &Request<Bytes>) -> Result<Reply, Refused> {
        let (route, names) = routes::find(request.method().as_str(), request.uri().path())?;
        let principal = rules::check(request, route, &names)?;
        if route.action == Action::Erase
            && let Some(body) = read_body(request, route).ok().filter(erase::is_selection)
        {
            return Box::pin(self.erase_selection(request, body)).await;
        }
        if route.action == Action::Settle {
            return Box::pin(self.settle(request, route)).await;
        }
        let completed = with_replay_defaults(request, route);
        let request = completed.as_ref().unwrap_or(request);
        let (query, shared) = (
            request.uri().query().unwrap_or_default(),
            self.services.membership.shared(),
        );
        let is_scope = |(key, _): (_, _)| key == "scope" || key == "node";
        if shared.is_none() && !form_urlencoded::parse(query.as_bytes()).any(is_scope) {
            return self.respond_here(request).await;
        }
        let header = request.headers().get(SCOPE_HEADER);
        let prefers_fleet = header.is_some_and(|value| value == "fleet");
        let (scope, query) = split_scope(query, prefers_fleet, merge::rule(route.action))?;
        let mut question = Question {
            method: route.method,
            path: request.uri().path().into(),
            query,
            body: request.body().clone(),
            job: None,
        };
        let own_id = self.core.config().store_prefix();
        let is_own = |scope: &Scope| !matches!(scope, Scope::Node(id) if *id != own_id);
        let Some(fleet) = shared else {
            return match is_own(&scope) {
                true => self.respond_here(&question.to_request(request)).await,
                false => Err(unknown_node()),
            };
        };
        let mut asker = Asker {
            admin: self,
            fleet,
            request,
            principal,
            knows_peers: false,
            reads_history: false,
        };
        if scope != Scope::Own {
            asker.find_peers().await;
        }
        if scope == Scope::Own || (scope != Scope::Fleet && is_own(&scope)) {
            return asker.here(route, &question).await;
        }
        // This node sends the body to its peers as JSON, whatever the caller declared. It must therefore check the
        // caller's content type itself.
        let body = read_body(request, route)?;
        // Each node adds the tenant filter itself. This check refuses a tenant that the caller may not see before
        // any node is asked.
        rules::confine(&question.to_request(request), route, &names)?;
        asker.reads_history = ask::reads_history(route.action, &body);
        if let Scope::Node(id) = scope {
            return asker.forward(&id, &question).await;
        }
        Query::parse(&question.query_text(), route.query)?;
        match route.action {
            // Every node reads the same archive, so this node alone answers a replay or a search of the archive.
            Action::ReplayStart if body.get("kind").is_some_and(|kind| kind == "archive") => {
                return asker.here(route, &question).await;
            }
            Action::Events
                if question
                    .query
                    .get("archived")
                    .is_some_and(|flag| flag == "true") =>
            {
                return asker.here(route, &question).await;
            }
            Action::ReplayStart => {
                let host = self.core.host();
                question.job = Some(ReplayId::mint(host.wall_ms(), host.random()));
            }
            // A pause is a setting, and the nodes of a fleet share their settings, so it is made on this node only. If
            // the request also has `retry_now`, that part is sent to every node.
            Action::SinkChange if body.contains_key("paused") => {
                let reply = asker.here(route, &question).await?;
                if body.get("retry_now") != Some(&true.into()) {
                    return Ok(reply);
                }
                question.body = json!({ "retry_now": true }).to_string().into();
            }
            _ => {}
        }
        asker.everywhere(route, question, body).await
    }
}

/// Adds `skip_decisions: true` to a client's request to start a replay. Returns `None` if the request sets that member,
/// names hooks by id, or releases from quarantine. A *decision* is a delivery for which the sink's reply is passed on
/// to the provider.
///
/// The default is added here and not where the job is created, because a stored job or a peer's request that lacks the
/// member must still include decisions.
fn with_replay_defaults(request: &Request<Bytes>, route: &Route) -> Option<Request<Bytes>> {
    (route.action == Action::ReplayStart).then_some(())?;
    let mut body = read_body(request, route).ok()?;
    let is_decided = ["skip_decisions", "id", "ids"]
        .iter()
        .any(|key| body.contains_key(*key));
    (!is_decided && body.get("kind")? != "quarantine").then_some(())?;
    body.insert("skip_decisions".into(), true.into());
    Some(
        request
            .clone()
            .map(|_| Value::Object(body).to_string().into()),
    )
}

fn read_body(request: &Request<Bytes>, route: &Route) -> Result<Map<String, Value>, Refused> {
    let content_type = request.headers().get("content-type");
    match route.body() {
        [] => Ok(Map::new()),
        known => input::object(content_type.map(|v| v.as_bytes()), request.body(), known),
    }
}

fn unknown_node() -> Refused {
    Refused::new(StatusCode::NOT_FOUND, "unknown_node").with(
        "reason",
        "no live or silent node that shares this node's fleet has this id",
    )
}

impl Asker<'_> {
    /// Answers on this node. After a change of settings, waits for the other nodes to apply it.
    async fn here(&self, route: &Route, question: &Question) -> Result<Reply, Refused> {
        let (core, request) = (&self.admin.core, question.to_request(self.request));
        let is_pause = route.action == Action::SinkChange
            && read_body(&request, route).is_ok_and(|body| body.contains_key("paused"));
        let is_setting = matches!(
            route.action,
            Action::SourceCreate
                | Action::SourceReplace
                | Action::SourceDelete
                | Action::RateLimitSet
                | Action::RateLimitDelete
        );
        if let Some(settings) = &self.fleet.settings
            && is_setting
            && core.is_serving()
        {
            // Another node may have changed the settings, so they are brought up to date before the request is
            // checked.
            settings.sync(core).await?;
        }
        let reply = self.admin.respond_here(&request).await?;
        if !(is_pause || is_setting) || !reply.status().is_success() {
            return Ok(reply);
        }
        let not_applied = peers::synchronize(core, &self.admin.services.membership).await;
        let (mut head, body) = ask::into_parts(reply).await;
        if let Ok(names) = HeaderValue::from_str(&not_applied.join(", "))
            && !not_applied.is_empty()
        {
            head.headers.insert("x-ankusa-not-applied", names);
        }
        let body = match serde_json::from_slice::<Map<String, Value>>(&body) {
            Ok(mut members) => {
                members.insert("not_applied".into(), not_applied.into());
                reply::encode(&members).into()
            }
            Err(_) => body,
        };
        Ok(Reply::from_parts(head, body.into()))
    }
}

fn with_backups(services: &Services) -> Result<&std::sync::Arc<Fleet>, Refused> {
    services
        .membership
        .get()
        .ok_or_else(|| Refused::new(StatusCode::CONFLICT, "backup_disabled"))
}

impl From<SettingsError> for Refused {
    fn from(error: SettingsError) -> Refused {
        let (reason, conflict) = (error.to_string(), |code| {
            Refused::new(StatusCode::CONFLICT, code)
        });
        match error {
            SettingsError::Wal(error) => error.into(),
            SettingsError::Core(error) => error.into(),
            SettingsError::Sinks(_) => conflict("too_many_sinks").with("message", reason),
            SettingsError::Fork(_) => conflict("settings_forked").with("reason", reason),
            SettingsError::Concurrent => conflict("concurrent_change").with("reason", reason),
            _ => Refused::unavailable("settings_unavailable").with("reason", reason),
        }
    }
}

impl From<PauseError> for Refused {
    fn from(error: PauseError) -> Refused {
        match error {
            PauseError::Failed(error) => error.into(),
            PauseError::NotLogged(_) => {
                Refused::unavailable("settings_unavailable").with("reason", error.to_string())
            }
        }
    }
}
