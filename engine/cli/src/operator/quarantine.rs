//! `quarantine list | release | purge`.

use ankusa_api::{QuarantinePurge, Quarantined};
use ankusa_cores::ingest::reason_labels;
use ankusa_runtime::text::counted;
use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand};

use super::filters::{HookFilter, Page, PurgeArgs};
use super::replay::{self, JobArgs};
use super::requests::{Filter, Query, ReplayRequest};
use super::{Context, Failure, Format, List};
use crate::admin_client::CallError;
use crate::output::{date, path, table_with_optional, text};
use crate::progress::Progress;
use crate::scope::node_of;

const ROUTE: &str = "/v1/quarantine";
const NOUN: &str = "quarantined hook";
/// Keeps the query of a DELETE within the limit of the request head.
const IDS_PER_REQUEST: usize = 100;

#[derive(Debug, Subcommand)]
pub(crate) enum QuarantineCommand {
    /// List quarantined hooks, newest first
    List {
        #[command(flatten)]
        filter: QuarantineFilter,
        #[command(flatten)]
        page: Page,
        #[command(flatten)]
        format: Format,
    },
    /// Verify hooks again with the current secrets, and deliver those that pass
    #[command(mut_arg("skip_decisions", |arg| arg.hide(true)))]
    #[command(mut_arg("include_decisions", |arg| arg.hide(true)))]
    Release {
        #[command(flatten)]
        filter: QuarantineFilter,
        #[command(flatten)]
        job: JobArgs,
    },
    /// Permanently delete quarantined hooks
    Purge {
        #[command(flatten)]
        filter: QuarantineFilter,
        #[command(flatten)]
        args: PurgeArgs,
        #[command(flatten)]
        format: Format,
    },
}

#[derive(Debug, Args)]
pub(crate) struct QuarantineFilter {
    #[command(flatten)]
    hooks: HookFilter,
    /// Filter by the reason that verification failed
    #[arg(long, value_parser = PossibleValuesParser::new(reason_labels()))]
    reason: Option<String>,
}

impl QuarantineFilter {
    fn into_filter(self) -> Filter {
        Filter {
            reason: self.reason,
            ..self.hooks.into_filter()
        }
    }
}

pub(crate) fn run(context: &mut Context<'_>, command: QuarantineCommand) -> Result<(), Failure> {
    match command {
        QuarantineCommand::List {
            filter,
            page,
            format,
        } => {
            let filter = filter.into_filter();
            let page = context.list::<Quarantined>(ROUTE, filter.clone().into(), &page)?;
            let rows = page.items.iter().enumerate().map(|(row, item)| {
                [
                    text(&item.id),
                    node_of(&page.json, "items", row),
                    path([&item.tenant, &item.source]),
                    date(item.received_at),
                    text(&item.reason),
                    text(item.size),
                    text(&item.event_type),
                    format.key(item.dedupe_key.as_deref()),
                ]
            });
            let table = table_with_optional(
                [
                    "ID", "NODE", "SOURCE", "RECEIVED", "REASON", "BYTES", "TYPE", "KEY",
                ],
                &["SOURCE", "RECEIVED", "NODE", "BYTES", "TYPE", "KEY"],
                rows,
            );
            context.print_list(format, &page, &filter.names, table)
        }
        QuarantineCommand::Release { filter, job } => {
            let request = ReplayRequest {
                kind: "quarantine",
                filter: filter.into_filter(),
                ..ReplayRequest::default()
            };
            replay::start(context, request, &job)
        }
        QuarantineCommand::Purge {
            filter,
            args,
            format,
        } => {
            let mut filter = filter.into_filter();
            args.check(&filter)?;
            context.resolve_tenant(&mut filter.names)?;
            let (value, text) = args.summary(purge(context, &filter, &args)?, NOUN, &filter.names);
            context.print(format, &value, text)
        }
    }
}

/// Deletes exactly the hooks that were counted, and none that arrived during the confirmation.
fn purge(context: &Context<'_>, filter: &Filter, args: &PurgeArgs) -> Result<u64, Failure> {
    let (mut page, mut ids) = (
        Page {
            limit: 1000,
            cursor: None,
        },
        Vec::new(),
    );
    loop {
        let List::<Quarantined> { items, next } =
            context.list(ROUTE, filter.clone().into(), &page)?.body;
        let listed = items.into_iter().map(|item| item.id);
        ids.extend(listed.filter(|id| args.ids.as_ref().is_none_or(|wanted| wanted.contains(id))));
        page.cursor = next;
        if page.cursor.is_none() {
            break;
        }
    }
    let total = ids.len() as u64;
    if total == 0 {
        context.warn_if_unknown(&filter.names);
    }
    if args.dry_run || total == 0 {
        return Ok(total);
    }
    args.confirm(&counted(total, NOUN), &filter.names)?;
    let (mut purged, mut progress) = (0, Progress::new("purging"));
    for batch in ids.chunks(IDS_PER_REQUEST) {
        let query = Query {
            id: Some(batch.join(",")),
            ..Query::default()
        };
        loop {
            let response = context.call::<QuarantinePurge>("DELETE", ROUTE, &query);
            let response = response.map_err(|error| match error {
                CallError::Refused { status: 409, .. } if purged == 0 => Failure::Admin(error),
                _ => Failure::PartialPurge(purged, error),
            })?;
            purged += response.deleted;
            progress.show(purged, total);
            if !response.more {
                break;
            }
        }
    }
    Ok(purged)
}
