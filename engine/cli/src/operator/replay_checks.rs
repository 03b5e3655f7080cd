//! Explains why a replay or release would send fewer hooks than the operator expects.

use ankusa_api::{Backlogs, DryRun, Names, Status};
use ankusa_quarantine::by_source;
use ankusa_runtime::eprintln;
use ankusa_runtime::text::counted;

use super::requests::{Filter, ReplayRequest};
use super::{Context, Failure};
use crate::output::escape;

/// Whether a job is refused if its dry run finds nothing to send. Scripts rely on a replay by name
/// starting when there is no dead letter, and a dry run of the archive misses hooks that are still being archived.
pub(super) fn needs_match(request: &ReplayRequest) -> bool {
    let has_filter = request.filter != Filter::from(request.filter.names.clone())
        || request.ids.is_some()
        || request.to_source.is_some()
        || request.to_sink.is_some();
    matches!(request.kind, "quarantine" | "events") || (request.kind == "dlq" && has_filter)
}

/// Fails if the dry run `count` found nothing to send, and warns if it missed some of the ids.
pub(super) fn check_match(
    context: &Context<'_>,
    request: &ReplayRequest,
    count: &DryRun,
) -> Result<(), Failure> {
    if !count.complete {
        return Ok(());
    }
    let (matched, skipped, names) = (count.matched, count.skipped, &request.filter.names);
    let ids = request.ids.as_ref().map_or(0, Vec::len) as u64;
    if matched > 0 {
        if matched + skipped + count.mismatches + count.decisions < ids {
            eprintln!("warning: some of the ids match nothing; check them with `ankusa hook show`");
        }
        return Ok(());
    }
    match skip_causes(context, request).filter(|_| skipped == ids) {
        Some(causes) => eprintln!("warning: {skipped} skipped: {}", causes.join("; ")),
        None => warn_if_skipped(context, names, request.kind, skipped),
    }
    Err(Failure::Failed(if skipped > 0 {
        "no job was started: every selected hook would be skipped"
    } else if count.mismatches > 0 {
        "no job was started: only mismatches match"
    } else if count.decisions > 0 {
        "no job was started: only decisions match"
    } else if request.kind == "quarantine" {
        "no job was started: no quarantined hook matches"
    } else if request.kind == "events" {
        "no job was started: no hook matches. For an id of the provider, use --key. For the archived hooks of other nodes, add --since or --id to `ankusa replay start --archive`"
    } else if request.to_sink.is_some() && names.sink.is_none() {
        "no job was started: no dead letter of a removed sink matches. To move those of a configured sink, name it with --sink"
    } else if ids > 0 {
        "no job was started: the hook is not a dead letter, or another filter excludes it. To resend a delivered hook, add --archive"
    } else {
        "no job was started: no dead letter matches. To resend delivered hooks, add --archive"
    }))
}

/// Why each hook of a resend by id or key is skipped, if there are only a few and the node has an archive.
fn skip_causes(context: &Context<'_>, request: &ReplayRequest) -> Option<Vec<String>> {
    let ids = request
        .ids
        .as_ref()
        .filter(|ids| request.kind == "events" && ids.len() <= 5)?;
    context
        .get::<Status>("/v1/status")
        .ok()
        .filter(|status| status.has_archive)?;
    let cause = |id: &String| {
        let hook = super::hook::history(context, id.clone(), true).ok()?;
        Some(match hook.state.as_str() {
            "waiting" => format!("hook {id} is still waiting"),
            "refused" | "quarantined" => format!("hook {id} was never accepted"),
            _ if hook.archive_error.is_some() => {
                format!("the archive could not be read for hook {id}")
            }
            _ if hook.body_base64.is_none() => {
                format!("the body of hook {id} is not in the archive")
            }
            _ => format!("no configured sink wants hook {id}"),
        })
    };
    ids.iter().map(cause).collect()
}

/// Gives the causes for which a job or a dry run of `kind` skips hooks.
pub(super) fn warn_if_skipped(context: &Context<'_>, names: &Names, kind: &str, skipped: u64) {
    if skipped == 0 {
        return;
    }
    let causes = match kind {
        "quarantine" => release_causes(context, names),
        "events" if context.get::<Status>("/v1/status").is_ok_and(|status| !status.has_archive) => vec![
            "this node has no archive, so it keeps no body after delivery. Set archive.store to keep those of later hooks".into(),
        ],
        "events" => vec![
            "the hook is still waiting or was never accepted, its body is not in the archive, or no configured sink wants it".into(),
        ],
        "archive" => vec![
            "no sink's filter matches, the source or sink is not configured, or the hook exceeds wal.segment_bytes".into(),
        ],
        _ => vec![
            "the source or sink is not configured. If it was renamed, use --to-source or --to-sink. Otherwise add it under its old name and tenant, and reload the node".into(),
        ],
    };
    eprintln!("warning: {skipped} skipped: {}", causes.join("\nwarning: "));
}

/// Distinguishes sources that are not configured from those whose hooks still fail verification.
fn release_causes(context: &Context<'_>, names: &Names) -> Vec<String> {
    let backlogs = context.get::<Backlogs>("/v1/backlog");
    let sources = backlogs.map_or(Vec::new(), |backlogs| backlogs.body.quarantined);
    let matches =
        |wanted: &Option<String>, name: &str| wanted.as_deref().is_none_or(|wanted| wanted == name);
    let (configured, removed): (Vec<_>, Vec<_>) = sources
        .iter()
        .filter(|item| {
            matches(&names.tenant, &item.count.tenant) && matches(&names.source, &item.count.source)
        })
        .partition(|item| item.configured);
    let mut causes = Vec::new();
    if removed.is_empty() || !configured.is_empty() {
        causes.push(
            "verification still fails. If the hooks are genuine, correct the secret and reload the node".into(),
        );
    }
    let removed = removed.into_iter().map(|item| item.count.clone());
    let lines = by_source::warnings(removed.collect());
    causes.extend(
        lines
            .iter()
            .map(|line| escape(&context.config.in_commands(line))),
    );
    causes
}

/// Says that a replay or a purge does not include `count` mismatches.
pub(super) fn note_mismatches(count: u64) {
    if count > 0 {
        eprintln!(
            "note: this leaves out {}; `ankusa dlq list --status mismatch` lists those that are stored, and --id or --status mismatch selects them",
            mismatches(count)
        );
    }
}

/// Such as `1 mismatch` or `2 mismatches`.
pub(super) fn mismatches(count: u64) -> String {
    format!("{count} mismatch{}", if count == 1 { "" } else { "es" })
}

pub(super) fn note_decisions(request: &ReplayRequest, count: &DryRun) {
    let mut decisions = counted(count.decisions, "decision");
    match (count.decisions, count.possible_decisions) {
        (0, 0) => return,
        (_, 0) => {}
        (_, possible) => decisions += &format!(" and possibly up to {possible} more"),
    }
    match request.skip_decisions {
        Some(true) => {
            eprintln!("note: this leaves out {decisions}; --include-decisions runs them again")
        }
        _ => eprintln!("warning: this includes {decisions}, which the handler will run again"),
    }
}
