//! `sink test`: shows which sinks match a hook and what each would receive. It runs the node's
//! routing code in this process, on the configuration file as it is now, and sends nothing.

mod input;
mod report;

use std::io;

use ankusa_api::{Names, Preview, Sink, Source, to_value};
use ankusa_config::{Config, ConfigError, resolved};
use ankusa_delivery::sinks::preview::preview;
use ankusa_operations::test_hook::header;
use ankusa_runtime::eprintln;
use ankusa_wal::Envelope;
use clap::{ArgGroup, Args};

use self::input::Sample;
use self::report::Report;
use super::{Context, Failure, Format};
use crate::admin_client::CallError;
use crate::args::{hook_id, name, source_name};
use crate::output::suggestion;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("input").required(true))]
pub(crate) struct TestArgs {
    /// The source whose sinks are tried [default: the source of the hook]
    #[arg(long, value_parser = source_name, required_unless_present = "id")]
    source: Option<String>,
    /// The tenant of the source; required if --source matches several
    #[arg(long, value_parser = name)]
    tenant: Option<String>,
    /// Show only this sink
    #[arg(long, value_parser = name)]
    sink: Option<String>,
    /// The body of a request: text, @FILE, or @- for standard input
    #[arg(long, short, group = "input")]
    data: Option<String>,
    /// A header of that request; may be repeated
    #[arg(long, short = 'H', value_name = "NAME: VALUE", value_parser = header, conflicts_with_all = ["id", "last"])]
    header: Vec<(String, String)>,
    /// The path and query of that request [default: the source's path]
    #[arg(long, conflicts_with_all = ["id", "last"])]
    path: Option<String>,
    /// A stored or archived hook; may be repeated
    #[arg(long, value_parser = hook_id, group = "input")]
    id: Vec<String>,
    /// This many recent hooks of the source, 1 to 100
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=100), group = "input")]
    last: Option<u16>,
    #[command(flatten)]
    format: Format,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum TestError {
    #[error("cannot read {0}: {1}")]
    Read(String, io::Error),
    #[error("the path, the headers or the names of the request exceed 64 KiB")]
    HeadTooLarge,
    #[error(
        "the request of hook {0} is no longer available; only the archive keeps finished hooks"
    )]
    NoRequest(String),
    #[error("the configuration file has no source {0}{1}, and the node did not supply it: {2}")]
    NoSource(String, String, Box<CallError>),
    #[error("cannot read the node's settings of the source{}", .0.as_ref().map(|e| format!(": {e}")).unwrap_or_default())]
    Settings(Option<Box<ConfigError>>),
    #[error("the source has no sink {0}{1}")]
    NoSink(String, String),
}

pub(super) fn run(context: &mut Context<'_>, args: &TestArgs) -> Result<(), Failure> {
    let mut hooks = Vec::new();
    if let Some(data) = &args.data {
        let name = args.source.as_deref().unwrap_or_default();
        let settings = settings(context, args.tenant.as_deref(), name)?;
        let sample = Sample::given(&settings, args, data)?;
        hooks.extend(examine_all(&settings, args, sample)?);
    }
    let ids = match args.last {
        Some(count) => input::recent_ids(context, args, count.into())?,
        None => args.id.clone(),
    };
    for id in ids {
        let sample = match Sample::stored(context, id) {
            Err(error @ Failure::SinkTest(_)) if args.last.is_some() => {
                eprintln!("warning: {error}");
                continue;
            }
            sample => sample?,
        };
        let name = args.source.as_ref().unwrap_or(&sample.source);
        let own_tenant = (*name == sample.source).then_some(sample.tenant.as_str());
        let settings = settings(context, args.tenant.as_deref().or(own_tenant), name)?;
        hooks.extend(examine_all(&settings, args, sample)?);
    }
    if hooks.is_empty() {
        return Err(Failure::Failed(
            "the node has no recent hook of this source; use --id or --data",
        ));
    }
    let report = Report { hooks };
    context.print(args.format, &to_value(&report), report.render())?;
    match report.has_errors() {
        true if report
            .hooks
            .iter()
            .any(|hook| hook.split_error.is_some() || hook.group_error.is_some()) =>
        {
            Err(Failure::Failed("split or group_by failed"))
        }
        true => Err(Failure::Failed("a filter, a transform or a key failed")),
        false => Ok(()),
    }
}

/// A source, and the settings of its node.
struct Settings<'a> {
    config: &'a Config,
    source: resolved::Source,
}

/// The source of the configuration file, or else that of the running node.
fn settings<'a>(
    context: &Context<'a>,
    tenant: Option<&str>,
    name: &str,
) -> Result<Settings<'a>, Failure> {
    let config = context.config;
    let is_it = |s: &&resolved::Source| s.name == name && tenant.is_none_or(|t| t == s.tenant);
    if let Some(source) = config.catalog().in_file.iter().find(is_it).cloned() {
        return Ok(Settings { config, source });
    }
    let unknown = |error| {
        let known = context.config.sources.iter().map(|s| s.name.as_str());
        let hint = suggestion(name, known.filter(|known| *known != name));
        TestError::NoSource(name.into(), hint.unwrap_or_default(), Box::new(error))
    };
    let mut names = Names {
        tenant: tenant.map(String::from),
        source: Some(name.into()),
        sink: None,
    };
    match context.resolve_tenant(&mut names) {
        Err(Failure::Admin(error)) => return Err(unknown(error).into()),
        other => other?,
    }
    let tenant = names.tenant.as_deref().unwrap_or("default");
    let view = context.get::<Source<Sink>>(&format!("/v1/tenants/{tenant}/sources/{name}"));
    let view = view.map_err(unknown)?;
    let source = resolved::Source::preview_of(tenant, name, &view.settings);
    let source = source.map_err(|error| TestError::Settings(Some(Box::new(error))))?;
    let source = source.ok_or(TestError::Settings(None))?;
    Ok(Settings { config, source })
}

/// Examines each element if the request is a batch.
fn examine_all(
    settings: &Settings<'_>,
    args: &TestArgs,
    sample: Sample,
) -> Result<Vec<Preview>, TestError> {
    match sample.elements(settings) {
        Some(Ok(elements)) => elements
            .iter()
            .map(|part| {
                Ok(Preview {
                    split_error: part.flaw.as_ref().map(ToString::to_string),
                    ..examine(settings, args, &part.sample)?
                })
            })
            .collect(),
        whole => Ok(vec![Preview {
            split_error: whole.and_then(Result::err).map(|error| error.to_string()),
            ..examine(settings, args, &sample)?
        }]),
    }
}

fn examine(
    settings: &Settings<'_>,
    args: &TestArgs,
    sample: &Sample,
) -> Result<Preview, TestError> {
    let Settings { config, source } = settings;
    let names = || source.sinks.iter().map(|sink| sink.name.as_str());
    if let Some(sink) = &args.sink
        && !names().any(|name| name == sink)
    {
        let hint = suggestion(sink, names()).unwrap_or_default();
        return Err(TestError::NoSink(sink.clone(), hint));
    }
    let bytes = sample.encode(source)?;
    let hook = Envelope::parse(&bytes).map_err(|_| TestError::HeadTooLarge)?;
    let mut report = Preview::new(sample.id.clone(), source, preview(config, source, &hook));
    (report.sinks).retain(|sink| args.sink.as_ref().is_none_or(|name| *name == sink.sink));
    Ok(report)
}
