//! `POST /v1/dlq/purge`: permanently deletes dead letters. The hook itself is deleted once it has no other unfinished
//! delivery.
//!
//! One request works for a limited time and returns a cursor to continue from. What it reports as purged is durable.
//! Runs on the admin core; each shard is purged on its own core.

use std::rc::Rc;

use ankusa_api::DeadLetterPurge;
use ankusa_cores::Core;
use ankusa_jobs::Finder;
use ankusa_jobs::replay::Wanted;
use ankusa_jobs::replay::job::sink_name;
use ankusa_jobs::scan::purge::{Done, Selection, discard};
use ankusa_wal::{HookId, Host};
use serde_json::{Map, Value, json};

use super::audit::{AuditedAction, Caller, Effect, Trail};
use super::dlq::{self, Cursors};
use super::gather::every_shard;
use super::input::{invalid, name_of};
use super::replays::check_known;
use super::reply::{self, Refused, Reply};
use crate::Services;

/// How long one request works before it returns a cursor.
pub(super) const WORK_US: u64 = 500_000;
const IDS_MAX: usize = 1000;
/// The most ids that an audit row lists. The limit is needed because the audit trail is kept in memory.
const AUDITED_IDS_MAX: usize = 100;

/// Purges or, in a dry run, counts the selected dead letters.
pub(crate) async fn purge(
    core: &Rc<Core>,
    services: &Services,
    trail: &Trail,
    caller: &Caller,
    body: &Map<String, Value>,
) -> Result<Reply, Refused> {
    let purge = parse(body)?;
    let cursors = cursors(body)?;
    check_known(core, &purge.filter.wanted).await?;
    let work = async {
        let input = (purge.clone(), cursors, core.host().mono_us() + WORK_US);
        let shards = every_shard(
            core,
            input,
            |core, shard, (purge, cursors, end_us)| async move {
                let finder = Finder::new(&core.config(), &shard.store);
                discard(
                    core.host(),
                    &shard,
                    finder,
                    &purge,
                    cursors.of(shard.id.0),
                    end_us,
                )
                .await
            },
        );
        shards
            .await?
            .into_iter()
            .collect::<Result<Vec<_>, _>>()
            .map_err(Refused::unavailable)
    };
    let count = |all: &Vec<Done>| all.iter().map(|done| done.matched).sum::<u64>();
    let all = match purge.dry_run {
        true => work.await?,
        false => {
            let (audited, describe) = ([audit_entry(&purge)], |all: &_| {
                Effect::affecting(count(all))
            });
            trail
                .run_described(core, services, caller, &audited, work, describe)
                .await?
        }
    };
    let matched = count(&all);
    let purged = if purge.dry_run { 0 } else { matched };
    if purged > 0 {
        let Wanted {
            tenant,
            source,
            sink,
        } = &purge.filter.wanted;
        tracing::info!(purged, tenant, source, sink, "dead letters were purged");
    }
    let is_end = all.iter().all(|done| done.to.0 == 0);
    let cursors: Cursors = all.iter().map(|done| (done.shard, done.to.0)).collect();
    let next = (!is_end).then(|| cursors.to_string());
    Ok(reply::ok(&DeadLetterPurge {
        purged,
        matched,
        mismatches: all.iter().map(|done| done.mismatches).sum(),
        next,
    }))
}

pub(super) fn cursors(body: &Map<String, Value>) -> Result<Cursors, Refused> {
    match body.get("cursor") {
        None => Ok(Cursors::default()),
        Some(text) => text
            .as_str()
            .and_then(Cursors::parse)
            .ok_or_else(|| invalid("cursor")),
    }
}

pub(super) fn parse(body: &Map<String, Value>) -> Result<Selection, Refused> {
    let wanted = Wanted {
        tenant: name_of(body, "tenant")?,
        source: name_of(body, "source")?,
        sink: body
            .get("sink")
            .map(|sink| sink_name(sink).ok_or_else(|| invalid("sink")))
            .transpose()?,
    };
    let text = |value: &Value| {
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned)
    };
    let flag = |key| {
        body.get(key)
            .map_or(Some(false), Value::as_bool)
            .ok_or_else(|| invalid(key))
    };
    let purge = Selection {
        filter: dlq::filter(wanted, |key| body.get(key).map(text))?,
        ids: body
            .get("ids")
            .map_or(Some(Vec::new()), sorted_ids)
            .ok_or_else(|| invalid("ids"))?,
        only_decisions: flag("only_decisions")?,
        dry_run: flag("dry_run")?,
    };
    // IMPORTANT: a purge cannot be undone, so a forgotten filter must not select everything.
    if flag("all")? != selects_all(&purge) {
        return Err(invalid("all"));
    }
    Ok(purge)
}

pub(super) fn sorted_ids(list: &Value) -> Option<Vec<HookId>> {
    let ids = list
        .as_array()?
        .iter()
        .map(|id| HookId::parse(id.as_str()?));
    let mut ids: Vec<_> = ids.collect::<Option<_>>()?;
    ids.sort();
    (1..=IDS_MAX).contains(&ids.len()).then_some(ids)
}

fn selects_all(purge: &Selection) -> bool {
    purge.ids.is_empty()
        && !purge.only_decisions
        && purge.filter.is_by_name()
        && purge.filter.wanted.is_all()
}

pub(super) fn audit_entry(purge: &Selection) -> AuditedAction {
    let (filter, wanted) = (&purge.filter, &purge.filter.wanted);
    let ids: Vec<_> = purge
        .ids
        .iter()
        .take(AUDITED_IDS_MAX)
        .map(HookId::to_string)
        .collect();
    AuditedAction {
        action: "dlq.purge",
        tenant: wanted.tenant.clone(),
        resource: "dlq".into(),
        before: None,
        after: json!({
            "tenant": wanted.tenant, "source": wanted.source, "sink": wanted.sink,
            "all": selects_all(purge), "since": filter.since, "until": filter.until,
            "died_until": filter.died_until, "status": filter.status.map(|status| status.to_string()),
            "ids": ids, "ids_count": purge.ids.len(), "only_decisions": purge.only_decisions,
        }),
    }
}
