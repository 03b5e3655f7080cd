//! The audit trail: one durable row for every action requested over the admin API.
//!
//! The rows are stored in the home shard of core 0, which serves the admin port. It keeps the newest 16,384.
//! A row is durable before its action runs, and is then rewritten under the same number with the result. Runs
//! on core 0.

use std::cell::Cell;
use std::future::Future;
use std::net::IpAddr;
use std::rc::Rc;

use ankusa_api::{Audit, AuditRecord, AuditRow};
use ankusa_backup::Trigger;
use ankusa_config::is_name;
use ankusa_cores::shard::Shard;
use ankusa_cores::{Core, ask};
use ankusa_net::types::Request;
use ankusa_net::web::Peer;
use ankusa_wal::{Disk, Host, Record, State, TrailRow};
use aws_lc_rs::digest::{SHA256, digest};
use serde_json::{Map, Value};

use super::access::Principal;
use super::input::{Query, invalid};
use super::reply::{self, Refused, Reply};
use crate::Services;

/// The requester of an admin action.
pub(crate) struct Caller {
    /// The client's address.
    pub ip: Option<IpAddr>,
    /// Who the client is.
    pub principal: Principal,
    /// The client's `x-request-id`, or a generated id.
    pub request_id: String,
    /// The id for a new replay job, if it is part of one that runs on several nodes.
    pub job: Option<ankusa_delivery::ReplayId>,
}

impl Caller {
    /// Identifies the sender of a request.
    pub(crate) fn of<B>(request: &Request<B>, random: u64) -> Result<Caller, Refused> {
        let given = request
            .headers()
            .get("x-request-id")
            .and_then(|v| v.to_str().ok());
        Ok(Caller {
            ip: request.extensions().get::<Peer>().map(|peer| peer.0.ip()),
            job: request.extensions().get().copied(),
            principal: Principal::of(request)?.clone(),
            request_id: match given {
                Some(id) if is_name(id) => id.to_string(),
                _ => format!("{random:016x}"),
            },
        })
    }
}

/// An admin action and the change that it makes.
#[derive(Clone)]
pub(crate) struct AuditedAction {
    /// The name of the action, such as `replay.start`.
    pub action: &'static str,
    /// The affected tenant.
    pub tenant: Option<String>,
    /// The affected resource.
    pub resource: String,
    /// The previous state, if there was one.
    pub before: Option<Value>,
    /// The requested state.
    pub after: Value,
}

/// What an action has done.
#[derive(Default)]
pub(crate) struct Effect {
    /// The result in place of `ok`, such as an error code.
    pub result: Option<&'static str>,
    /// Replaces [`AuditedAction::after`].
    pub detail: Option<Value>,
    /// For a change of a source, the keys whose values have changed.
    pub changed_keys: Option<Vec<String>>,
    /// The number of hooks or deliveries that the action has affected.
    pub affected: Option<u64>,
    /// The nodes that a change of a source applies to, but that have not said how many hooks they hold.
    pub uncounted_nodes: Option<Vec<String>>,
}

impl Effect {
    pub(super) fn affecting(count: u64) -> Effect {
        Effect {
            affected: Some(count),
            ..Effect::default()
        }
    }

    fn of_result(code: &'static str) -> Effect {
        Effect {
            result: Some(code),
            ..Effect::default()
        }
    }
}

/// The action that requests a backup.
pub(crate) const BACKUP_START: &str = "backup.start";
/// The result of an action that is still running, or was interrupted by a crash.
const BEGUN: &str = "begun";

/// Numbers and writes audit rows.
#[derive(Default)]
pub(crate) struct Trail {
    last_no: Cell<u64>,
}

impl Trail {
    fn next_no(&self, state: &State) -> u64 {
        // `last_no` can be higher than the last number in the state, which lacks the rows that are still queued.
        let no = self.last_no.get().max(state.meta().audit_last()) + 1;
        self.last_no.set(no);
        no
    }

    /// Returns the audit record of a successful action, without writing it. The caller commits it together with the
    /// change itself, so no `begun` row is needed.
    pub(crate) fn success_record(
        &self,
        core: &Core,
        caller: &Caller,
        audited: &AuditedAction,
        effect: Effect,
    ) -> Result<Record, Refused> {
        let no = self.next_no(&home(core)?.store.state());
        Ok(Record::Audit(row(
            no,
            core.host().wall_ms(),
            caller,
            audited,
            effect,
        )))
    }

    /// Records an action on disk, runs `work`, records the result and requests a backup.
    ///
    /// # Cancel safety
    /// Dropping the future leaves the row as `begun`, and may leave the action partly done.
    pub(crate) async fn run<T>(
        &self,
        core: &Rc<Core>,
        services: &Services,
        caller: &Caller,
        audited: &AuditedAction,
        work: impl Future<Output = Result<T, Refused>>,
    ) -> Result<T, Refused> {
        self.run_all(core, services, caller, std::slice::from_ref(audited), work)
            .await
    }

    /// Like [`Trail::run`], for an action that has a row for each of its tenants.
    pub(crate) async fn run_all<T>(
        &self,
        core: &Rc<Core>,
        services: &Services,
        caller: &Caller,
        all: &[AuditedAction],
        work: impl Future<Output = Result<T, Refused>>,
    ) -> Result<T, Refused> {
        self.run_described(core, services, caller, all, work, |_| Effect::default())
            .await
    }

    /// Like [`Trail::run_all`]. `describe` says what the work has done.
    pub(super) async fn run_described<T>(
        &self,
        core: &Rc<Core>,
        services: &Services,
        caller: &Caller,
        all: &[AuditedAction],
        work: impl Future<Output = Result<T, Refused>>,
        describe: impl Fn(&T) -> Effect,
    ) -> Result<T, Refused> {
        let home = home(core)?;
        let at_ms = core.host().wall_ms();
        let mut begun = Vec::new();
        for audited in all {
            let no = self.next_no(&home.store.state());
            if !write(
                core,
                &home,
                row(no, at_ms, caller, audited, Effect::of_result(BEGUN)),
            )
            .await
            {
                return Err(Refused::unavailable("store_unavailable"));
            }
            begun.push((no, audited));
        }
        let done = work.await;
        // The action has already run, so a failure to record its result does not fail the request.
        for (no, audited) in begun {
            let effect =
                (done.as_ref()).map_or_else(|refused| Effect::of_result(refused.code), &describe);
            write(core, &home, row(no, at_ms, caller, audited, effect)).await;
        }
        if all.iter().any(|audited| audited.action != BACKUP_START) {
            services.backups.request_early(Trigger::Admin);
        }
        done
    }
}

fn row(no: u64, at_ms: u64, caller: &Caller, audited: &AuditedAction, effect: Effect) -> TrailRow {
    let detail = effect.detail.unwrap_or_else(|| audited.after.clone());
    let record = AuditRecord {
        actor: caller.principal.actor.clone(),
        remote_ip: caller.ip.map(|ip| ip.to_string()),
        action: audited.action.into(),
        tenant: audited.tenant.clone(),
        resource: audited.resource.clone(),
        before_hash: audited.before.as_ref().map(hash),
        after_hash: Some(hash(&detail)),
        request_id: caller.request_id.clone(),
        result: effect.result.unwrap_or("ok").into(),
        detail,
        changed_keys: effect.changed_keys,
        affected: effect.affected,
        uncounted_nodes: effect.uncounted_nodes,
    };
    TrailRow {
        no,
        at_ms,
        body: reply::encode(&record).into_bytes().into(),
    }
}

/// Writes a row and waits until it is durable. Returns false if that could not be confirmed.
async fn write<D: Disk>(core: &Core, home: &Shard<D>, row: TrailRow) -> bool {
    let (no, body) = (row.no, row.body.clone());
    let is_there = move |state: &State| {
        let mut rows = state.meta().audit_before(no.saturating_add(1));
        rows.next()
            .is_some_and(|row| row.no == no && row.body == body)
    };
    let records = vec![Record::Audit(row)];
    home.write(core.host(), records, is_there, ask::TIMEOUT)
        .await
}

/// The shard that stores the audit trail.
pub(crate) fn home(core: &Core) -> Result<Rc<Shard<ankusa_runtime::disk::NodeDisk>>, Refused> {
    core.home()
        .map_err(|_| Refused::unavailable("store_unavailable"))
}

fn hash(value: &Value) -> String {
    let text = value.to_string();
    let digest = digest(&SHA256, text.as_bytes());
    hex::encode(digest)
}

/// `GET /v1/audit`: lists the rows that the caller may see, newest first.
pub(crate) async fn list(
    core: &Rc<Core>,
    query: &Query<'_>,
    who: &Principal,
) -> Result<Reply, Refused> {
    let limit = query.limit()?;
    let mut before = match query.get("cursor") {
        None => u64::MAX,
        Some(text) => text.parse().map_err(|_| invalid("cursor"))?,
    };
    let home = home(core)?;
    // Wait until the queued rows are durable, so that the response has no row that a crash could undo.
    if !home.settled(core.host(), ask::TIMEOUT).await {
        return Err(Refused::unavailable("store_unavailable"));
    }
    let mut rows = Vec::new();
    while rows.len() < limit {
        let slice: Vec<TrailRow> = {
            let state = home.store.state();
            state
                .meta()
                .audit_before(before)
                .take(reply::SLICE_ITEMS)
                .cloned()
                .collect()
        };
        let Some(last) = slice.last() else { break };
        before = last.no;
        let views = slice.iter().map(view);
        rows.extend(
            views.filter(|row| who.sees_owner(row.record.get("tenant").and_then(Value::as_str))),
        );
        ankusa_routing::yield_if_due(core.host()).await;
    }
    rows.truncate(limit);
    let next = rows.last().filter(|_| rows.len() == limit);
    let page = Audit {
        items: Vec::new(),
        next: next.map(|row| row.seq.to_string()),
    };
    let views = rows.into_iter().map(|mut row| {
        if !who.reads_content() {
            redact_search(&mut row.record);
        }
        row
    });
    Ok(reply::page(core.host(), &page, views).await)
}

/// Hides each filter on the content of hooks, which can quote the data of a customer.
pub(super) fn redact_search(members: &mut Map<String, Value>) {
    for (name, value) in members {
        match value {
            Value::Object(inner) => redact_search(inner),
            _ if matches!(name.as_str(), "where" | "text" | "field") => {
                *value = ankusa_config::REDACTED.into()
            }
            _ => {}
        }
    }
}

pub(super) fn view(row: &TrailRow) -> AuditRow<Map<String, Value>> {
    AuditRow {
        record: serde_json::from_slice(&row.body).unwrap_or_default(),
        seq: row.no,
        at: row.at_ms,
    }
}
