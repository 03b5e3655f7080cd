//! `dlq list | causes | purge`.

use ankusa_api::{DeadLetter, DeadLetterCause, DeadLetterCauses, DeadLetterPurge, Names};
use ankusa_delivery::dispatch::AttemptCause;
use ankusa_runtime::eprintln;
use ankusa_runtime::names::name_options;
use ankusa_runtime::text::counted;
use clap::Subcommand;

use super::filters::{DeadFilter, Page, PurgeArgs, pin_dead_letters};
use super::replay_checks::note_mismatches;
use super::requests::{Filter, PurgeRequest, Query};
use super::{Context, Failure, Format};
use crate::admin_client::CallError;
use crate::args::{name, source_name};
use crate::output::{date, last_result, path, table_with_optional, text};
use crate::progress::Progress;
use crate::scope::node_of;

#[derive(Debug, Subcommand)]
pub(crate) enum DlqCommand {
    /// List dead letters with the result of their last attempt, most recent failure first
    List {
        #[command(flatten)]
        filter: DeadFilter,
        #[command(flatten)]
        page: Page,
        #[command(flatten)]
        format: Format,
    },
    /// Count the dead letters by sink and cause, and print the replay command of each group
    Causes {
        /// Only this source
        #[arg(long, value_parser = source_name)]
        source: Option<String>,
        /// Only this tenant
        #[arg(long, value_parser = name)]
        tenant: Option<String>,
        #[command(flatten)]
        format: Format,
    },
    /// Permanently delete dead letters. Their dedupe keys stay, so a resend counts as a duplicate
    ///
    /// A mismatch is deleted only with --id or --status mismatch.
    Purge {
        #[command(flatten)]
        filter: DeadFilter,
        /// Only decisions, whose providers no longer wait for an answer
        #[arg(long, conflicts_with = "all")]
        only_decisions: bool,
        #[command(flatten)]
        args: PurgeArgs,
        #[command(flatten)]
        format: Format,
    },
}

pub(crate) fn run(context: &mut Context<'_>, command: DlqCommand) -> Result<(), Failure> {
    match command {
        DlqCommand::List {
            filter,
            page,
            format,
        } => {
            let filter = filter.into_filter();
            let query = Query {
                details: Some(true),
                ..filter.clone().into()
            };
            let page = context.list::<DeadLetter>("/v1/dlq", query, &page)?;
            let rows = page.items.iter().enumerate().map(|(row, item)| {
                let failure = match item.last.last_failure {
                    Some(_) if item.reason.as_deref() != Some("cancelled") => {
                        last_result(&item.last)
                    }
                    _ => text(&item.reason),
                };
                [
                    text(&item.id),
                    node_of(&page.json, "items", row),
                    path(item.names.parts()),
                    date(item.died_at),
                    text(ankusa_api::Details::requests(
                        item.details.as_ref(),
                        item.attempts,
                    )),
                    failure,
                    format.key(
                        item.details
                            .as_ref()
                            .and_then(|details| details.dedupe_key.as_deref()),
                    ),
                    text(
                        item.details
                            .as_ref()
                            .filter(|details| details.decision)
                            .map(|_| "decision"),
                    ),
                ]
            });
            let table = table_with_optional(
                [
                    "ID", "NODE", "SINK", "FAILED", "ATTEMPTS", "FAILURE", "KEY", "KIND",
                ],
                &["KIND", "SINK", "FAILED", "ATTEMPTS", "NODE", "KEY"],
                rows,
            );
            context.print_list(format, &page, &filter.names, table)
        }
        DlqCommand::Causes {
            source,
            tenant,
            format,
        } => causes(
            context,
            Names {
                tenant,
                source,
                sink: None,
            },
            format,
        ),
        DlqCommand::Purge {
            filter,
            only_decisions,
            args,
            format,
        } => {
            let mut filter = filter.into_filter();
            if !only_decisions {
                args.check(&filter)?;
            }
            context.resolve_tenant(&mut filter.names)?;
            let count = purge(context, &filter, only_decisions, &args)?;
            let (value, text) = args.summary(count, "dead letter", &filter.names);
            context.print(format, &value, text)
        }
    }
}

fn causes(context: &mut Context<'_>, names: Names, format: Format) -> Result<(), Failure> {
    let found = context.call::<DeadLetterCauses>("GET", "/v1/dlq/causes", &names)?;
    let mut groups = Vec::from_iter(&found.items);
    groups.sort_by_key(|group| std::cmp::Reverse(group.count));
    let describe = |group: &DeadLetterCause| {
        let names = group
            .names
            .parts()
            .map(|part| part.as_deref().unwrap_or_default());
        let cause = match group.status.as_str() {
            "unknown" => text(&group.reason),
            status => text(status),
        };
        let command = |action: &str, option: &str| {
            let command = format!(
                "`ankusa {action} {} --status {}{option}`",
                name_options(&names),
                group.status
            );
            text(context.config.in_commands(&command).trim_matches('`'))
        };
        let mut lines = vec![format!(
            "{}: {} with {cause}, the last at {}",
            path(group.names.parts()),
            counted(group.count, "dead letter"),
            date(group.died_at)
        )];
        if group
            .decisions
            .is_none_or(|decisions| decisions < group.count)
        {
            lines.push(command("replay start", ""));
        }
        if group.status == AttemptCause::Filter.to_string() {
            lines.push("A replay sends only those that the filter matches now. Review the others, and delete:".into());
            lines.push(command("dlq purge", ""));
        }
        if let Some(decisions @ 1..) = group.decisions {
            lines.push(format!(
                "{} may have run already, and nobody waits for the answer. Review and delete:",
                counted(decisions, "decision")
            ));
            lines.push(command("dlq purge", " --only-decisions"));
        }
        lines.join("\n  ")
    };
    let mut lines = Vec::from_iter(groups.into_iter().map(describe));
    lines.extend(lines.is_empty().then(|| "No dead letters.".into()));
    if !found.complete {
        eprintln!("warning: there are more than 1,000 groups; select a --tenant or --source");
    }
    context.print(format, &found.json, lines.join("\n"))
}

/// Counts the selected dead letters and, once confirmed, deletes them.
fn purge(
    context: &Context<'_>,
    filter: &Filter,
    only_decisions: bool,
    args: &PurgeArgs,
) -> Result<u64, Failure> {
    let asks = !args.yes && !args.dry_run;
    let mut filter = filter.clone();
    if asks {
        pin_dead_letters(context, &mut filter)?;
    }
    let request = |dry_run| PurgeRequest {
        filter: &filter,
        ids: args.ids.as_deref(),
        // The API refuses `all` beside a filter.
        all: args.all && !asks,
        only_decisions: only_decisions.then_some(true),
        dry_run,
        cursor: None,
    };
    let (mut total, mut progress) = (0, Progress::new("counting"));
    let mut mismatches = 0;
    each_batch(context, request(true), |batch| {
        total += batch.matched;
        mismatches += batch.mismatches;
    })?;
    progress.end();
    note_mismatches(mismatches);
    if args.dry_run || total == 0 {
        return Ok(total);
    }
    args.confirm(&counted(total, "dead letter"), &filter.names)?;
    let (mut purged, mut progress) = (0, Progress::new("purging"));
    let result = each_batch(context, request(false), |batch| {
        purged += batch.matched;
        progress.show(purged, total);
    });
    result
        .map(|()| purged)
        .map_err(|error| Failure::PartialPurge(purged, error))
}

fn each_batch(
    context: &Context<'_>,
    mut request: PurgeRequest<'_>,
    mut add: impl FnMut(&DeadLetterPurge),
) -> Result<(), CallError> {
    loop {
        let batch: DeadLetterPurge = context.call("POST", "/v1/dlq/purge", &request)?.body;
        add(&batch);
        request.cursor = batch.next;
        if request.cursor.is_none() {
            return Ok(());
        }
    }
}
