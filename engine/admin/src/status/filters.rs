//! Reports settings of a source that have no effect, such as filters that match nothing or cannot be evaluated.
//!
//! The check visits every source once, so it also collects the other problems of a source's settings, such as those of
//! `closed.rs` and `mismatches.rs`. Runs on the admin core.

use std::sync::PoisonError;
use std::sync::atomic::Ordering::Relaxed;

use ankusa_config::Config;
use ankusa_config::counts::FilterCounts;
use ankusa_config::resolved::Source;
use ankusa_problems::{Code, Problem, Set, Subject};
use ankusa_routing::yield_if_due;
use ankusa_runtime::advice::Advice;
use ankusa_runtime::names::{SinkId, SourceId};
use ankusa_wal::Host;

/// A filter that has matched nothing is reported once it has skipped this many hooks. Chance is then unlikely: a filter
/// that selects a tenth of all hooks skips this many in a row with a probability of 0.5 %.
const SKIPPED_MIN: u64 = 50;
/// How long an evaluation error is reported.
const ERROR_SHOWN_MS: u64 = 24 * 3_600_000;

pub(super) async fn check(host: &dyn Host, config: &Config, now_ms: u64, found: &mut Set) {
    let since_ms = now_ms.saturating_sub(ERROR_SHOWN_MS);
    found.extend(super::expressions::of_lifecycle(config));
    for key in config.managed.locked() {
        yield_if_due(host).await;
        found.extend(super::closed::of_locked(&key));
    }
    for source in config.catalog().iter() {
        yield_if_due(host).await;
        let names = source.id();
        found.extend(super::closed::of_source(&source));
        found.extend(super::expressions::of_source(&source));
        found.extend(dropped_query(&source, since_ms));
        found.extend(missing_key(&source, since_ms));
        found.extend(super::mismatches::unwanted(&source, since_ms));
        found.extend(super::mismatches::refused(&source, since_ms));
        found.extend(changing_urls(&source, since_ms));
        let Some(routing) = source.routing() else {
            continue;
        };
        if !config.archive.enabled && routing.key_that_needs_archive().is_some() {
            found.report(ignored(names));
        }
        if let Some(rule) = &routing.split {
            found.extend(super::batches::stored_whole(
                names,
                rule,
                &source.counts,
                since_ms,
            ));
            found.extend(super::batches::invalid_lines(
                names,
                &source.counts,
                since_ms,
            ));
        }
        found.extend(super::groups::of_source(
            config,
            names,
            routing,
            &source.counts,
            since_ms,
        ));
        let sinks = routing.sinks.iter().zip(&source.counts.sinks);
        for (sink, counts) in sinks.filter(|(sink, _)| sink.has_filter()) {
            let names = SinkId::new(names.tenant, names.source, sink.name.as_str());
            found.extend(matches_nothing(
                names,
                &counts.filter,
                config.archive.enabled,
            ));
            found.extend(errors(names, &counts.filter, now_ms));
        }
    }
}

/// Reports that the provider's requests have query parameters which no sink of the source forwards. A handler that the
/// provider used to call directly may depend on them.
fn dropped_query(source: &Source, since_ms: u64) -> Option<Problem> {
    let (names, options) = (source.id(), source.as_written());
    if options
        .request_rules()
        .any(|(_, rules)| rules.forwards_query)
    {
        return None;
    }
    let (sink, (count, _)) = options.request_rules().find_map(|(sink, _)| {
        Some((
            &options.sinks[sink].name,
            source.counts.sinks[sink].dropped_queries.since(since_ms)?,
        ))
    })?;
    let source = names.full_name();
    Some(Problem::warning(
        Code::QueryNotForwarded,
        Subject::source(names),
        format!(
            "Hooks of source {source} have query parameters that no sink receives in its URL. Attempts of sink {sink} without them: {count}."
        ),
        format!("Add forward: [query] to sink {sink}."),
    ))
}

fn missing_key(source: &Source, since_ms: u64) -> Option<Problem> {
    let names = source.id();
    let run = source.counts.keys.long_run(since_ms)?;
    let source = names.full_name();
    let source_options = names.name_options();
    let (code, finding) = match run.follows_a_key {
        true => (
            Code::DedupeKeyStopped,
            format!(
                "The last {} hooks of source {source} have not had its dedupe key",
                run.hooks
            ),
        ),
        false => (
            Code::DedupeKeyMissing,
            format!(
                "No hook of source {source} has had its dedupe key since the source was loaded"
            ),
        ),
    };
    Some(Problem::warning(
        code,
        Subject::source(names),
        format!(
            "{finding}, so the sender's retries are delivered again. In the latest, {}.",
            run.reason
        ),
        Advice::new()
            .run(
                "See what the sender sends",
                format!("ankusa sink test {source_options} --last 1"),
            )
            .step("Correct the source's dedupe, and reload."),
    ))
}

fn changing_urls(source: &Source, since_ms: u64) -> Option<Problem> {
    let names = source.id();
    let repeats = &source.counts.url_repeats;
    let retries = repeats.retries(since_ms)?;
    Some(Problem::warning(
        Code::DedupeUrlChanges,
        Subject::source(names),
        format!(
            "At least {retries} events of source {} have arrived again with another query. Because of dedupe.per_url, each copy is delivered.",
            names.full_name()
        ),
        Advice::from("If the copies are the sender's retries, set the source's dedupe.per_url to false, and reload.")
            .step("If each URL needs its own copy, change nothing."),
    ))
}

fn ignored(names: SourceId<&str>) -> Problem {
    let source = names.full_name();
    Problem::warning(
        Code::FilterIgnored,
        Subject::source(names),
        format!(
            "The archive is disabled, so source {source} keeps the hooks that no sink wants as dead letters, and ignores debounce."
        ),
        "Enable the archive, or set on_no_match: discard in the source.",
    )
}

fn matches_nothing(
    names: SinkId<&str>,
    counts: &FilterCounts,
    has_archive: bool,
) -> Option<Problem> {
    let skipped = counts.skipped.load(Relaxed);
    if skipped < SKIPPED_MIN || counts.matched.load(Relaxed) > 0 {
        return None;
    }
    let latest = counts.latest.lock().unwrap_or_else(PoisonError::into_inner);
    let example = (latest.skipped_type.as_ref())
        .map(|event| format!(" The latest had the type {event:?}."))
        .unwrap_or_default();
    let (sink, options) = (names.full_name(), names.name_options());
    Some(Problem::warning(
        Code::FilterMatchesNothing,
        Subject::sink(names),
        format!("The filter of sink {sink} has matched none of the hooks since it was loaded. Skipped: {skipped}.{example}"),
        match has_archive {
            true => Advice::new()
                .run(
                    "If that is unexpected, try the filter",
                    format!("ankusa sink test {options} --last 5"),
                )
                .step("After you have corrected it, replay from the archive with --sink."),
            false => "If that is unexpected, correct the filter. Without the archive, skipped hooks are lost.".into(),
        },
    ))
}

fn errors(names: SinkId<&str>, counts: &FilterCounts, now_ms: u64) -> Option<Problem> {
    let latest = counts.latest.lock().unwrap_or_else(PoisonError::into_inner);
    let (at_ms, error) = latest.error.as_ref()?;
    let (sink, options) = (names.full_name(), names.name_options());
    let count = counts.errors.load(Relaxed).max(1);
    (now_ms.saturating_sub(*at_ms) < ERROR_SHOWN_MS).then(|| {
        Problem::warning(
            Code::FilterErrors,
            Subject::sink(names),
            format!("Hooks that sink {sink} has not received because its filter could not be evaluated: {count}. The latest error: {error}."),
            Advice::new().run(
                "Try the filter on such a hook",
                format!("ankusa sink test {options} --id ID"),
            )
            .run(
                "Correct the filter, or the source's event_type or split. Reload, and replay the dead letters",
                format!("ankusa replay start {options} --status filter"),
            ),
        )
    })
}
