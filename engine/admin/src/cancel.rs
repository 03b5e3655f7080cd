//! `POST /v1/hooks/cancel`: turns waiting deliveries into dead letters.
//!
//! Like a purge, one request works for a limited time and returns a cursor. What it reports as cancelled is
//! durable. Runs on the admin core; each shard is changed on its own core.

use std::rc::Rc;

use ankusa_api::Cancellation;
use ankusa_cores::Core;
use ankusa_jobs::scan::cancel::{self, CancelError, EXAMPLES_MAX};
use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_jobs::scan::purge::Selection;
use ankusa_wal::Host;
use serde_json::{Map, Value};

use super::audit::{AuditedAction, Caller, Effect, Trail};
use super::dlq::Cursors;
use super::gather::try_every_shard;
use super::reply::{self, Refused, Reply};
use super::{details, purge, replays, waiting};
use crate::Services;

pub(super) async fn cancel(
    core: &Rc<Core>,
    services: &Services,
    trail: &Trail,
    caller: &Caller,
    body: &Map<String, Value>,
) -> Result<Reply, Refused> {
    let selection = purge::parse(body)?;
    let work = on_all_shards(core, selection.clone(), purge::cursors(body)?);
    replays::check_known(core, &selection.filter.wanted).await?;
    if !selection.dry_run {
        let audited = AuditedAction {
            action: "hook.cancel",
            resource: "hooks".into(),
            ..purge::audit_entry(&selection)
        };
        let describe = |done: &Cancellation| Effect::affecting(done.cancelled + done.running);
        let done = trail
            .run_described(core, services, caller, &[audited], work, describe)
            .await?;
        return Ok(reply::ok(&done));
    }
    let mut found = work.await?;
    let page = found.examples.iter().map(|item| (&item.id, &item.names));
    for (index, details, last) in details::of_page(core, services, page, false).await? {
        found.examples[index].details = Some(details);
        found.examples[index].last = Some(last);
    }
    Ok(reply::ok(&found))
}

async fn on_all_shards(
    core: &Rc<Core>,
    selection: Selection,
    cursors: Cursors,
) -> Result<Cancellation, Refused> {
    let end_us = core.host().mono_us() + purge::WORK_US;
    let shards = try_every_shard(core, move |core, shard| async move {
        // The cursor is shared with the purge, where it counts down from `u64::MAX` to 0 at the end. Here it is
        // therefore `u64::MAX` minus the index of the next stored hook to examine. For a finished shard, `from` is
        // `None`.
        let from = u32::try_from(u64::MAX - cursors.of(shard.id.0).0).ok();
        let host = core.host();
        let progress = cancel::run(host, &shard, &selection, from, end_us).await?;
        let views = progress
            .examples
            .iter()
            .map(|one| waiting::view(host, &shard, received_ms(&one.id.0), one));
        Ok((shard.id.0, Vec::from_iter(views), progress))
    });
    let mut sum = Cancellation::default();
    let mut next = Vec::new();
    for (shard, examples, progress) in shards.await? {
        sum.matched += progress.matched;
        sum.cancelled += progress.cancelled;
        sum.running += progress.running;
        sum.until = sum.until.max(progress.newest_ms);
        sum.examples.extend(examples);
        next.push((
            shard,
            progress.next.map_or(0, |slot| u64::MAX - u64::from(slot)),
        ));
    }
    sum.examples.sort_by_key(|item| item.received_at);
    sum.examples.truncate(EXAMPLES_MAX);
    if next.iter().any(|(_, at)| *at > 0) {
        sum.next = Some(Cursors::from_iter(next).to_string());
    }
    Ok(sum)
}

impl From<CancelError> for Refused {
    fn from(error: CancelError) -> Refused {
        let code = match error {
            CancelError::Busy => "busy",
            CancelError::NotDurable => "store_unavailable",
        };
        Refused::unavailable(code).with("reason", error.to_string())
    }
}
