//! `hook list | tail | erase`: searches and follows the history.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ankusa_api::{Erasure, Event, Events};
use ankusa_runtime::text::counted;
use ankusa_runtime::{element_id, eprintln, escape};
use ankusa_wal::HookId;
use serde_json::{Value, json};

use super::filters::{Page, ask, confirm_deletion};
use super::requests::{Filter, Query};
use super::search::{collect, note_unsearched, warn_of_gaps};
use super::{Context, Failure, Format};
use crate::admin_client::{CallError, Response};
use crate::output::{date, last_result, path, table, table_with_optional, text};
use crate::progress::Progress;
use crate::scope::{self, node_of};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How far back a poll looks. A hook is listed when it is committed, which is later than its time.
const LOOKBACK_MS: u64 = 5000;
/// The same for filters that a hook can begin to match long after it arrived.
const STATE_LOOKBACK_MS: u64 = 15 * 60_000;
/// The hooks that `hook tail` prints at its start, and the most that it reads in one poll.
const TAIL_FIRST: usize = 10;
const TAIL_MAX: usize = 10_000;
/// The hooks that one command erases, and that one request does.
const ERASE_MAX: usize = 100_000;
const ERASE_BATCH: usize = 100;
/// The hooks that an erasure lists before it asks.
const ERASE_LISTED_MAX: usize = 100;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct EraseArgs {
    /// Only the hooks with this event id of the provider, as in `hook find`
    #[arg(long, requires = "source", conflicts_with = "ids", allow_hyphen_values = true, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key: Option<String>,
    /// Only count the hooks
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; required without a terminal
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    format: Format,
}

pub(super) fn list(
    context: &mut Context<'_>,
    filter: Filter,
    archived: bool,
    page: &Page,
    format: Format,
) -> Result<(), Failure> {
    let (names, since) = (filter.names.clone(), filter.since);
    let query = Query {
        archived: archived.then_some(true),
        cursor: page.cursor.clone(),
        ..filter.into()
    };
    let found = collect(context, query, page.limit.into(), None)?;
    let rows = found.items.iter().enumerate().map(|(row, item)| {
        let node = node_of(&found.json, "items", row);
        let [id, received, source, event_type, state, result, _] = cells(item);
        let key = format.key(item.dedupe_key.as_deref());
        let kind = text(item.decided_by.as_ref().map(|_| "decision"));
        [
            id,
            node,
            received,
            source,
            event_type,
            state,
            result,
            text(&item.client),
            key,
            kind,
        ]
    });
    let table = table_with_optional(
        [
            "ID", "NODE", "RECEIVED", "SOURCE", "TYPE", "STATE", "RESULT", "CLIENT", "KEY", "KIND",
        ],
        &[
            "RECEIVED", "KIND", "SOURCE", "RESULT", "TYPE", "KEY", "NODE", "CLIENT",
        ],
        rows,
    );
    if found.items.is_empty() && (!found.complete || scope::is_partial()) {
        context.print(
            format,
            &found.json,
            "No match so far; the search is incomplete.",
        )?;
    } else {
        let list = Response::<super::List<Value>>::parse(found.json.clone())?;
        context.print_list(format, &list, &names, table)?;
    }
    note_unsearched(&found);
    warn_of_gaps(&found);
    let starts_earlier =
        |kept_since: &u64| since.map_or(found.items.is_empty(), |since| since < *kept_since);
    if let Some(kept_since) = found
        .kept_since
        .filter(starts_earlier)
        .filter(|_| found.next.is_none())
    {
        note_start(kept_since);
    }
    Ok(())
}

fn note_start(kept_since: u64) {
    eprintln!(
        "note: the history starts at {}. An older hook is found only if it is stored or archived",
        date(kept_since)
    );
}

/// The hooks that the node selects for an erasure. Prints their counts and, unless `--yes` is given, the hooks.
fn to_erase(context: &Context<'_>, filter: Filter, args: &EraseArgs) -> Result<Events, Failure> {
    let query = Query {
        key: args.key.clone(),
        purpose: Some("erase"),
        ..filter.clone().into()
    };
    let found = collect(context, query, ERASE_MAX + 1, None)?.body;
    note_unsearched(&found);
    warn_of_gaps(&found);
    if found.items.len() > ERASE_MAX {
        return Err(Failure::Failed(
            "more than 100,000 hooks match; narrow the filter with --since and --until",
        ));
    }
    let mut counts = BTreeMap::<_, u64>::new();
    for hook in &found.items {
        let cells = (text(&hook.tenant), text(&hook.source), text(&hook.state));
        *counts.entry(cells).or_default() += 1;
    }
    let row = |((tenant, source, state), count): (_, u64)| [tenant, source, state, text(count)];
    if counts.is_empty() {
        eprintln!("warning: no hook matches. Names and values are compared exactly");
        context.warn_if_unknown(&filter.names);
    } else {
        if !args.yes {
            list_matches(&found.items);
        }
        let rows = counts.into_iter().map(row);
        eprintln!("{}\n", table(["TENANT", "SOURCE", "STATE", "HOOKS"], rows));
    }
    Ok(found)
}

fn list_matches(hooks: &[Event]) {
    let rows = hooks.iter().take(ERASE_LISTED_MAX).map(|hook| {
        let [id, received, source, event_type, _, _, key] = cells(hook);
        [id, received, source, event_type, key]
    });
    eprintln!(
        "{}",
        table(["ID", "RECEIVED", "SOURCE", "TYPE", "KEY"], rows)
    );
    if let more @ 1.. = hooks.len().saturating_sub(ERASE_LISTED_MAX) {
        eprintln!("and {more} more, which `ankusa hook list` shows with the same filters");
    }
    eprintln!();
}

/// Erases the hooks with these ids, or else all that match the filter, after counting them.
pub(super) fn erase(
    context: &mut Context<'_>,
    mut ids: Vec<String>,
    mut filter: Filter,
    args: &EraseArgs,
) -> Result<(), Failure> {
    let mut is_complete = true;
    let batches = ids.is_empty().then_some(false);
    match (ids.is_empty(), filter == Filter::default()) {
        (true, true) => {
            return Err(Failure::Usage(
                "give hook ids, or a filter such as --source or --where",
            ));
        }
        (false, false) => return Err(Failure::Usage("hook ids cannot be combined with a filter")),
        (false, true) => {}
        (true, false) => {
            if args.key.is_some() {
                context.resolve_tenant(&mut filter.names)?;
            }
            let found = to_erase(context, filter, args)?;
            is_complete = found.complete;
            ids.extend(found.items.into_iter().map(|item| item.id));
        }
    }
    let hooks = counted(ids.len() as u64, "hook");
    if args.dry_run {
        let json =
            json!({ "dry_run": true, "ids": ids, "complete": is_complete && !scope::is_partial() });
        return context.print(args.format, &json, format!("Would erase {hooks}."));
    }
    if !args.yes && !ids.is_empty() {
        let usage = "an erasure is permanent; confirm it with --yes, or count with --dry-run";
        confirm_deletion(&format!("Permanently erase {hooks}?"), usage)?;
    }
    let (mut json, mut erased, mut removed) = (json!({ "marked": false }), Vec::new(), 0);
    let (mut progress, total) = (Progress::new("erasing"), ids.len() as u64);
    let mut debounced = Vec::new();
    let mut expiry = String::new();
    let (mut whole_batches, mut mismatches) = (BTreeSet::new(), BTreeSet::new());
    // Requests come before elements, so that the node does not report one that is about to be erased.
    ids.sort_by_cached_key(|id| HookId::parse(id).map(|id| (element_id::is_derived(id), id)));
    for ids in ids.chunks(ERASE_BATCH) {
        progress.show(erased.len() as u64, total);
        let request = json!({ "ids": ids, "batches": batches });
        let done = context.call::<Erasure>("POST", "/v1/erasures", request)?;
        is_complete &= !done.incomplete;
        expiry = describe_expiry(&done).unwrap_or(expiry);
        erased.extend(done.body.ids);
        whole_batches.extend(done.body.whole_batches);
        mismatches.extend(done.body.mismatches);
        debounced.extend(done.body.debounced);
        (json, removed) = (done.json, removed + done.body.removed);
    }
    progress.end();
    let marked = if json["marked"] == true {
        " Marked in the archive."
    } else {
        ""
    };
    let summary = format!(
        "Erased {}. Removed from the store: {removed}.{marked}{expiry}",
        counted(erased.len() as u64, "hook")
    );
    let known = BTreeSet::from_iter(&erased);
    let has_unknown = ids.iter().any(|id| !known.contains(id));
    (json["ids"], json["removed"]) = (erased.into(), removed.into());
    json["debounced"] = json!(debounced);
    json["whole_batches"] = json!(whole_batches);
    json["mismatches"] = json!(mismatches);
    json["incomplete"] = (!is_complete || scope::is_partial()).into();
    context.print(args.format, &json, summary)?;
    super::stranded::warn(context, &debounced);
    for batch in &whole_batches {
        eprintln!(
            "warning: the batch {} is kept whole, and still has an erased element",
            text(batch)
        );
    }
    for mismatch in &mismatches {
        eprintln!(
            "warning: hook {} is kept as a mismatch of an erased hook. It may be a retry of that event, or another event",
            text(mismatch)
        );
    }
    let listed = counted(mismatches.len() as u64, "hook");
    let may_ask = !args.yes && !has_unknown && (1..=ERASE_BATCH).contains(&mismatches.len());
    if may_ask && ask(&format!("Permanently erase {listed} too?"))? == Some(true) {
        // The first hooks are named again, so that the result covers them.
        ids.extend(mismatches);
        let confirmed = EraseArgs {
            yes: true,
            ..args.clone()
        };
        return erase(context, ids, Filter::default(), &confirmed);
    }
    match is_complete {
        _ if has_unknown => Err(Failure::Failed(
            "some hooks were not erased, because they were not found in this credential's tenants",
        )),
        true => Ok(()),
        false if !whole_batches.is_empty() => Err(Failure::Failed(
            "the erasure is incomplete. Give the ID of each batch above to erase it with all its elements, and repeat this command",
        )),
        false if !mismatches.is_empty() => Err(Failure::Failed(
            "the erasure is incomplete. Look at each mismatch above with `ankusa hook show --body`, and give its ID to erase it",
        )),
        false => Err(Failure::Failed(
            "the search was incomplete, so other matching hooks may remain",
        )),
    }
}

/// `None` if nothing was erased, or the node is of a release that overwrites nothing.
fn describe_expiry(erasure: &Erasure) -> Option<String> {
    let cleared = date(erasure.cleared_by?);
    let expires = date(erasure.expires_at?);
    let last = match erasure.kept_by.join("; ").as_str() {
        "" => format!("The last copy expires by {expires}."),
        places => format!("After {expires}, a copy may be kept by: {}.", text(places)),
    };
    Some(format!(
        "\nThe bytes leave the WAL and any backups by {cleared}.\n{last}"
    ))
}

/// The id, time, source, type, state, result and key.
fn cells(item: &Event) -> [String; 7] {
    let failed = item
        .deliveries
        .iter()
        .find(|delivery| delivery.last.last_failure.is_some());
    let result = match failed.or(item.deliveries.first()) {
        Some(delivery) => last_result(&delivery.last),
        None => text(&item.reason),
    };
    [
        text(&item.id),
        date(item.received_at),
        item.source
            .as_ref()
            .map_or_else(|| text(&item.path), |_| path([&item.tenant, &item.source])),
        text(&item.event_type),
        text(&item.state),
        result,
        text(&item.dedupe_key),
    ]
}

/// Prints each matching hook once, oldest first, until the process is interrupted.
pub(super) fn tail(context: &mut Context<'_>, filter: &Filter, json: bool) -> Result<(), Failure> {
    if filter.until.is_some() {
        return Err(Failure::Usage(
            "--until does not apply to new hooks; use `ankusa hook list`",
        ));
    }
    let now_ms = || jiff::Timestamp::now().as_millisecond().unsigned_abs();
    let can_match_later =
        filter.state.is_some() || filter.status.is_some() || filter.delivered_since.is_some();
    let lookback_ms = if can_match_later {
        STATE_LOOKBACK_MS
    } else {
        LOOKBACK_MS
    };
    let (mut since, mut limit) = (filter.since, filter.since.map_or(TAIL_FIRST, |_| TAIL_MAX));
    // The hooks that a poll can return again, by time and id, and the oldest that may be printed.
    let (mut seen, mut floor) = (BTreeSet::<(u64, String)>::new(), None);
    let (mut is_first, mut is_down) = (true, false);
    loop {
        let (started_ms, filter) = (
            now_ms(),
            Filter {
                since,
                ..filter.clone()
            },
        );
        let query = Query {
            archived: Some(false),
            ..filter.clone().into()
        };
        match collect(context, query, limit, Some(POLL_INTERVAL * 2)) {
            Ok(found) => {
                let raw = found.json["items"].as_array().into_iter().flatten();
                for (item, raw) in found
                    .items
                    .iter()
                    .zip(raw)
                    .collect::<Vec<_>>()
                    .into_iter()
                    .rev()
                {
                    let key = (item.received_at, item.id.clone());
                    if floor.as_ref().is_none_or(|floor| key >= *floor) && seen.insert(key) {
                        let line = if json {
                            escape::json(&raw.to_string())
                        } else {
                            let node = raw["node"].is_string().then(|| text(&raw["node"]));
                            let cells: Vec<_> = cells(item).into_iter().chain(node).collect();
                            cells.join("  ")
                        };
                        writeln!(context.out, "{line}")?;
                    }
                }
                context.out.flush()?;
                if is_first && found.items.is_empty() {
                    context.warn_if_unknown(&filter.names);
                }
                if limit == TAIL_FIRST && found.items.len() == limit {
                    floor = seen.first().cloned();
                } else if limit == TAIL_MAX && found.next.is_some() {
                    eprintln!(
                        "warning: older hooks of this interval were skipped, because there are too many; narrow the filter"
                    );
                }
                let oldest_ms = started_ms
                    .saturating_sub(lookback_ms)
                    .max(since.unwrap_or(0));
                seen = seen.split_off(&(oldest_ms, String::new()));
                (since, limit, is_first, is_down) = (Some(oldest_ms), TAIL_MAX, false, false);
            }
            Err(
                error @ (CallError::Unreachable(..)
                | CallError::Broken(..)
                | CallError::Refused { status: 503, .. }),
            ) if !is_first => {
                if !std::mem::replace(&mut is_down, true) {
                    eprintln!("warning: {error}; retrying");
                }
            }
            Err(error) => return Err(error.into()),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
