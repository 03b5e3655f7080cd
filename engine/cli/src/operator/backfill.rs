//! `source backfill`.

use std::time::Duration;

use ankusa_api::{Backfill, BackfillRun, Names, to_value};
use clap::Args;
use serde_json::json;

use super::{Context, Failure, Format};
use crate::args::{name, source_name};
use crate::output::{date, escape};
use crate::progress::Progress;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub(crate) struct BackfillArgs {
    /// A source that has the setting `backfill`
    #[arg(long, value_parser = source_name)]
    source: String,
    /// The tenant of the source; required if --source matches several
    #[arg(long, value_parser = name)]
    tenant: Option<String>,
    /// The start of the period: an age (2h), a date in UTC, or RFC 3339 (2026-12-01T09:00Z)
    #[arg(long, value_name = "TIME", value_parser = super::filters::time)]
    since: u64,
    /// List the failed events and request nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    format: Format,
}

pub(super) fn run(context: &mut Context<'_>, args: BackfillArgs) -> Result<(), Failure> {
    let mut names = Names {
        tenant: args.tenant,
        source: Some(args.source.clone()),
        sink: None,
    };
    context.resolve_tenant(&mut names)?;
    let tenant = names.tenant.as_deref().unwrap_or("default");
    let path = format!("/v1/tenants/{tenant}/sources/{}/backfill", args.source);
    let request = json!({ "since": args.since, "dry_run": args.dry_run });
    let began_at = context
        .call::<BackfillRun>("POST", &path, request)?
        .began_at;
    let mut progress = Progress::new("backfill");
    let run = loop {
        std::thread::sleep(POLL_INTERVAL);
        let run = context.get::<Backfill>(&path)?.manual.clone();
        let run = run.filter(|run| run.began_at == began_at).ok_or(Failure::Failed(
            "the result is unknown, because the node was restarted or reconfigured; run the command again",
        ))?;
        if run.ended {
            break run;
        }
        progress.show(run.requested + run.refused, run.failed);
    };
    progress.end();
    context.print(args.format, &to_value(&run), summary(&run))?;
    match run.error.is_some() || run.refused > 0 || run.truncated {
        true => Err(Failure::Failed("the backfill is incomplete")),
        false => Ok(()),
    }
}

fn summary(run: &BackfillRun) -> String {
    let listed = run.events.iter().filter(|_| run.dry_run);
    let mut lines: Vec<_> = listed
        .map(|event| format!("{}  {}", date(event.attempted_at), escape(&event.guid)))
        .collect();
    lines.push(format!(
        "Deliveries examined: {}. Events that never succeeded: {}.",
        run.examined, run.failed
    ));
    lines.push(match run.dry_run {
        true => "Dry run: nothing was requested.".into(),
        false => format!(
            "Redeliveries requested: {}. Refused by GitHub: {}.",
            run.requested, run.refused
        ),
    });
    lines.extend(
        run.truncated
            .then(|| "The period has more deliveries than one run examines.".into()),
    );
    lines.extend(
        run.error
            .as_deref()
            .map(|error| format!("Error: {}", escape(error))),
    );
    lines.join("\n")
}
