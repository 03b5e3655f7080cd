//! Reports the *mismatches* of each source: requests with a known dedupe key and another body or URL. Pure.

use std::collections::BTreeMap;

use ankusa_api::SinkStatus;
use ankusa_config::Config;
use ankusa_config::dedupe_key::UrlRule;
use ankusa_jobs::drops::Dropped;
use ankusa_problems::{Code, Problem, Subject};
use ankusa_runtime::advice::Advice;
use ankusa_runtime::names::SourceId;
use ankusa_runtime::text::time;

/// Earlier releases discarded mismatches, and stored their number under a digest. This digest means that the URL of the
/// requests differed. Any other means that their body differed.
const OF_URLS: &str = "ac9178d50e767d53";
const CORRECTION: &str = "If they are different events, choose a dedupe key that is unique. If they are retries, set dedupe.on_mismatch to ignore.";

/// One problem for each source whose sinks have mismatches among their dead letters.
pub(super) fn kept(config: &Config, sinks: &[SinkStatus]) -> Vec<Problem> {
    let mut counts = BTreeMap::<SourceId<&str>, u64>::new();
    for sink in sinks.iter().filter(|sink| sink.mismatches > 0) {
        *counts
            .entry(SourceId::new(&sink.tenant, &sink.source))
            .or_default() += sink.mismatches;
    }
    let problem = |(names, count): (SourceId<&str>, u64)| {
        let message = format!(
            "Dead letters of source {} that had the dedupe key of another hook, but another body or URL: {count}.",
            names.full_name()
        );
        Problem::warning(
            Code::DedupeMismatch,
            Subject::source(names),
            message,
            advice(config, names),
        )
        .with_count(count)
    };
    counts.into_iter().map(problem).collect()
}

/// The problem for recent mismatches that the filters of all sinks have skipped. They are not dead letters, so only the
/// archive can have them.
pub(super) fn unwanted(source: &ankusa_config::resolved::Source, since_ms: u64) -> Option<Problem> {
    let names = source.id();
    let (count, hook) = source.counts.keys.unwanted_mismatches.since(since_ms)?;
    let message = format!(
        "Hooks of source {} that had the dedupe key of another hook, but another body or URL, and that no sink wanted: {count}. A replay of the archive skips them.",
        names.full_name()
    );
    let advice = Advice::new()
        .run(
            "Look at the latest",
            format!("ankusa hook show {hook} --body"),
        )
        .step(CORRECTION);
    Some(Problem::warning(
        Code::DedupeMismatch,
        Subject::source(names),
        message,
        advice,
    ))
}

/// The problem for recent mismatches that the node could not keep.
pub(super) fn refused(source: &ankusa_config::resolved::Source, since_ms: u64) -> Option<Problem> {
    let names = source.id();
    let (count, original) = source.counts.keys.refused_mismatches.since(since_ms)?;
    let message = format!(
        "Requests to source {} that got 503, because they had the dedupe key of another hook, but another body or URL, and the node had no room to keep them: {count}. The latest had the key of hook {original}.",
        names.full_name()
    );
    let advice = Advice::from(CORRECTION);
    Some(Problem::warning(
        Code::DedupeMismatch,
        Subject::source(names),
        message,
        advice,
    ))
}

fn advice(config: &Config, names: SourceId<&str>) -> Advice {
    let source_options = names.name_options();
    let may_be_forged = config
        .source(names.tenant, names.source)
        .is_some_and(|source| source.verify.signs_only_fields());
    let list = Advice::new().run(
        "Look at them",
        format!("ankusa dlq list {source_options} --status mismatch"),
    );
    let send = match may_be_forged {
        true => list.step(
            "This source's signature does not cover the whole body, so they may be altered copies. Resend one by its ID only if the provider confirms it.",
        ),
        false => list.run(
            "If they are different events, choose a dedupe key that is unique, such as one with the part { body: sha256 }. If only their query differs, set dedupe.per_url to true instead. Then send them",
            format!("ankusa replay start {source_options} --status mismatch"),
        ),
    };
    send.run(
        "If they are retries, set dedupe.on_mismatch to ignore if their body differs, or dedupe.per_url to false if their query differs. Then delete them",
        format!("ankusa dlq purge {source_options} --status mismatch"),
    )
}

/// The problem for the mismatches that an earlier release has discarded and recorded under `digest`. `None` if the
/// source's settings say that such requests are duplicates.
pub(super) fn discarded(
    config: &Config,
    names: SourceId<&str>,
    digest: &str,
    dropped: &Dropped,
) -> Option<Problem> {
    let is_ignored = config
        .source(names.tenant, names.source)
        .is_some_and(|source| match digest {
            OF_URLS => source.as_written().urls == UrlRule::Merge,
            _ => source.as_written().ignores_mismatch,
        });
    let message = format!(
        "Requests to source {} that were discarded as duplicates although their body or URL differed: at least {}, one of them at {}.",
        names.full_name(),
        dropped.hooks,
        time(dropped.at_ms)
    );
    let advice = "If they were different events, have the provider resend them.";
    (!is_ignored).then(|| {
        Problem::warning(
            Code::DedupeMismatch,
            Subject::source(names),
            message,
            advice,
        )
    })
}
