//! `replay start | list | show | pause | resume | cancel`.

use std::io::{self, IsTerminal};
use std::time::Duration;

use ankusa_api::{DryRun, Replay, Replays};
use ankusa_jobs::replay::{Pause, RATE_AUTO, restored};
use ankusa_runtime::eprintln;
use ankusa_runtime::text::counted;
use clap::{Args, Subcommand};
use serde_json::Value;

use super::filters::{DeadFilter, ask, pin_arrivals, pin_dead_letters};
use super::replay_checks::{
    check_match, mismatches, needs_match, note_decisions, note_mismatches, warn_if_skipped,
};
use super::requests::{Filter, ReplayChange, ReplayRequest};
use super::tenant::scope;
use super::{Context, Failure, Format};
use crate::admin_client::{CallError, Response};
use crate::args::{hook_id, name};
use crate::output::{date, fields, table_with_optional, text};
use crate::progress::Progress;

const ROUTE: &str = "/v1/replays";
pub(super) const INCOMPLETE: Failure =
    Failure::Failed("the search was incomplete, so other matching hooks may not have been resent");
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub(crate) enum ReplayCommand {
    /// Start resending all dead letters, or those that match the filters
    ///
    /// Without a filter, the command asks for confirmation if it runs on a terminal.
    Start {
        #[command(flatten)]
        filter: Box<DeadFilter>,
        /// Resend hooks from the archive instead; requires --since or --id
        #[arg(long, conflicts_with = "status")]
        archive: bool,
        #[command(flatten)]
        target: Box<Target>,
        #[command(flatten)]
        job: JobArgs,
    },
    /// List the replays
    List(Format),
    /// Show one replay
    Show {
        #[command(flatten)]
        job: JobId,
        /// Wait until the replay has queued all its hooks
        #[arg(long)]
        wait: bool,
    },
    /// Pause a replay
    Pause(JobId),
    /// Resume a paused replay, or change its rate
    Resume {
        #[command(flatten)]
        job: JobId,
        /// Hooks per second, 1 to 10000, or auto
        #[arg(long, value_parser = rate)]
        rate: Option<Value>,
    },
    /// Cancel a replay; hooks that it has already queued are still delivered
    Cancel(JobId),
}

#[derive(Debug, Args)]
pub(crate) struct Target {
    /// Deliver to this source of the same tenant, for example after a rename; requires --source
    #[arg(long, value_name = "SOURCE", value_parser = name, requires = "source", conflicts_with = "archive")]
    to_source: Option<String>,
    /// Deliver to this sink. Without --sink, applies to the sink that is no longer configured;
    /// requires --source
    #[arg(long, value_name = "SINK", value_parser = name, requires = "source", conflicts_with = "archive")]
    to_sink: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct JobId {
    /// The replay id
    #[arg(value_parser = name)]
    id: String,
    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Args)]
pub(crate) struct JobArgs {
    /// Only this hook; repeat it or separate ids with commas
    #[arg(long = "id", value_name = "ID", value_delimiter = ',', value_parser = hook_id)]
    pub(super) ids: Option<Vec<String>>,
    /// Hooks per second, 1 to 10000, or auto for as many as the consumer takes after new hooks [default: 200]
    #[arg(long, value_parser = rate)]
    rate: Option<Value>,
    /// Also send decisions, such as Slack commands, to the sink that decides them [default with --id]
    #[arg(long, conflicts_with = "skip_decisions")]
    include_decisions: bool,
    /// Send no decision to the sink that decides it [default without --id]
    #[arg(long)]
    skip_decisions: bool,
    /// Only count what would be sent
    #[arg(long)]
    dry_run: bool,
    /// Wait until all hooks are queued for delivery
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    format: Format,
}

pub(crate) fn run(context: &mut Context<'_>, command: ReplayCommand) -> Result<(), Failure> {
    let (job, state, per_second) = match command {
        ReplayCommand::Start {
            filter,
            archive,
            target,
            job,
        } => {
            let request = ReplayRequest {
                kind: if archive { "archive" } else { "dlq" },
                filter: filter.into_filter(),
                to_source: target.to_source,
                to_sink: target.to_sink,
                ..ReplayRequest::default()
            };
            return start(context, request, &job);
        }
        ReplayCommand::List(format) => return list(context, format),
        ReplayCommand::Show { job, wait } => {
            let view = context.get(&format!("{ROUTE}/{}", job.id))?;
            return match wait {
                true => follow(context, view, None, None, job.format),
                false => print(context, &view, job.format),
            };
        }
        ReplayCommand::Pause(job) => (job, "paused", None),
        ReplayCommand::Resume { job, rate } => (job, "running", rate),
        ReplayCommand::Cancel(job) => (job, "cancelled", None),
    };
    let change = ReplayChange { state, per_second };
    let view = context.call("PATCH", &format!("{ROUTE}/{}", job.id), &change)?;
    print(context, &view, job.format)
}

fn rate(text: &str) -> Result<Value, &'static str> {
    match text.parse::<u16>() {
        Ok(rate @ 1..=10_000) => Ok(rate.into()),
        _ if text == "auto" => Ok(text.into()),
        _ => Err("expected 1 to 10000, or auto"),
    }
}

/// Starts a job for the hooks that `request` selects.
pub(super) fn start(
    context: &mut Context<'_>,
    mut request: ReplayRequest,
    args: &JobArgs,
) -> Result<(), Failure> {
    let kind = request.kind;
    if kind == "archive" && request.filter.since.is_none() && args.ids.is_none() {
        return Err(Failure::Usage("--archive requires --since or --id"));
    }
    let is_unfiltered = request.filter == Filter::default() && args.ids.is_none();
    let is_terminal = io::stdin().is_terminal();
    let asks = !args.yes
        && !args.dry_run
        && match kind {
            "events" => args.ids.is_none(),
            _ => kind == "dlq" && is_unfiltered && is_terminal,
        };
    if asks && !is_terminal {
        return Err(Failure::Usage(
            "confirm the resend with --yes, or count with --dry-run",
        ));
    }
    context.resolve_tenant(&mut request.filter.names)?;
    let is_default = args.ids.is_none() && kind != "quarantine";
    request.skip_decisions = match args.include_decisions {
        true => Some(false),
        false => (args.skip_decisions || is_default).then_some(true),
    };
    (request.ids, request.per_second) = (args.ids.clone(), args.rate.clone());
    let needs_match = needs_match(&request);
    if asks && kind == "dlq" {
        pin_dead_letters(context, &mut request.filter)?;
    } else if asks {
        pin_arrivals(context, &mut request.filter)?;
    }
    if kind == "events" && request.ids.is_none() {
        super::search::note_older_deliveries(context, &request.filter);
    }
    let names = &request.filter.names;
    if args.dry_run {
        let count = count(context, &request)?;
        warn_if_skipped(context, names, kind, count.skipped);
        return context.print(
            args.format,
            &count.json,
            format!(
                "Would send {} and skip {}{}.",
                matched(&count, kind),
                count.skipped,
                scope(names)
            ),
        );
    }
    let named = request.ids.as_ref().filter(|_| kind == "events");
    let named = named.map(|ids| std::collections::BTreeSet::from_iter(ids).len() as u64);
    let mut total = None;
    let mut is_complete = true;
    let mut waits = args.wait;
    if args.wait || asks || needs_match {
        let count = count(context, &request)?;
        if kind == "events" && named.is_none() {
            is_complete = super::search::is_resend_complete(context, &request.filter)?;
        }
        // A count can run out of time, but the job continues. Only its end shows whether it has found every hook.
        if !waits && !count.complete && named.is_some_and(|named| count.matched < named) {
            eprintln!("The count has not found every hook, so the command waits for the job.");
            waits = true;
        }
        if needs_match && is_complete {
            check_match(context, &request, &count)?;
        }
        if !waits {
            warn_if_skipped(context, names, kind, count.skipped);
        }
        let count = match asks && (count.matched > 0 || !count.complete) {
            true => confirm(context, &request, count)?,
            false => count,
        };
        if kind == "events" && !asks && !waits && !args.format.json {
            eprintln!("Resending {}.", matched(&count, kind));
        }
        total = count.complete.then(|| count.matched + count.skipped);
    } else if kind == "dlq"
        // A failed dry run does not prevent a replay by name.
        && let Ok(count) = count(context, &request)
        && count.skipped > 0
    {
        check_match(context, &request, &count)?;
        warn_if_skipped(context, names, kind, count.skipped);
    } else if kind == "archive" {
        // Only for its warnings.
        let _ = count(context, &request);
    }
    let view = context.call("POST", ROUTE, &request)?;
    match waits {
        true => follow(context, view, total, named, args.format)?,
        false => print(context, &view, args.format)?,
    }
    is_complete.then_some(()).ok_or(INCOMPLETE)
}

/// Asks whether to send the counted hooks, and returns the confirmed count. A hook can begin to match meanwhile, for
/// example because its delivery ends, so a higher count is confirmed again.
fn confirm(
    context: &Context<'_>,
    request: &ReplayRequest,
    first: Response<DryRun>,
) -> Result<Response<DryRun>, Failure> {
    let require_yes = |count: &DryRun| {
        let hooks = matched(count, request.kind);
        match ask(&format!("Resend {hooks}{}?", scope(&request.filter.names)))? {
            Some(true) => Ok(()),
            _ => Err(Failure::Failed("cancelled; nothing was sent")),
        }
    };
    require_yes(&first)?;
    if !first.complete {
        return Ok(first);
    }
    let second = count(context, request)?;
    if second.matched <= first.matched {
        return Ok(first);
    }
    eprintln!(
        "More hooks match now. The job also sends those that begin to match before it reaches them."
    );
    require_yes(&second)?;
    Ok(second)
}

/// What a dry run would send, such as `at least 5 hooks`.
fn matched(count: &DryRun, kind: &str) -> String {
    let bound = if count.complete { "" } else { "at least " };
    let noun = if kind == "dlq" { "dead letter" } else { "hook" };
    format!("{bound}{}", counted(count.matched, noun))
}

/// Makes a dry run. Warns of decisions, of the order and, if nothing matches, of mistyped names.
fn count(context: &Context<'_>, request: &ReplayRequest) -> Result<Response<DryRun>, CallError> {
    let (mut progress, mut request) = (Progress::new("counting"), request.clone());
    request.dry_run = Some(true);
    let count = context.call::<DryRun>("POST", ROUTE, &request);
    progress.end();
    if let Ok(count) = &count {
        note_decisions(&request, count);
        note_mismatches(count.mismatches);
        if count.order_warning.is_some() && (count.matched > 0 || !count.complete) {
            eprintln!("warning: {}", text(&count.order_warning));
        }
    }
    if matches!(&count, Ok(count) if count.matched == 0)
        || matches!(count, Err(CallError::Refused { status: 404, .. }))
    {
        context.warn_if_unknown(&request.filter.names);
    }
    count
}

/// Shows the progress of a job until it stops or reports an error. `named` is the number of IDs that a resend names.
fn follow(
    context: &mut Context<'_>,
    mut job: Response<Replay>,
    total: Option<u64>,
    named: Option<u64>,
    format: Format,
) -> Result<(), Failure> {
    let id = text(&job.id);
    let mut progress = Progress::new(format!("replay {id}"));
    while job.state == "running" && job.error.is_none() {
        progress.rename(&format!("replay {id}: {} queued", job.moved));
        if let Some(total) = total {
            progress.show(job.scanned, total);
        }
        std::thread::sleep(POLL_INTERVAL);
        match context.get(&format!("{ROUTE}/{id}")) {
            Err(CallError::Refused { status: 503, .. }) => {}
            response => job = response?,
        }
    }
    progress.end();
    print(context, &job, format)?;
    match job.state.as_str() {
        "done" if job.incomplete && named.is_none_or(|named| job.moved < named) => Err(INCOMPLETE),
        "done" if job.kind == "quarantine" && job.mismatches > 0 => Ok(()),
        "done" if job.moved + job.duplicates == 0 => Err(Failure::Failed(
            "the replay finished without queuing a hook",
        )),
        "done" => Ok(()),
        "running" => Err(Failure::Failed(
            "the replay reported an error; the node keeps retrying it",
        )),
        _ => Err(Failure::Failed(
            "the replay was paused or cancelled before it finished",
        )),
    }
}

fn print(context: &mut Context<'_>, job: &Response<Replay>, format: Format) -> Result<(), Failure> {
    if job.error.is_some() {
        eprintln!("warning: {}", text(&job.error));
    }
    if job.incomplete {
        eprintln!(
            "warning: the job could not examine every hook; `ankusa hook list` with the same filters, or with --state unknown, says why"
        );
    }
    if job.reason.as_deref() == Some(Pause::KeepsDying.word()) {
        eprintln!(
            "note: the oldest hooks go first, and most have become dead letters again; `ankusa dlq causes` shows where. \
             Repair that sink and resume the job, or cancel it and leave those hooks out with --sink, --status or --since"
        );
    }
    if job.duplicates > 0 {
        eprintln!(
            "note: {} not queued, because the same event was already accepted",
            counted(job.duplicates, "duplicate")
        );
    }
    if job.kind == "quarantine" && job.mismatches > 0 {
        eprintln!(
            "note: {} not queued, because another hook has the same dedupe key; see `ankusa dlq list --status mismatch`",
            mismatches(job.mismatches)
        );
    }
    warn_if_skipped(context, &job.names, &job.kind, job.skipped);
    let summary = fields([
        ("Replay", text(&job.id)),
        ("Kind", text(&job.kind)),
        ("State", text(&job.state)),
        ("Paused by", text(&job.reason)),
        ("Selection", selection(job)),
        (
            "Rate",
            match job.per_second {
                RATE_AUTO => "auto".into(),
                rate => format!("{rate} per second"),
            },
        ),
        ("Started", date(job.started_at)),
        ("Finished", date(job.finished_at)),
        ("Queued", text(job.moved)),
        (
            "Duplicates",
            text((job.duplicates > 0).then_some(job.duplicates)),
        ),
        (
            "Mismatches",
            text((job.mismatches > 0).then_some(job.mismatches)),
        ),
        ("Skipped", text(job.skipped)),
    ]);
    context.print(format, &job.json, summary)
}

fn list(context: &mut Context<'_>, format: Format) -> Result<(), Failure> {
    let page = context.get::<Replays>(ROUTE)?;
    let jobs = &page.items;
    let rows = jobs.iter().map(|job| {
        [
            text(&job.id),
            text(&job.kind),
            match job.reason.as_deref() == Some(restored::REASON) {
                true => "paused (restored)".into(),
                false => text(&job.state),
            },
            date(job.started_at),
            text(job.moved),
            text(job.skipped),
            selection(job),
            text(&job.error),
        ]
    });
    let table = table_with_optional(
        [
            "ID",
            "KIND",
            "STATE",
            "STARTED",
            "QUEUED",
            "SKIPPED",
            "SELECTION",
            "ERROR",
        ],
        &["QUEUED", "STARTED", "KIND", "SKIPPED", "SELECTION"],
        rows,
    );
    context.print(
        format,
        &page.json,
        if jobs.is_empty() {
            "No replays."
        } else {
            table.as_str()
        },
    )
}

fn selection(job: &Replay) -> String {
    let count = |ids: &Value| ids.as_array().map_or(0, Vec::len);
    let parts = job.filter.iter().map(|(name, value)| match name.as_str() {
        _ if name.ends_with("since") || name.ends_with("until") => {
            format!("{name} {}", date(value.as_u64()))
        }
        "ids" if count(value) == 1 => format!("id {}", text(value)),
        "ids" => format!("{} ids", count(value)),
        _ => format!("{name} {}", text(value)),
    });
    let parts: Vec<_> = parts.collect();
    if parts.is_empty() {
        "all".into()
    } else {
        parts.join(", ")
    }
}
