//! Waits for the deliveries of a sink or a source that is about to be removed.

use std::time::{Duration, Instant};

use ankusa_api::{Backlogs, WaitingDelivery};
use ankusa_jobs::backlog::Backlog;
use ankusa_jobs::scan::unfinished::RUNNING_MS;
use ankusa_runtime::text::counted;
use serde_json::json;

use super::source_edit::{Found, has_code};
use super::{Context, Failure, List};
use crate::admin_client::CallError;

/// The wait for a sink that is paused, failing or behind.
const BEHIND_TIMEOUT: Duration = Duration::from_secs(3);
/// The wait for running deliveries.
const RUNNING_TIMEOUT: Duration = Duration::from_millis(RUNNING_MS);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The longest list of `GET /v1/hooks`.
const LISTED_MAX: usize = 1000;

/// Fails unless the hooks from before the command get delivered. The sink must also keep up with the later
/// ones, because only then does it get them after its removal.
pub(super) fn wait_until_drained(
    context: &Context<'_>,
    found: &Found,
    sink: Option<&str>,
) -> Result<(), Failure> {
    let list = |limit: usize| -> Result<Vec<WaitingDelivery>, CallError> {
        let query =
            json!({ "tenant": found.tenant, "source": found.name, "sink": sink, "limit": limit });
        let oldest = context.call::<List<WaitingDelivery>>("GET", "/v1/hooks", &query)?;
        Ok(oldest.body.items)
    };
    // The backlogs are those of one node. A managed source is removed from all nodes, and the list covers them.
    let is_managed = found.in_file().is_none();
    if backlogs(context, found, sink)?.is_empty() && (!is_managed || list(1)?.is_empty()) {
        return Ok(());
    }
    // This host's clock may differ from the node's.
    let newest_ms = list(LISTED_MAX)?.pop().map_or(0, |own| own.received_at);
    let started = Instant::now();
    let mut kept_up = started;
    loop {
        let (backlogs, oldest) = (backlogs(context, found, sink)?, list(1)?);
        let keeps_up = backlogs.iter().all(|own| own.keeps_up)
            && oldest.iter().all(|own| own.waits_for != "paused_sink");
        if keeps_up && oldest.iter().all(|own| own.received_at > newest_ms) {
            return Ok(());
        }
        if keeps_up {
            kept_up = Instant::now();
        }
        if kept_up.elapsed() > BEHIND_TIMEOUT || started.elapsed() > RUNNING_TIMEOUT {
            let here: u64 = backlogs.iter().map(|own| own.waiting).sum();
            let waiting = here.max(list(LISTED_MAX)?.len() as u64);
            return Err(Failure::Waiting(counted(waiting, "hook")));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The selected sinks that have waiting hooks.
fn backlogs(
    context: &Context<'_>,
    found: &Found,
    sink: Option<&str>,
) -> Result<Vec<Backlog>, Failure> {
    let all = match context.get::<Backlogs>("/v1/backlog") {
        Err(error) if has_code(&error, "wal_disabled") => return Ok(Vec::new()),
        Err(CallError::Unreachable(..)) => {
            return Err(Failure::Failed(
                "the node is not running, so its waiting deliveries cannot be counted; start it, or add --dead-letter",
            ));
        }
        result => result?.body.items.into_iter().map(|item| item.backlog),
    };
    let is_selected = |own: &Backlog| {
        own.tenant == found.tenant
            && own.source == found.name
            && sink.is_none_or(|sink| own.sink == sink)
    };
    Ok(all
        .filter(|own| is_selected(own) && own.waiting > 0)
        .collect())
}
