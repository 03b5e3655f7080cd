//! `POST /v1/report/settlements`: records that the gaps which a report lists have been dealt with.
//!
//! A *gap* is a period in which an event may not have been stored. It fails the report's strict verdict until an
//! operator *settles* it. The route reads the report again, and stores a `Cover` for each listed gap whose cause has
//! ended. Settlements are settings, so they reach every node of a fleet. Runs on the admin core.

use std::collections::BTreeMap;

use ankusa_api::{ListedGaps, MissedEvents, Report, Scope, Settled};
use ankusa_commit::rows::Batch;
use ankusa_fleet::peers;
use ankusa_fleet::settings::{self, Proposal};
use ankusa_health::gaps::settled::{self, Cover, Settlement};
use ankusa_health::uptime::RETENTION_MS;
use ankusa_net::types::Request;
use ankusa_runtime::names::SourceId;
use ankusa_wal::Host;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};

use super::audit::{self, AuditedAction, Caller};
use super::input::{self, Query, invalid};
use super::invalid::invalid_because;
use super::reply::{self, Refused, Reply};
use super::routes::Route;
use super::{ActionGuard, Admin, access};

/// The most sources that the audit record of one tenant names.
const AUDITED_SOURCES_MAX: usize = 20;

impl Admin {
    pub(super) async fn settle(
        &self,
        request: &Request<Bytes>,
        route: &Route,
    ) -> Result<Reply, Refused> {
        let request = &*access::rules::confine(request, route, &[])?;
        let scope_query = request.uri().query().unwrap_or_default();
        let named_node = Query::parse(scope_query, &["scope", "node"])?
            .get("node")
            .map(String::from);
        let content_type = request
            .headers()
            .get("content-type")
            .map(|value| value.as_bytes());
        let body = input::object(content_type, request.body(), route.body())?;
        let before_ms = body.get("before").and_then(Value::as_u64);
        let before_ms =
            before_ms.ok_or_else(|| invalid_because("before", "expected the `now` of a report"))?;
        let mut query = form_urlencoded::Serializer::for_suffix(scope_query.to_owned(), 0);
        for (key, value) in &body {
            match value {
                Value::String(text) => query.append_pair(key, text),
                Value::Number(number) => query.append_pair(key, &number.to_string()),
                _ => return Err(invalid(key)),
            };
        }
        let (status, json) = self.read_report(request, &query.finish()).await?;
        let Some(report) = Report::deserialize(&json)
            .ok()
            .filter(|_| status.is_success())
        else {
            return Ok(reply::json_with(status, &json));
        };
        let scope = Scope::deserialize(&json["scope"]).ok();
        if let Some(absent) = scope.as_ref().and_then(|scope| scope.unanswered.first()) {
            let reason = format!(
                "nothing was settled, because the gaps of node {} are unknown: {}",
                absent.node, absent.reason
            );
            return Err(Refused::unavailable("node_unavailable").with("reason", reason));
        }
        let shared = self.services.membership.shared();
        let node = shared
            .filter(|_| scope.is_none())
            .map(|fleet| named_node.unwrap_or(fleet.id.clone()));
        let (continuing, items): (Vec<_>, Vec<_>) =
            report.missed.into_iter().partition(|own| own.continues);
        // Each cover names the node whose gaps it settles, even outside a fleet. If the node joins a fleet later, its
        // covers then do not apply to the gaps of other nodes.
        let lone_node = shared.is_none().then(|| self.core.config().store_prefix());
        let cover = |listed: &ListedGaps| Cover {
            // A *stamp* orders the gaps of a node by when they last grew, and a cover with a stamp does not settle gaps
            // that are recorded later. It is therefore safe to extend such a cover back to the start of the report.
            // That matters when the node's list of gaps is full: it then merges this gap with an earlier one, and the
            // merged gap must stay settled.
            from_ms: match listed.stamp {
                Some(_) => listed.from.min(report.since),
                None => listed.from,
            },
            until_ms: listed.until.min(before_ms),
            node: listed.node.clone().or(lone_node.clone()),
            cause: Some(listed.cause),
            stamp: listed.stamp,
        };
        let settlement = |missed: &MissedEvents| {
            let settlement = Settlement {
                from_ms: missed.periods.first()?.from.min(report.since),
                until_ms: missed.periods.last()?.until.min(before_ms),
                node: node.clone(),
                covers: Some(missed.listed.iter().map(cover).collect()),
            };
            Some((SourceId::owned(&missed.tenant, &missed.source), settlement))
        };
        let settlements = Vec::from_iter(items.iter().filter_map(settlement));
        let mut response = json!(Settled { items, continuing });
        if !settlements.is_empty() {
            self.store_settlements(request, &settlements).await?;
            if shared.is_some() {
                response["not_applied"] = peers::synchronize(&self.core, &self.services.membership)
                    .await
                    .into();
            }
        }
        Ok(reply::ok(&response))
    }

    async fn store_settlements(
        &self,
        request: &Request<Bytes>,
        settlements: &[(SourceId, Settlement)],
    ) -> Result<(), Refused> {
        let core = &self.core;
        let caller = Caller::of(request, core.host().random())?;
        if self.is_changing.replace(true) {
            return Err(Refused::unavailable("busy"));
        }
        let _guard = ActionGuard(&self.is_changing);
        let home = audit::home(core)?;
        let mut changes = settled::expire(
            &home.store.state(),
            core.host().expiry_ms().saturating_sub(RETENTION_MS),
        );
        let mut by_tenant = BTreeMap::<_, Vec<_>>::new();
        for (names, own) in settlements {
            changes.extend(settled::add(&home.store.state(), names, own));
            let detail = json!({ "source": names.source, "from": own.from_ms, "until": own.until_ms, "node": own.node });
            by_tenant.entry(&names.tenant).or_default().push(detail);
        }
        let audited = Vec::from_iter(by_tenant.into_iter().map(|(tenant, sources)| AuditedAction {
            action: "report.settle",
            tenant: Some(tenant.clone()),
            resource: "report".into(),
            before: None,
            after: json!({ "total": sources.len(), "sources": sources[..sources.len().min(AUDITED_SOURCES_MAX)] }),
        }));
        let proposal = Proposal {
            changes,
            expected: None,
        };
        let commit = async |core, membership| {
            settings::commit(&core, &membership, proposal, Batch::default()).await
        };
        let work = async { Ok(settings::detached(core, &self.services.membership, commit).await?) };
        self.trail
            .run_all(core, &self.services, &caller, &audited, work)
            .await
    }
}
