//! Applies the `source` commands to a source of the configuration file, or through the admin API to a managed one.

use std::io::{self, Write};

use ankusa_api::{Sink, Source, SourceChange, SourcePlan, SourceSummary};
use ankusa_config::edit::{Action, Edit};
use ankusa_config::managed::{as_written, differences, redact_literals};
use ankusa_runtime::eprintln;
use serde_json::{Value, json};

use super::filters::confirm_deletion;
use super::removal::wait_until_drained;
use super::source::{DeleteArgs, SourceName, describe, resolve, route};
use super::{Context, Failure, List};
use crate::admin_client::CallError;
use crate::init::InitError;
use crate::init::source_change::{Change, Current, Plan};
use crate::init::update::{LockedFile, local_file};
use crate::output::{path, text};

/// How often a change is planned, if other clients keep changing the source.
const ATTEMPTS_MAX: usize = 20;

/// The source that a command names.
pub(super) struct Found {
    pub(super) tenant: String,
    pub(super) name: String,
    /// The content of the node's file, or null if that is not on this host.
    written: Value,
}

impl Found {
    /// A source of the file is also found while the node is stopped.
    pub(super) fn new(context: &Context<'_>, source: &SourceName) -> Result<Found, Failure> {
        let file = local_file(context.config).and_then(|file| std::fs::read_to_string(file).ok());
        let written = file.as_deref().and_then(as_written).unwrap_or_default();
        let [tenant, name] = match (
            resolve(context, source),
            written["sources"].get(source.name()),
        ) {
            (Err(Failure::Admin(CallError::Unreachable(..))), Some(settings)) => {
                [tenant_of(settings).into(), source.name().into()]
            }
            (resolved, _) => resolved?,
        };
        Ok(Found {
            tenant,
            name,
            written,
        })
    }

    /// Its settings, if the file has it.
    pub(super) fn in_file(&self) -> Option<&Value> {
        self.written["sources"]
            .get(&self.name)
            .filter(|settings| tenant_of(settings) == self.tenant)
    }

    fn route(&self) -> String {
        route(&self.tenant, &self.name)
    }

    fn print(&self, changes: &[String], dry_run: bool, out: &mut dyn Write) -> io::Result<()> {
        let result = match (changes.is_empty(), dry_run) {
            (true, _) => "unchanged",
            (false, true) => "would be updated",
            (false, false) => "updated",
        };
        writeln!(out, "{}: {result}", path([&self.tenant, &self.name]))?;
        changes
            .iter()
            .try_for_each(|change| writeln!(out, "  {change}"))
    }
}

fn tenant_of(settings: &Value) -> &str {
    settings["tenant"].as_str().unwrap_or("default")
}

pub(super) fn has_code(error: &CallError, wanted: &str) -> bool {
    matches!(error, CallError::Refused { code: Some(code), .. } if code == wanted)
}

fn edited(settings: &Value, edits: &[Edit]) -> Result<Value, Failure> {
    let mut settings = settings.clone();
    let applied = edits.iter().try_for_each(|edit| edit.apply(&mut settings));
    applied.ok_or(Failure::Failed(
        "the source's settings are invalid; see `ankusa check-config`",
    ))?;
    Ok(settings)
}

fn described(old: &Value, new: &Value) -> Vec<String> {
    // The name of a secret's file says more than a placeholder.
    let shown = |settings: &Value, key: &str| {
        redact_literals(settings)
            .pointer(&format!("/{}", key.replace('.', "/")))
            .cloned()
    };
    let changes = differences(Some(old), new)
        .into_iter()
        .map(|found| SourceChange {
            from: shown(old, &found.key).or(found.from),
            to: shown(new, &found.key).or(found.to),
            key: found.key,
        });
    changes.map(|change| describe(&change)).collect()
}

pub(super) fn change(context: &mut Context<'_>, change: &Change) -> Result<(), Failure> {
    let found = Found::new(context, &change.target().source)?;
    let secret = change.new_secret(&found.name, &found.written)?;
    let plan = match found.in_file() {
        Some(_) => change_file(context, &found, change, secret.as_deref())?,
        None => change_managed(context, &found, change, secret.as_deref())?,
    };
    if change.target().dry_run {
        return Ok(());
    }
    if let Some(sink) = &plan.moved_sink {
        let options =
            ankusa_runtime::names::SourceId::new(&*found.tenant, &*found.name).name_options();
        let note = format!("`ankusa source show {options} --reveal` prints the whole URL");
        eprintln!("note: {}", context.config.in_commands(&note));
        // If this fails, the hooks go to the new URL at their next scheduled attempt.
        let _ = context.call_json(
            "PATCH",
            &format!("{}/sinks/{sink}", found.route()),
            &json!({ "retry_now": true }),
        );
    }
    Ok(write!(context.out, "{}", plan.notes)?)
}

fn change_file(
    context: &mut Context<'_>,
    found: &Found,
    change: &Change,
    secret: Option<&str>,
) -> Result<Plan, Failure> {
    let mut file = LockedFile::open(context.config)?;
    file.is_rotation = matches!(change, Change::RotateSecret(_));
    let resolved = context.config.source(&found.tenant, &found.name);
    let old = file.written["sources"]
        .get(&found.name)
        .ok_or_else(|| InitError::Edited(file.path.into()))?;
    let current = Current {
        name: &found.name,
        settings: old,
        file: Some(file.path),
        written: &file.written,
        sender: resolved.as_ref().map(|source| &*source.as_written().sender),
    };
    let plan = change.plan(&current, secret)?;
    plan.warn(change.target().dry_run)?;
    let mut changes = described(old, &edited(old, &plan.edits)?);
    let in_source = |edit: &Edit| {
        Edit::new(
            format!("/sources/{}{}", found.name, edit.at),
            edit.action.clone(),
        )
    };
    let mut edits = Vec::from_iter(plan.edits.iter().map(in_source));
    let mut of_node = Vec::from_iter(plan.url.as_ref().and_then(|url| file.allow(url)));
    if plan.needs_pull_port {
        of_node.extend(file.add_pull_port()?);
    }
    for edit in of_node {
        changes.push(edit.to_string());
        edits.push(edit);
    }
    let new = file.edited(&edits, &plan.secrets)?;
    file.check(&plan.login.with_original_files(&new), &plan.secrets)?;
    wait_for_removed_sink(context, found, change)?;
    let dry_run = change.target().dry_run;
    let mut steps = Vec::new();
    if !dry_run && !changes.is_empty() {
        file.install(&new, &plan.secrets, &mut steps)?;
        file.remove_unused_secrets(&found.name, &new, &mut steps)?;
    }
    found.print(&changes, dry_run, context.out)?;
    context.out.write_all(&steps)?;
    Ok(plan)
}

fn change_managed(
    context: &mut Context<'_>,
    found: &Found,
    change: &Change,
    secret: Option<&str>,
) -> Result<Plan, Failure> {
    for _ in 0..ATTEMPTS_MAX {
        match try_managed(context, found, change, secret) {
            Err(Failure::Admin(error)) if has_code(&error, "revision_changed") => {}
            result => return result,
        }
    }
    Err(Failure::Failed(
        "nothing was changed, because another client keeps changing the source",
    ))
}

fn try_managed(
    context: &mut Context<'_>,
    found: &Found,
    change: &Change,
    secret: Option<&str>,
) -> Result<Plan, Failure> {
    let route = found.route();
    let source = context.get::<Source<Sink>>(&route)?.body;
    let (old, revision) = source
        .definition
        .zip(source.revision)
        .ok_or(InitError::NoFile)?;
    let old = Value::Object(old);
    let current = Current {
        name: &found.name,
        settings: &old,
        file: None,
        written: &Value::Null,
        sender: None,
    };
    let plan = change.plan(&current, secret)?;
    plan.warn(change.target().dry_run)?;
    let new = edited(&old, &plan.edits)?;
    let query = format!("keep_secrets=true&revision={revision}");
    let checked = context
        .call::<SourcePlan>("POST", &format!("{route}/plan?{query}"), &new)?
        .body;
    wait_for_removed_sink(context, found, change)?;
    let dry_run = change.target().dry_run;
    let mut warnings = checked.warnings;
    if !dry_run && !checked.changes.is_empty() {
        let written = context.call::<SourceSummary>("PUT", &format!("{route}?{query}"), &new)?;
        warnings = written.body.source.warnings.unwrap_or_default();
    }
    found.print(
        &Vec::from_iter(checked.changes.iter().map(describe)),
        dry_run,
        context.out,
    )?;
    for warning in warnings {
        eprintln!("warning: {}", text(warning.message));
    }
    Ok(plan)
}

fn wait_for_removed_sink(
    context: &Context<'_>,
    found: &Found,
    change: &Change,
) -> Result<(), Failure> {
    match change {
        Change::RemoveSink(args) if !args.dead_letter => {
            wait_until_drained(context, found, Some(&args.sink))
        }
        _ => Ok(()),
    }
}

pub(super) fn delete(context: &mut Context<'_>, args: &DeleteArgs) -> Result<(), Failure> {
    let found = Found::new(context, &args.target.source)?;
    let name = path([&found.tenant, &found.name]);
    let dry_run = args.target.dry_run;
    if !args.yes && !dry_run {
        let question = format!("Delete source {name} and its secrets?");
        confirm_deletion(
            &question,
            "the secrets of a deleted source are lost; confirm with --yes",
        )?;
    }
    let mut steps = Vec::new();
    if found.in_file().is_none() {
        delete_managed(context, &found, args, &mut steps)?;
    } else if is_managed(context, &found)? {
        delete_managed(context, &found, args, &mut steps)?;
        writeln!(
            steps,
            "This is the managed source. The file's source of that name stays."
        )?;
    } else {
        delete_from_file(context, &found, args, &mut steps)?;
    }
    let done = json!({ "tenant": found.tenant, "source": found.name, "deleted": !dry_run });
    let verb = if dry_run { "Would delete" } else { "Deleted" };
    let lines = format!("{verb} source {name}.\n{}", String::from_utf8_lossy(&steps));
    context.print(args.format, &done, lines.trim_end())
}

/// Also finds a managed source that the file hides, which only the list shows.
fn is_managed(context: &Context<'_>, found: &Found) -> Result<bool, CallError> {
    let route = format!("/v1/tenants/{}/sources", found.tenant);
    let mut cursor = None;
    loop {
        let page =
            match context.call::<List<SourceSummary>>("GET", &route, json!({ "cursor": cursor })) {
                Err(CallError::Unreachable(..)) => return Ok(false),
                result => result?.body,
            };
        let is_listed = page
            .items
            .iter()
            .any(|item| item.source.managed && item.source.source == found.name);
        if is_listed || page.next.is_none() {
            return Ok(is_listed);
        }
        cursor = page.next;
    }
}

fn print_removal(settings: &Value, out: &mut dyn Write) -> io::Result<()> {
    described(settings, &json!({}))
        .iter()
        .try_for_each(|line| writeln!(out, "  {line}"))
}

fn delete_from_file(
    context: &Context<'_>,
    found: &Found,
    args: &DeleteArgs,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let mut file = LockedFile::open(context.config)?;
    file.is_confirmed = args.yes;
    let secrets = Default::default();
    let new = file.edited(
        &[Edit::new(
            format!("/sources/{}", found.name),
            Action::Remove,
        )],
        &secrets,
    )?;
    file.check(&new, &secrets)?;
    if !args.dead_letter {
        wait_until_drained(context, found, None)?;
    }
    print_removal(&file.written["sources"][&found.name], out)?;
    if !args.target.dry_run {
        file.install(&new, &secrets, out)?;
        file.remove_unused_secrets(&found.name, &new, out)?;
    }
    Ok(())
}

fn delete_managed(
    context: &Context<'_>,
    found: &Found,
    args: &DeleteArgs,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    if args.target.dry_run {
        let source = context.get::<Source<Sink>>(&found.route())?.body;
        return match source.definition {
            Some(definition) => {
                if !args.dead_letter {
                    wait_until_drained(context, found, None)?;
                }
                Ok(print_removal(&Value::Object(definition), out)?)
            }
            None if is_managed(context, found)? => Ok(()),
            None => Err(InitError::NoFile.into()),
        };
    }
    let query = json!({ "deliveries": args.dead_letter.then_some("dead_letter") });
    match context.call_json("DELETE", &found.route(), &query) {
        Err(CallError::Refused {
            code: Some(code),
            detail,
            ..
        }) if code == "source_has_deliveries" => {
            // The node's text names the other node that holds the deliveries, and then advises a query parameter.
            let cause = detail.as_deref().and_then(|own| own.split_once(';'));
            let cause = cause.map_or("the source has waiting deliveries", |(cause, _)| cause);
            Err(Failure::HasDeliveries(text(cause)))
        }
        Err(error)
            if has_code(&error, "source_store_read_only") && !is_managed(context, found)? =>
        {
            context.get::<Value>(&found.route())?;
            Err(InitError::NoFile.into())
        }
        result => Ok(result.map(drop)?),
    }
}
