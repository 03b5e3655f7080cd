//! The options of the `source` commands, and `source list | show | apply`.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use ankusa_api::{Names, Sink, Source, SourceChange, SourcePlan, SourceSummary, to_value};
use ankusa_config::managed::{WrittenSource, read_sources, redact_literals};
use ankusa_config::{ConfigError, Env, REDACTED};
use ankusa_runtime::eprintln;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::filters::Page;
use super::requests::Filter;
use super::source_edit::{self, Found};
use super::{Context, Failure, Format};
use crate::admin_client::CallError;
use crate::args::{name, source_name};
use crate::init::source_change::{Change, Target};
use crate::init::{InitError, add};
use crate::output::{block, fields, path, safe_json, table, table_with_optional, text};

/// A larger file is refused by its parser.
const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Subcommand)]
pub(crate) enum SourceCommand {
    /// Add a provider to the configuration file, and reload the node
    ///
    /// The secret comes from a variable such as GITHUB_SECRET or from a prompt, and is stored in a file
    /// beside the configuration. A failure changes nothing.
    Add(Box<add::AddArgs>),
    #[command(flatten)]
    Change(Change),
    /// Have GitHub send again the deliveries that never succeeded
    Backfill(super::backfill::BackfillArgs),
    /// List the sources of the configuration file, and the managed sources
    List {
        /// Only this tenant
        #[arg(long, value_parser = name)]
        tenant: Option<String>,
        #[command(flatten)]
        page: Page,
        #[command(flatten)]
        format: Format,
    },
    /// Show the settings and sinks of a source, without secrets
    Show {
        #[command(flatten)]
        source: SourceName,
        /// Print the source as a file for `source apply`
        #[arg(long, conflicts_with_all = ["json", "table"])]
        export: bool,
        /// Also print the whole URL of each HTTP sink, which can contain a token
        #[arg(long, conflicts_with = "export")]
        reveal: bool,
        #[command(flatten)]
        format: Format,
    },
    /// Create or update the managed sources in a file, and print the differences
    ///
    /// The file has the key `sources`, as in the configuration file, and ${VAR} is expanded. A
    /// value that starts with [REDACTED], as `source show` prints it, keeps the stored secret. A source that is
    /// unchanged is not written, and sources that are not in the file are not deleted.
    Apply {
        /// A YAML or JSON file, or - for standard input
        file: PathBuf,
        /// The tenant of the sources that have no `tenant` key
        #[arg(long, value_parser = name, default_value = "default")]
        tenant: String,
        /// Only print the differences
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        format: Format,
    },
    /// Delete a source. Its URL then answers 404
    Delete(DeleteArgs),
}

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    pub(super) target: Target,
    /// Turn waiting deliveries into dead letters instead of refusing
    #[arg(long)]
    pub(super) dead_letter: bool,
    /// Do not ask for confirmation; required without a terminal
    #[arg(long, short)]
    pub(super) yes: bool,
    #[command(flatten)]
    pub(super) format: Format,
}

#[derive(Debug, Args)]
pub(crate) struct SourceName {
    /// The source
    #[arg(long, value_parser = source_name, required_unless_present = "name")]
    source: Option<String>,
    /// The same as --source
    #[arg(value_parser = source_name, conflicts_with = "source")]
    name: Option<String>,
    /// The tenant of the source; required if --source matches several
    #[arg(long, value_parser = name)]
    tenant: Option<String>,
}

impl SourceName {
    pub(super) fn name(&self) -> &str {
        self.source
            .as_deref()
            .or(self.name.as_deref())
            .unwrap_or_default()
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ApplyError {
    #[error("cannot read {}: {}", .0.display(), .1)]
    Read(PathBuf, io::Error),
    #[error(transparent)]
    File(#[from] Box<ConfigError>),
    #[error("nothing was changed: source {0}: {1}")]
    Refused(String, Box<CallError>),
    #[error("source {0} and those after it were not applied; run the command again: {1}")]
    Stopped(String, Box<CallError>),
}

pub(crate) fn run(context: &mut Context<'_>, command: SourceCommand) -> Result<(), Failure> {
    match command {
        SourceCommand::Add(args) => Ok(add::run(context.config, &args, context.out)?),
        SourceCommand::Backfill(args) => super::backfill::run(context, args),
        SourceCommand::List {
            tenant,
            page,
            format,
        } => list(context, tenant, &page, format),
        SourceCommand::Show {
            source,
            export: true,
            ..
        } => export(context, &source),
        SourceCommand::Show {
            source,
            reveal,
            format,
            ..
        } => show(context, &source, reveal, format),
        SourceCommand::Apply {
            file,
            tenant,
            dry_run,
            format,
        } => apply(context, &read(&file)?, &tenant, dry_run, format),
        SourceCommand::Change(change) => source_edit::change(context, &change),
        SourceCommand::Delete(args) => source_edit::delete(context, &args),
    }
}

pub(super) fn route(tenant: &str, source: &str) -> String {
    format!("/v1/tenants/{tenant}/sources/{source}")
}

/// The tenant and the name.
pub(super) fn resolve(context: &Context<'_>, source: &SourceName) -> Result<[String; 2], Failure> {
    let mut names = Names {
        tenant: source.tenant.clone(),
        source: Some(source.name().into()),
        sink: None,
    };
    context.resolve_tenant(&mut names)?;
    if names.tenant.is_none() {
        context.warn_if_unknown(&names);
    }
    Ok([
        names.tenant.unwrap_or_else(|| "default".into()),
        source.name().into(),
    ])
}

fn list(
    context: &mut Context<'_>,
    tenant: Option<String>,
    page: &Page,
    format: Format,
) -> Result<(), Failure> {
    let names = Names {
        tenant,
        ..Names::default()
    };
    let page =
        context.list::<SourceSummary>("/v1/sources", Filter::from(names.clone()).into(), page)?;
    let rows = page.items.iter().map(|SourceSummary { source }| {
        let settings = &source.settings;
        [
            path([&source.tenant, &source.source]),
            text(source.short_path.as_ref().unwrap_or(&source.ingest_path)),
            text(
                settings
                    .get("provider")
                    .unwrap_or(&settings["verify"]["type"]),
            ),
            text(&source.sinks),
            origin(source.revision),
        ]
    });
    let table = table_with_optional(
        ["SOURCE", "PATH", "VERIFICATION", "SINKS", "DEFINED IN"],
        &["VERIFICATION", "DEFINED IN"],
        rows,
    );
    context.print_list(format, &page, &names, table)
}

fn origin(revision: Option<u64>) -> String {
    revision.map_or_else(
        || "file".into(),
        |revision| format!("API, revision {revision}"),
    )
}

fn export(context: &mut Context<'_>, source: &SourceName) -> Result<(), Failure> {
    let found = Found::new(context, source)?;
    let definition = match found.in_file() {
        Some(settings) => redact_literals(settings).as_object().cloned(),
        None => {
            context
                .get::<Source<Sink>>(&route(&found.tenant, &found.name))?
                .body
                .definition
        }
    };
    let mut definition = definition.ok_or(InitError::NoFile)?;
    definition.insert("tenant".into(), found.tenant.into());
    let file = json!({ "sources": { found.name: definition } });
    Ok(writeln!(context.out, "{}", safe_json(&file))?)
}

fn show(
    context: &mut Context<'_>,
    source: &SourceName,
    reveal: bool,
    format: Format,
) -> Result<(), Failure> {
    let [tenant, name] = resolve(context, source)?;
    let query = if reveal { "?reveal=true" } else { "" };
    let source = context.get::<Source<Sink>>(&(route(&tenant, &name) + query))?;
    let sinks = source.sinks.iter().map(|sink| {
        let state = if sink.paused {
            "paused".into()
        } else {
            format!("breaker {}", text(&sink.breaker))
        };
        [
            text(&sink.sink),
            text(&sink.kind),
            state,
            text(sink.waiting),
            text(&sink.failure.last_failure),
            text(&sink.url),
        ]
    });
    let settings = source
        .definition
        .as_ref()
        .map_or_else(|| source.settings.clone(), to_value);
    let sections = [
        fields([
            ("Source", path([&tenant, &name])),
            (
                "Path",
                text(source.short_path.as_ref().unwrap_or(&source.ingest_path)),
            ),
            ("Defined in", origin(source.revision)),
        ]),
        table(
            ["SINK", "TYPE", "STATE", "DUE", "LAST FAILURE", "URL"],
            sinks,
        ),
        format!("Settings:\n{}", block(format!("{settings:#}").as_bytes())),
    ];
    context.print(format, &source.json, sections.join("\n\n"))
}

fn read(file: &Path) -> Result<Vec<WrittenSource>, ApplyError> {
    let mut bytes = Vec::new();
    let read = match file == Path::new("-") {
        true => io::stdin().take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes),
        false => {
            File::open(file).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        }
    };
    read.map_err(|error| ApplyError::Read(file.into(), error))?;
    Ok(read_sources(&bytes, file, &Env::process()).map_err(Box::new)?)
}

/// Checks every source before it writes the first.
fn apply(
    context: &mut Context<'_>,
    sources: &[WrittenSource],
    tenant: &str,
    dry_run: bool,
    format: Format,
) -> Result<(), Failure> {
    let mut plans = Vec::new();
    for source in sources {
        let tenant = source.tenant.clone().unwrap_or_else(|| tenant.into());
        let target = format!("{}/plan?keep_secrets=true", route(&tenant, &source.name));
        let plan = context.call::<SourcePlan>("POST", &target, &source.settings);
        let plan =
            plan.map_err(|error| ApplyError::Refused(path([&tenant, &source.name]), error.into()))?;
        plans.push((tenant, source, plan.body));
    }
    let mut items = Vec::new();
    for (tenant, source, plan) in plans {
        let name = path([&tenant, &source.name]);
        let result = match (plan.revision, plan.changes.is_empty()) {
            (None, _) => "created",
            (Some(_), false) => "updated",
            (Some(_), true) => "unchanged",
        };
        if result != "unchanged" && !dry_run {
            let written = write(context, &tenant, source, plan.revision.is_none());
            let written =
                written.map_err(|error| ApplyError::Stopped(name.clone(), error.into()))?;
            let warnings = written.source.warnings.into_iter().flatten();
            warnings.for_each(|warning| eprintln!("warning: {name}: {}", text(warning.message)));
        } else {
            plan.warnings
                .iter()
                .for_each(|warning| eprintln!("warning: {name}: {}", text(&warning.message)));
        }
        if !format.json {
            let would = if dry_run && result != "unchanged" {
                "would be "
            } else {
                ""
            };
            writeln!(context.out, "{name}: {would}{result}")?;
            for change in &plan.changes {
                writeln!(context.out, "  {}", describe(change))?;
            }
        }
        items.push(json!({ "tenant": tenant, "source": source.name, "result": result, "changes": plan.changes }));
    }
    if format.json {
        writeln!(
            context.out,
            "{}",
            safe_json(&json!({ "dry_run": dry_run, "items": items }))
        )?;
    }
    Ok(())
}

fn write(
    context: &Context<'_>,
    tenant: &str,
    source: &WrittenSource,
    is_new: bool,
) -> Result<SourceSummary, CallError> {
    let mut settings = source.settings.clone();
    settings["name"] = source.name.as_str().into();
    let (method, target) = match is_new {
        true => ("POST", format!("/v1/tenants/{tenant}/sources")),
        false => (
            "PUT",
            format!("{}?keep_secrets=true", route(tenant, &source.name)),
        ),
    };
    Ok(context.call(method, &target, settings)?.body)
}

pub(super) fn describe(SourceChange { key, from, to }: &SourceChange) -> String {
    let key = text(key);
    match (from, to) {
        (Some(from), Some(to)) if from == to && Value::to_string(to).contains(REDACTED) => {
            format!("~ {key}: changed (not shown)")
        }
        (Some(from), Some(to)) => format!("~ {key}: {} -> {}", text(from), text(to)),
        (None, to) => format!("+ {key}: {}", text(to)),
        (from, None) => format!("- {key}: {}", text(from)),
    }
}
