//! `sink pause | resume | retry | test | schema`.

use ankusa_api::{Names, Sink, Source};
use clap::{Args, Subcommand};

use super::requests::SinkChange;
use super::sink_test::{self, TestArgs};
use super::{Context, Failure, Format};
use crate::args::{name, source_name};
use crate::output::path;

const INBOX_SQL: &str = include_str!("../../../../docs/examples/inbox.sql");

#[derive(Debug, Subcommand)]
pub(crate) enum SinkCommand {
    /// Stop deliveries until the sink is resumed. Hooks are still stored
    Pause(SinkArgs),
    /// Resume deliveries to a paused sink
    Resume(SinkArgs),
    /// Retry all waiting deliveries now. Closes the breaker, ends a Retry-After pause and renews the token
    Retry(SinkArgs),
    /// Show which sinks match a hook and what each would receive. Sends nothing
    Test(TestArgs),
    /// Print the SQL that creates the inbox table of a postgres sink
    Schema,
}

#[derive(Debug, Args)]
pub(crate) struct SinkArgs {
    /// The sink as `ankusa status` prints it, such as payments/app, or only its source
    #[arg(value_name = "SOURCE/SINK", value_parser = name, conflicts_with = "source")]
    name: Option<String>,
    /// The source that the sink belongs to
    #[arg(long, value_parser = source_name, required_unless_present = "name")]
    source: Option<String>,
    /// The sink [default: the source's only sink, or for `retry` all of its sinks]
    #[arg(long, value_parser = name)]
    sink: Option<String>,
    /// The tenant of the source; required if --source and --sink match several
    #[arg(long, value_parser = name)]
    tenant: Option<String>,
    #[command(flatten)]
    format: Format,
}

pub(crate) fn run(context: &mut Context<'_>, command: SinkCommand) -> Result<(), Failure> {
    let (args, paused, result) = match command {
        SinkCommand::Pause(args) => (args, Some(true), "is paused until it is resumed"),
        SinkCommand::Resume(args) => (args, Some(false), "is resumed"),
        SinkCommand::Retry(args) => (args, None, "is being retried"),
        SinkCommand::Schema => return Ok(context.out.write_all(INBOX_SQL.as_bytes())?),
        SinkCommand::Test(args) => return sink_test::run(context, &args),
    };
    let retry_now = paused.is_none().then_some(true);
    let source = args.source.or(args.name).unwrap_or_default();
    let mut names = Names {
        tenant: args.tenant,
        source: Some(source.clone()),
        sink: args.sink.clone(),
    };
    context.resolve_tenant_here_first(&mut names)?;
    if names.tenant.is_none() && args.sink.is_some() {
        // No tenant has this sink. With the source's tenant, the node reports the sink as unknown.
        names.sink = None;
        context.resolve_tenant(&mut names)?;
    }
    let tenant = names.tenant.as_deref().unwrap_or("default");
    let source = format!("/v1/tenants/{tenant}/sources/{source}");
    let sinks = match args.sink {
        Some(sink) => vec![sink],
        None => Vec::from_iter(
            context
                .get::<Source<Sink>>(&source)?
                .body
                .sinks
                .into_iter()
                .map(|s| s.sink),
        ),
    };
    if sinks.is_empty() || sinks.len() > 1 && retry_now.is_none() {
        return Err(Failure::Usage(
            "--sink is required unless the source has exactly one; `ankusa status` lists them",
        ));
    }
    let (change, mut views, mut lines) = (SinkChange { paused, retry_now }, Vec::new(), Vec::new());
    for sink in sinks {
        let view = context.call::<Sink>("PATCH", &format!("{source}/sinks/{sink}"), &change)?;
        let result = match retry_now.is_some() && view.paused {
            true => "is paused and will be retried when it is resumed",
            false => result,
        };
        lines.push(format!(
            "Sink {} {result}.",
            path([&view.tenant, &view.source, &view.sink])
        ));
        views.push(view.json);
    }
    let json = match <[_; 1]>::try_from(views) {
        Ok([only]) => only,
        Err(all) => serde_json::json!({ "items": all }),
    };
    context.print(args.format, &json, lines.join("\n"))
}
