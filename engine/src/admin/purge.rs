//! `POST /v1/dlq/purge`: gives dead letters up for good, and with its last delivery the hook itself.
//!
//! A row of a dead letter is written as discarded, in groups of its shard; what is counted is durable.
//! One order takes as many as fit into a moment and says where to go on, as a page of the list does.
//! Runs on the admin core, the work on each shard's.

use std::rc::Rc;
use std::time::Duration;

use ankusa_wal::Host;
use ankusa_wal::host::LocalFuture;
use serde_json::{Map, Value, json};

use super::audit::{Order, Trail, Who};
use super::dlq::Places;
use super::input::{invalid, name_of};
use super::replays::check_known;
use super::reply::{self, Refused, Reply};
use crate::cores::Core;
use crate::cores::ask;
use crate::services::redrive::Wanted;
use crate::services::scan::purge::{Done, discard};

/// How long one core goes on before it says where it stopped.
const MOMENT: Duration = Duration::from_millis(500);

/// Answers.
pub async fn purge(
    core: &Rc<Core>,
    trail: &Trail,
    who: &Who,
    body: &Map<String, Value>,
) -> Result<Reply, Refused> {
    let wanted = Wanted {
        tenant: name_of(body, "tenant")?,
        source: name_of(body, "source")?,
        sink: name_of(body, "sink")?,
    };
    // IMPORTANT: nothing brings a purged hook back, so that a filter left out by mistake must not mean
    // every letter there is.
    let is_all = match body.get("all") {
        None => false,
        Some(all) => all.as_bool().ok_or_else(|| invalid("all"))?,
    };
    if is_all != wanted.is_all() {
        return Err(invalid("all"));
    }
    let places = match body.get("cursor") {
        None => Places::default(),
        Some(text) => {
            let places = text.as_str().and_then(Places::parse);
            places.ok_or_else(|| invalid("cursor"))?
        }
    };
    check_known(core, &wanted).await?;
    let order = Order {
        action: "dlq.purge",
        tenant: wanted.tenant.clone(),
        resource: "dlq".into(),
        before: None,
        after: json!({
            "tenant": wanted.tenant, "source": wanted.source, "sink": wanted.sink, "all": is_all,
        }),
    };
    let question = move |core: Rc<Core>| -> LocalFuture<Result<Vec<Done>, &'static str>> {
        let (wanted, places) = (wanted.clone(), places.clone());
        Box::pin(async move {
            let end_us = core.host.mono_us() + MOMENT.as_micros() as u64;
            let shards = core.shards.borrow().clone();
            let mut done = Vec::new();
            for shard in shards {
                let from = places.of(shard.id.0);
                done.push(discard(&*core.host, &shard, &wanted, from, end_us).await?);
            }
            Ok(done)
        })
    };
    let work = async {
        let mut all = Vec::new();
        for answer in ask::every_core(core, 2 * ask::PATIENCE, question).await {
            let done = answer.map_err(|e| {
                Refused::unavailable("core_unavailable").with("reason", e.to_string())
            })?;
            all.extend(done.map_err(Refused::unavailable)?);
        }
        Ok(all)
    };
    let all = trail.carry_out(core, who, &order, work).await?;
    let purged: u64 = all.iter().map(|done| done.purged).sum();
    let is_end = all.iter().all(|done| done.to.0 == 0);
    let places: Places = all.iter().map(|done| (done.shard, done.to.0)).collect();
    tracing::info!(purged, "dead letters were purged");
    Ok(reply::ok(&json!({
        "purged": purged,
        "next": (!is_end).then(|| places.to_string()),
    })))
}
