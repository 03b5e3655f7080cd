//! `sink pause | resume | retry | test`.

use clap::{Args, Subcommand};

use super::requests::SinkChange;
use super::sink_test::{self, TestArgs};
use super::{Context, Failure, Format};
use crate::admin::api::{Names, Sink, Source};
use crate::cli::args::{name, source_name};
use crate::cli::output::{path, text};

#[derive(Debug, Subcommand)]
pub enum SinkCommand {
    /// Stop deliveries until the sink is resumed. Hooks are still stored
    Pause(SinkArgs),
    /// Resume deliveries to a paused sink
    Resume(SinkArgs),
    /// Close the breaker and retry all waiting deliveries now
    Retry(SinkArgs),
    /// Show which sinks match a hook and what each would receive. Sends nothing
    Test(TestArgs),
}

#[derive(Debug, Args)]
pub struct SinkArgs {
    /// The source that the sink belongs to
    #[arg(long, value_parser = source_name)]
    source: String,
    /// The sink [default: the source's only sink]
    #[arg(long, value_parser = name)]
    sink: Option<String>,
    /// The tenant of the source; required if --source and --sink match several
    #[arg(long, value_parser = name)]
    tenant: Option<String>,
    #[command(flatten)]
    format: Format,
}

pub(in crate::cli) fn run(context: &mut Context<'_>, command: SinkCommand) -> Result<(), Failure> {
    let (args, paused, result) = match command {
        SinkCommand::Pause(args) => (args, Some(true), "is paused until it is resumed"),
        SinkCommand::Resume(args) => (args, Some(false), "is resumed"),
        SinkCommand::Retry(args) => (args, None, "is being retried"),
        SinkCommand::Test(args) => return sink_test::run(context, &args),
    };
    let retry_now = paused.is_none().then_some(true);
    let mut names = Names {
        tenant: args.tenant,
        source: Some(args.source.clone()),
        sink: args.sink.clone(),
    };
    context.resolve_tenant_here_first(&mut names)?;
    if names.tenant.is_none() && args.sink.is_some() {
        // No tenant has this sink. With the source's tenant, the node reports the sink as unknown.
        names.sink = None;
        context.resolve_tenant(&mut names)?;
    }
    let tenant = names.tenant.as_deref().unwrap_or("default");
    let source = format!("/v1/tenants/{tenant}/sources/{}", args.source);
    let sink = match args.sink {
        Some(sink) => sink,
        None => match &context.get::<Source<Sink>>(&source)?.sinks[..] {
            [only] => text(&only.sink),
            _ => {
                return Err(Failure::Usage(
                    "--sink is required unless the source has exactly one; `ankusa status` lists them",
                ));
            }
        },
    };
    let change = SinkChange { paused, retry_now };
    let view = context.call::<Sink>("PATCH", &format!("{source}/sinks/{sink}"), &change)?;
    let is_held = retry_now.is_some() && view.paused;
    let result = if is_held {
        "is paused and will be retried when it is resumed"
    } else {
        result
    };
    context.print(
        args.format,
        &view.json,
        format!(
            "Sink {} {result}.",
            path([&view.tenant, &view.source, &view.sink])
        ),
    )
}
