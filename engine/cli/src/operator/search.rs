//! Follows the cursor of a search, and reports what the search could not examine.

use std::time::{Duration, Instant};

use ankusa_api::Events;
use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_runtime::eprintln;
use ankusa_runtime::text::counted;
use ankusa_wal::HookId;
use serde_json::{Value, json};

use super::Context;
use super::requests::{Filter, Query};
use crate::admin_client::{CallError, Response};
use crate::output::{date, text};
use crate::progress::Progress;

const PAGE_MAX: usize = 1000;
/// The undecided hooks that a command names.
const NAMED_MAX: usize = 20;

/// Reads pages until there are `limit` hooks or no more. It also stops after `timeout`, and without one
/// shows its progress.
pub(super) fn collect(
    context: &Context<'_>,
    query: Query,
    limit: usize,
    timeout: Option<Duration>,
) -> Result<Response<Events>, CallError> {
    let mut items = Vec::new();
    let mut json = follow(context, query, limit, timeout, |more| items.append(more))?;
    json["items"] = items.into();
    Response::parse(json)
}

/// Runs the search of a resend to its end and warns of its gaps, which a dry run does not name.
pub(super) fn is_resend_complete(
    context: &Context<'_>,
    filter: &Filter,
) -> Result<bool, CallError> {
    let mut query = Query::from(filter.clone());
    query.purpose = Some("resend");
    let found = Response::<Events>::parse(follow(context, query, usize::MAX, None, Vec::clear)?)?;
    note_unsearched(&found);
    warn_of_gaps(&found);
    Ok(found.complete)
}

/// Points out the hooks that waited from before a period of receipt, and were delivered in it.
pub(super) fn note_older_deliveries(context: &Context<'_>, filter: &Filter) {
    let Some(since) = filter.since.filter(|_| filter.delivered_since.is_none()) else {
        return;
    };
    let older = Filter {
        since: None,
        until: Some(since.saturating_sub(1)),
        delivered_since: Some(since),
        delivered_until: filter.delivered_until.or(filter.until),
        ..filter.clone()
    };
    // One page is enough, because those hooks are usually the last before the period.
    if let Ok(found) = collect(context, older.into(), PAGE_MAX, Some(Duration::ZERO))
        && !found.items.is_empty()
    {
        eprintln!(
            "note: --since leaves out at least {} delivered in this period. To select by the time of delivery, use --delivered-since and --delivered-until",
            counted(found.items.len() as u64, "older hook")
        );
    }
}

/// Names the sources and the nodes that a search has left out.
pub(super) fn note_unsearched(found: &Events) {
    if !found.unindexed_sources.is_empty() {
        eprintln!(
            "note: --field does not search sources whose index lacks the field ({}). --text searches their bodies",
            text(found.unindexed_sources.join(", "))
        );
    }
    let nodes = &found.other_writers;
    if !nodes.is_empty() {
        eprintln!(
            "note: the archive also has hooks of other nodes ({}). `ankusa hook list --archived` searches them",
            text(nodes.join(", "))
        );
    }
}

/// Passes the rows of each page to `take`. Returns the last page, with the gaps of all.
fn follow(
    context: &Context<'_>,
    mut query: Query,
    limit: usize,
    timeout: Option<Duration>,
    mut take: impl FnMut(&mut Vec<Value>),
) -> Result<Value, CallError> {
    let (started, mut count, mut all) = (Instant::now(), 0, Events::default());
    let mut progress = timeout.is_none().then(|| Progress::new("searching"));
    loop {
        query.limit = Some((limit - count).min(PAGE_MAX));
        let Response { mut json, body } = context.call::<Events>("GET", "/v1/events", &query)?;
        take(json["items"].as_array_mut().unwrap_or(&mut Vec::new()));
        count += body.items.len();
        if let Some(progress) = &mut progress {
            show(progress, &query, &body, count);
        }
        (all.damaged, all.unevaluated) = (
            all.damaged.max(body.damaged),
            all.unevaluated + body.unevaluated,
        );
        all.undecided.extend(body.undecided);
        all.undecided.truncate(NAMED_MAX);
        for (nodes, more) in [
            (&mut all.other_writers, body.other_writers),
            (&mut all.departed, body.departed),
        ] {
            nodes.extend(more);
            nodes.sort();
            nodes.dedup();
        }
        all.archive_error = all.archive_error.or(body.archive_error);
        let is_whole = count >= limit || body.next.is_none();
        if is_whole || timeout.is_some_and(|timeout| started.elapsed() >= timeout) {
            json["complete"] = (is_whole && !all.has_gap()).into();
            json["departed"] = all.departed.into();
            if let Some(error) = all.archive_error {
                json["archive_error"] = error.into();
            }
            (json["damaged"], json["unevaluated"]) = (all.damaged.into(), all.unevaluated.into());
            (json["undecided"], json["other_writers"]) =
                (json!(all.undecided), json!(all.other_writers));
            return Ok(json);
        }
        query.cursor = body.next;
    }
}

/// Shows how much of the period has been searched. The archive can reach further back than the bar.
fn show(progress: &mut Progress, query: &Query, page: &Events, count: usize) {
    let Some(next) = page.next.as_deref().and_then(HookId::parse) else {
        return;
    };
    let (at_ms, now_ms) = (
        received_ms(&next.0),
        jiff::Timestamp::now().as_millisecond().unsigned_abs(),
    );
    progress.rename(&format!("searching: {count} found since {}", date(at_ms)));
    if let Some(first_ms) = query.filter.since.or(page.kept_since) {
        let last_ms = query.filter.until.unwrap_or(now_ms);
        progress.show(
            last_ms.saturating_sub(at_ms),
            last_ms.saturating_sub(first_ms),
        );
    }
}

pub(super) fn warn_of_gaps(found: &Events) {
    let warn = |cause: &str| eprintln!("warning: the search is incomplete: {cause}");
    if let Some(error) = &found.archive_error {
        warn(&format!("it lacks the archive ({})", text(error)));
    }
    if found.damaged > 0 {
        warn("it skipped damaged data or cold storage, which the node's log names");
    }
    if !found.departed.is_empty() {
        warn(&format!(
            "nodes that have left the fleet ({}) took their history with them. An archive has their hooks, but not the outcomes of their last 10 minutes",
            text(found.departed.join(", "))
        ));
    }
    if found.unevaluated > 0 {
        warn(&format!(
            "a filter has no result for {}",
            counted(found.unevaluated, "hook")
        ));
    }
    for hook in &found.undecided {
        eprintln!("  {}: {}", text(&hook.id), text(&hook.reason));
    }
}
