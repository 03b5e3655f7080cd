//! `hook list | tail | find | show | waiting | cancel | resend | erase`.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use ankusa_api::{HookHistory, Names, Search, WaitingDelivery};
use ankusa_routing::dedupe::MISMATCH_PART;
use ankusa_runtime::eprintln;
use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;
use serde_json::Value;

use super::filters::{EventFilter, NameArgs, Page};
use super::replay::{self, JobArgs};
use super::requests::{Filter, Query, ReplayRequest};
use super::search::{collect, warn_of_gaps};
use super::{Context, Failure, Format, List, events, hook_view};
use crate::admin_client::{CallError, Response};
use crate::args::{hook_id, sink_name};
use crate::output::{block, date, last_result, path, table_with_optional, text};
use crate::progress::Progress;

/// The most hooks that a search by key returns.
const FOUND_MAX: usize = 20;

#[derive(Debug, Subcommand)]
pub(crate) enum HookCommand {
    /// List or search the hooks in the store, the history and the archive, newest first
    List {
        #[command(flatten)]
        filter: Box<EventFilter>,
        /// Search only the archive, for the hooks of all nodes, including lost nodes
        #[arg(long)]
        archived: bool,
        #[command(flatten)]
        page: Page,
        #[command(flatten)]
        format: Format,
    },
    /// Print the last hooks, and then new ones as they arrive
    Tail {
        #[command(flatten)]
        filter: Box<EventFilter>,
        /// Print one JSON object per line
        #[arg(long)]
        json: bool,
    },
    /// Show what happened to an event, given the provider's event id
    Find {
        /// The provider's event id, which the source uses as its dedupe key
        #[arg(long, required_unless_present = "event_id", allow_hyphen_values = true, value_parser = NonEmptyStringValueParser::new())]
        key: Option<String>,
        /// The same as --key
        #[arg(conflicts_with = "key", value_parser = NonEmptyStringValueParser::new())]
        event_id: Option<String>,
        /// If the hook is waiting, first give it up to this long to be delivered
        #[arg(long, value_name = "SECONDS", default_value_t = 0)]
        wait: u16,
        #[command(flatten)]
        names: NameArgs,
        #[command(flatten)]
        format: Format,
    },
    /// Show what happened to a hook, given its id
    Show {
        /// The hook id (a UUID) from the 201 response
        #[arg(value_parser = hook_id)]
        id: String,
        /// Include the headers and the body
        #[arg(long)]
        body: bool,
        /// Print only the body: unchanged if piped, escaped on a terminal
        #[arg(long, conflicts_with_all = ["json", "table"])]
        raw: bool,
        #[command(flatten)]
        format: Format,
    },
    /// List waiting deliveries, oldest hook first, with the reason for each
    Waiting {
        #[command(flatten)]
        names: NameArgs,
        /// Filter by sink
        #[arg(long, value_parser = sink_name)]
        sink: Option<String>,
        /// Maximum number of entries, 1 to 1000
        #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
        limit: u16,
        #[command(flatten)]
        format: Format,
    },
    /// Stop retrying waiting deliveries, and keep them as dead letters
    ///
    /// A replay sends them again, but a provider's duplicate does not. A running attempt ends first.
    Cancel(Box<super::cancel::CancelArgs>),
    /// Count the hooks that `hook list` shows with these filters, ask, and resend them
    ///
    /// If a hook has dead letters, only those are retried. A waiting hook is skipped. Any other hook
    /// is sent to the current sinks of its source, which needs its body from the archive. --sink
    /// names one of them, also one that never had the hook.
    Resend {
        #[command(flatten)]
        filter: Box<EventFilter>,
        /// Only the hooks with this event id of the provider, as in `hook find`
        #[arg(long, requires = "source", conflicts_with = "ids", allow_hyphen_values = true, value_parser = NonEmptyStringValueParser::new())]
        key: Option<String>,
        #[command(flatten)]
        job: JobArgs,
    },
    /// Permanently erase hooks: end their deliveries, and never show or resend them
    ///
    /// Copies of the body remain in the backups and the intake log until they expire. See
    /// docs/operate/data-retention.md.
    Erase {
        /// The hook ids, at most 100. Without them, the filters of `hook list` select the hooks
        #[arg(num_args = 1..=100, value_name = "ID", value_parser = hook_id)]
        ids: Vec<String>,
        #[command(flatten)]
        filter: Box<EventFilter>,
        #[command(flatten)]
        args: events::EraseArgs,
    },
}

pub(crate) fn run(context: &mut Context<'_>, command: HookCommand) -> Result<(), Failure> {
    match command {
        HookCommand::List {
            filter,
            archived,
            page,
            format,
        } => events::list(context, filter.into_filter(), archived, &page, format),
        HookCommand::Tail { filter, json } => events::tail(context, &filter.into_filter(), json),
        HookCommand::Resend {
            filter,
            key,
            mut job,
        } => {
            let mut request = ReplayRequest {
                kind: "events",
                filter: filter.into_filter(),
                ..ReplayRequest::default()
            };
            let mut is_complete = true;
            if let Some(key) = key {
                context.resolve_tenant(&mut request.filter.names)?;
                let names = Names {
                    sink: None,
                    ..request.filter.names.clone()
                };
                let filter = Filter {
                    since: request.filter.since,
                    until: request.filter.until,
                    ..names.into()
                };
                let names_mismatch = key.contains(MISMATCH_PART);
                let found = search(context, key, filter, FOUND_MAX + 1)?;
                check_found(&found)?;
                is_complete = found.complete;
                // The search also finds the mismatches of the key, and a job sends those whose ID it has.
                let wanted = found.items.iter().filter(|hook| {
                    let key = hook.dedupe_key.as_deref().unwrap_or_default();
                    names_mismatch || !key.contains(MISMATCH_PART)
                });
                let ids = Vec::from_iter(wanted.map(|hook| hook.id.clone()));
                if ids.is_empty() {
                    return Err(Failure::Failed(
                        "only mismatches have that key; resend them by their IDs",
                    ));
                }
                job.ids = Some(ids);
            }
            replay::start(context, request, &job)?;
            is_complete.then_some(()).ok_or(replay::INCOMPLETE)
        }
        HookCommand::Cancel(args) => super::cancel::run(context, *args),
        HookCommand::Erase { ids, filter, args } => {
            events::erase(context, ids, filter.into_filter(), &args)
        }
        HookCommand::Find {
            key,
            event_id,
            wait,
            names,
            format,
        } => find(
            context,
            key.or(event_id).unwrap_or_default(),
            names.with_sink(None),
            Duration::from_secs(wait.into()),
            format,
        ),
        HookCommand::Show { id, raw: true, .. } => raw_body(context, id),
        HookCommand::Show {
            id, body, format, ..
        } => show(context, id, body, format),
        HookCommand::Waiting {
            names,
            sink,
            limit,
            format,
        } => waiting(context, names.with_sink(sink), limit, format),
    }
}

/// Finds the hooks of a key. If the node does not finish in one request, continues until it has `enough`
/// hooks from the archive.
fn search(
    context: &Context<'_>,
    key: String,
    filter: Filter,
    enough: usize,
) -> Result<Response<Search>, Failure> {
    let query = |filter: Filter, archived| Query {
        key: Some(key.clone()),
        archived,
        ..filter.into()
    };
    let mut progress = Progress::new("searching");
    let found = context.call::<Search>(
        "GET",
        "/v1/search",
        query(filter.names.clone().into(), None),
    )?;
    progress.end();
    if found.complete || found.items.len() >= FOUND_MAX {
        return Ok(found);
    }
    let (mut items, mut is_complete) = (
        found.json["items"].as_array().cloned().unwrap_or_default(),
        None,
    );
    for (archived, limit) in [(false, FOUND_MAX + 1), (true, enough)] {
        let mut more = match collect(context, query(filter.clone(), Some(archived)), limit, None) {
            // The node does not have this place.
            Err(CallError::Refused {
                status: 400 | 409, ..
            }) => continue,
            Err(error) if !items.is_empty() => {
                eprintln!("warning: {error}");
                is_complete = Some(false);
                break;
            }
            more => more?.body,
        };
        // The next step has the hooks of those nodes.
        more.departed.clear();
        warn_of_gaps(&more);
        let has_ended = more.next.is_none() && more.items.len() <= FOUND_MAX;
        *is_complete.get_or_insert(true) &= has_ended && more.damaged + more.unevaluated == 0;
        for hook in more.items.iter().take(FOUND_MAX) {
            if found.items.iter().all(|known| known.id != hook.id) {
                items.push(history(context, hook.id.clone(), false)?.json);
            }
        }
        if !more.items.is_empty() {
            break;
        }
    }
    let mut json = found.json;
    (json["items"], json["complete"]) = (items.into(), (is_complete == Some(true)).into());
    Ok(Response::parse(json)?)
}

fn find(
    context: &mut Context<'_>,
    key: String,
    names: Names,
    wait: Duration,
    format: Format,
) -> Result<(), Failure> {
    const POLL_INTERVAL: Duration = Duration::from_millis(200);
    let deadline = Instant::now() + wait;
    let found = loop {
        let found = search(context, key.clone(), names.clone().into(), 1)?;
        if Instant::now() >= deadline || found.items.iter().all(|hook| hook.state != "waiting") {
            break found;
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    let hooks: Vec<_> = (found.items.iter().enumerate())
        .map(|(row, hook)| hook_view::render(hook, &found.json["items"][row]))
        .collect();
    if format.json || !hooks.is_empty() {
        context.print(format, &found.json, hooks.join("\n\n"))?;
    }
    check_found(&found)
}

fn check_found(found: &Response<Search>) -> Result<(), Failure> {
    if !found.complete {
        eprintln!(
            "warning: the search is incomplete: it has not examined every hook, so others may match"
        );
    }
    match found.items.is_empty() {
        true if !found.complete => Err(Failure::Failed(
            "the key is not among the hooks that were examined",
        )),
        true => Err(Failure::NoKey(match found.json["scope"].is_object() {
            true => {
                "no node that answered has a record of that key, so the outcome is unknown. The event may have"
            }
            false => {
                "this node has no record of that key, so the outcome is unknown. The event may have gone to another node,"
            }
        })),
        false => Ok(()),
    }
}

const UNREAD_ARCHIVE: Failure =
    Failure::Failed("the archive could not be read, and may still have the hook; try again");

/// Fails if the body may be in an archive that could not be read.
pub(super) fn check_archive(hook: &HookHistory) -> Result<(), Failure> {
    match hook.body_base64.is_none() && hook.archive_error.is_some() {
        true => Err(UNREAD_ARCHIVE),
        false => Ok(()),
    }
}

pub(super) fn history(
    context: &Context<'_>,
    id: String,
    body: bool,
) -> Result<Response<HookHistory>, Failure> {
    let hook = context.get::<HookHistory>(&format!("/v1/hooks/{id}/history?body={body}"))?;
    if let Some(error) = &hook.archive_error {
        eprintln!("warning: cannot read the archive: {}", text(error));
    }
    // A node that has not answered has an exit code of its own.
    if hook.found_in.is_empty() && hook.archive_error.is_some() && !crate::scope::is_partial() {
        Err(UNREAD_ARCHIVE)
    } else if hook.found_in.is_empty() {
        Err(Failure::NoHook(id))
    } else {
        Ok(hook)
    }
}

fn show(context: &mut Context<'_>, id: String, body: bool, format: Format) -> Result<(), Failure> {
    let hook = history(context, id, body)?;
    let checked = if body { check_archive(&hook) } else { Ok(()) };
    if body && hook.body_base64.is_none() && checked.is_ok() {
        eprintln!("warning: the headers and the body are no longer available");
    }
    checked.and(context.print(format, &hook.json, hook_view::render(&hook, &hook.json)))
}

fn raw_body(context: &mut Context<'_>, id: String) -> Result<(), Failure> {
    let hook = history(context, id, true)?;
    check_archive(&hook)?;
    let body = hook_view::body(&hook.body);
    let body = body.ok_or(Failure::Failed(
        "the body is no longer available; only the archive keeps finished hooks",
    ))?;
    match io::stdout().is_terminal() {
        true => writeln!(context.out, "{}", block(&body))?,
        false => context.out.write_all(&body)?,
    }
    Ok(())
}

fn waiting(
    context: &mut Context<'_>,
    names: Names,
    limit: u16,
    format: Format,
) -> Result<(), Failure> {
    let query = Query {
        details: Some(true),
        limit: Some(limit.into()),
        ..Filter::from(names.clone()).into()
    };
    let page = context.call::<List<WaitingDelivery>>("GET", "/v1/hooks", &query)?;
    context.print_list(
        format,
        &page,
        &names,
        waiting_table(&page.items, &page.json),
    )
}

/// `response` has the node of each item, if that is known.
pub(super) fn waiting_table(items: &[WaitingDelivery], response: &Value) -> String {
    let rows = items.iter().enumerate().map(|(row, item)| {
        [
            text(&item.id),
            crate::scope::node_of(response, "items", row),
            path(item.names.parts()),
            date(item.received_at),
            text(ankusa_api::Details::requests(
                item.details.as_ref(),
                item.attempts,
            )),
            last_result(&item.last),
            text(&item.waits_for),
            text(item.details.as_ref().map(|details| &details.dedupe_key)),
        ]
    });
    table_with_optional(
        [
            "ID",
            "NODE",
            "SINK",
            "RECEIVED",
            "ATTEMPTS",
            "FAILURE",
            "WAITS FOR",
            "KEY",
        ],
        &["SINK", "FAILURE", "RECEIVED", "ATTEMPTS", "NODE", "KEY"],
        rows,
    )
}
