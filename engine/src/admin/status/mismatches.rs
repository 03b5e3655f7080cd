//! Reports the sources that discarded a request with a known dedupe key and a different body or URL. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::config::Config;
use crate::config::dedupe_key::UrlRule;
use crate::dedupe::KeyPlan;
use crate::health::problems::drops::{Dropped, key_digest};
use crate::health::problems::{Code, Problem, Subject};
use crate::host_loss::backup::text::time;
use crate::platform::names::SourceId;
use crate::shard::mismatches::{Mismatch, url_plan};

/// One problem per source, the most recent first. `records` are those of all cores.
pub(super) fn problems(config: &Config, mut records: Vec<Mismatch>, now_ms: u64) -> Vec<Problem> {
    records.retain(|record| {
        record.is_recent(now_ms)
            && !is_resolved(config, record.names.as_deref(), &key_digest(&record.plan))
    });
    records.sort_by_key(|record| Reverse(record.at_ms));
    let mut by_source = BTreeMap::new();
    for record in records {
        by_source
            .entry(record.names.clone())
            .and_modify(|latest: &mut Mismatch| latest.count += record.count)
            .or_insert(record);
    }
    let mut sources: Vec<_> = by_source.into_values().collect();
    sources.sort_by_key(|record| Reverse(record.at_ms));
    sources
        .iter()
        .map(
            |Mismatch {
                 names,
                 plan,
                 count,
                 key,
                 original,
                 ..
             }| {
                problem(
                    config,
                    names.as_deref(),
                    &key_digest(plan),
                    &format!("{count}. The latest had the key {key:?} of hook {original}"),
                )
            },
        )
        .collect()
}

/// The problem for mismatches that are known only from the store.
pub(super) fn before_restart(
    config: &Config,
    names: SourceId<&str>,
    digest: &str,
    dropped: &Dropped,
) -> Option<Problem> {
    (!is_resolved(config, names, digest)).then(|| stored(config, names, digest, dropped))
}

/// Like [`before_restart`], also if the key has changed since.
pub(super) fn stored(
    config: &Config,
    names: SourceId<&str>,
    digest: &str,
    dropped: &Dropped,
) -> Problem {
    let detail = format!(
        "at least {}, one of them at {}",
        dropped.hooks,
        time(dropped.at_ms)
    );
    problem(config, names, digest, &detail)
}

/// Whether the source now has another key or ignores mismatches. Removing or renaming a source
/// corrects nothing, so its problem stays.
fn is_resolved(config: &Config, names: SourceId<&str>, digest: &str) -> bool {
    let Some(source) = config.source(names.tenant, names.source) else {
        return false;
    };
    if is_of_urls(digest) {
        return !matches!(source.options().urls, UrlRule::Report(_));
    }
    let plan = source
        .dedupe
        .as_ref()
        .and_then(|dedupe| KeyPlan::build(&dedupe.key).ok());
    plan.is_none_or(|plan| key_digest(&plan) != digest) || source.options().ignores_mismatch
}

fn is_of_urls(digest: &str) -> bool {
    digest == key_digest(&url_plan())
}

/// Whether the source's settings say that such requests are duplicates.
pub(super) fn is_ignored(config: &Config, names: SourceId<&str>, digest: &str) -> bool {
    let source = config.source(names.tenant, names.source);
    source.is_some_and(|source| match is_of_urls(digest) {
        true => source.options().urls == UrlRule::Merge,
        false => source.options().ignores_mismatch,
    })
}

fn problem(config: &Config, names: SourceId<&str>, digest: &str, detail: &str) -> Problem {
    let name = names.full_name();
    if is_of_urls(digest) {
        return Problem::warning(
            Code::DedupeMismatch,
            Subject::source(names),
            format!(
                "Requests to source {name} that were discarded as duplicates although their query or sub-path differed: {detail}."
            ),
            "If each URL needs the event, set the source's dedupe.per_url to true, and have the provider resend them. Otherwise set it to false.",
        );
    }
    let is_replayable = config
        .source(names.tenant, names.source)
        .is_some_and(|source| source.verify.signs_only_fields());
    let remedy = match is_replayable {
        true => {
            "This source's signature does not cover the whole body, so they may be altered copies. Ask the provider whether it sent different events"
        }
        false => {
            "If they are different events, choose a field that is unique, or set the source's dedupe to `{ parts: [CURRENT_KEY, { body: sha256 }] }`. Then have the provider resend them"
        }
    };
    Problem::warning(
        Code::DedupeMismatch,
        Subject::source(names),
        format!(
            "Requests to source {name} that were discarded as duplicates although their body differed: {detail}."
        ),
        format!("{remedy}. If the provider's retries differ, set dedupe.on_mismatch: ignore."),
    )
}

#[cfg(test)]
mod tests {
    use ankusa_wal::HookId;

    use super::*;
    use crate::shard::mismatches::REPORTED_MS;

    fn record(source: usize, at_ms: u64) -> Mismatch {
        Mismatch {
            names: SourceId::owned("acme", &format!("s{source}")),
            plan: KeyPlan::Shopify,
            count: 2,
            first_ms: at_ms,
            at_ms,
            key: format!("k{at_ms}"),
            original: HookId::default(),
        }
    }

    #[test]
    fn cores_are_added_up_and_a_problem_ends_after_a_day() {
        let find = |now_ms| problems(&Config::tryout(), vec![record(1, 5), record(1, 9)], now_ms);
        let found = find(REPORTED_MS);
        assert_eq!(found.len(), 1);
        for text in ["acme/s1", ": 4.", "\"k9\""] {
            assert!(found[0].message.contains(text), "{found:?}");
        }
        assert!(find(REPORTED_MS + 9).is_empty());
    }
}
