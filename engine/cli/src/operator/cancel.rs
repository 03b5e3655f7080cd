//! `hook cancel`.

use std::time::{Duration, Instant};

use ankusa_api::Cancellation;
use ankusa_jobs::scan::cancel::EXAMPLES_MAX;
use ankusa_runtime::eprintln;
use clap::Args;
use serde_json::{Value, json};

use super::filters::{HookFilter, ask, require_filter_or_all};
use super::requests::{Filter, PurgeRequest};
use super::tenant::scope;
use super::{Context, Failure, Format, hook};
use crate::admin_client::CallError;
use crate::args::{hook_id, sink_name};
use crate::progress::Progress;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const EFFECT: &str = "Cancelled deliveries become dead letters. Until you replay or purge them, they fail\n\
    `ankusa report --check`, and can block their group at an ordered sink.";

#[derive(Debug, Args)]
pub(crate) struct CancelArgs {
    /// The hook ids, at most 1000. Without them, the filters select the deliveries
    #[arg(num_args = 1..=1000, value_name = "ID", value_parser = hook_id)]
    ids: Option<Vec<String>>,
    #[command(flatten)]
    hooks: HookFilter,
    /// Filter by sink
    #[arg(long, value_parser = sink_name)]
    sink: Option<String>,
    /// Select every waiting delivery; required if there is no ID or filter
    #[arg(long)]
    all: bool,
    /// Only show what would be cancelled
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; required without a terminal
    #[arg(long, short)]
    yes: bool,
    /// Give running attempts this long to end, and otherwise exit with code 75
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    wait: u16,
    #[command(flatten)]
    format: Format,
}

pub(super) fn run(context: &mut Context<'_>, args: CancelArgs) -> Result<(), Failure> {
    let ids = args.ids.as_deref();
    let mut filter = args.hooks.into_filter();
    filter.names.sink = args.sink;
    require_filter_or_all(
        &filter,
        ids,
        args.all,
        "give a hook ID, a filter such as --source, or --all",
    )?;
    context.resolve_tenant(&mut filter.names)?;
    let selected = request(context, &filter, ids, true)?;
    let mut result = json!({
        "dry_run": args.dry_run, "matched": selected.matched, "cancelled": 0, "running": 0,
        "examples": selected.examples,
    });
    if selected.matched == 0 {
        return context.print(args.format, &result, "No waiting delivery matches.");
    }
    let owners = match filter.names.tenant.is_none() && ids.is_none() {
        true => " (all tenants)".into(),
        false => scope(&filter.names),
    };
    let preview = format!(
        "{}\n\nSelected deliveries{owners}: {}.\n{EFFECT}",
        hook::waiting_table(&selected.examples, &Value::Null),
        selected.matched
    );
    if args.dry_run {
        return context.print(args.format, &result, preview);
    }
    eprintln!("{preview}");
    if !args.yes {
        confirm()?;
    }
    // The operator has not seen the hooks that have arrived since.
    filter.until = selected.until;
    let done = request(context, &filter, ids, false).map_err(Failure::PartialCancel)?;
    result["cancelled"] = done.cancelled.into();
    result["running"] = done.running.into();
    let mut text = format!("Cancelled deliveries: {}.", done.cancelled);
    if done.running > 0 {
        text += &format!(
            " Running attempts, which are not retried if they fail: {}.",
            done.running
        );
    }
    context.print(args.format, &result, text)?;
    let deadline = Instant::now() + Duration::from_secs(args.wait.into());
    while done.running > 0 && request(context, &filter, ids, true)?.matched > 0 {
        if Instant::now() >= deadline {
            return Err(Failure::StillRunning);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn confirm() -> Result<(), Failure> {
    match ask("Turn them into dead letters?")? {
        Some(true) => Ok(()),
        Some(false) => Err(Failure::Failed("nothing was changed")),
        None => Err(Failure::Usage("nothing was changed; confirm with --yes")),
    }
}

/// Repeats the request until it has covered all hooks, and adds up the responses.
fn request(
    context: &Context<'_>,
    filter: &Filter,
    ids: Option<&[String]>,
    dry_run: bool,
) -> Result<Cancellation, CallError> {
    let _progress = Progress::new(if dry_run { "counting" } else { "cancelling" });
    let mut request = PurgeRequest {
        filter,
        ids,
        all: ids.is_none() && *filter == Filter::default(),
        only_decisions: None,
        dry_run,
        cursor: None,
    };
    let mut sum = Cancellation::default();
    loop {
        let batch: Cancellation = context.call("POST", "/v1/hooks/cancel", &request)?.body;
        sum.matched += batch.matched;
        sum.cancelled += batch.cancelled;
        sum.running += batch.running;
        sum.until = sum.until.max(batch.until);
        sum.examples.extend(batch.examples);
        sum.examples.truncate(EXAMPLES_MAX);
        request.cursor = batch.next;
        if request.cursor.is_none() {
            return Ok(sum);
        }
    }
}
