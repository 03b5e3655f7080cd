//! Describes the changes of a reload for the log. Pure.

use std::collections::{BTreeMap, BTreeSet};

use ankusa_config::{Config, Routing, SourceConfig};
use ankusa_jobs::backlog::WARNINGS_MAX;

/// A sink with more changed keys than this is named once. Adding or removing a sink changes all its keys.
const SINK_KEYS_MAX: usize = 3;

/// The changed keys. A source that was added or removed is named once, in place of its keys.
pub fn summary(old: &Config, new: &Config, changed: &[String]) -> String {
    let [old, new] = [old, new].map(|config| {
        config
            .sources
            .iter()
            .map(|source| source.name.as_str())
            .collect::<BTreeSet<_>>()
    });
    let mut parts = Vec::new();
    for (verb, names) in [("added", &new - &old), ("removed", &old - &new)] {
        if !names.is_empty() {
            parts.push(format!(
                "{verb} sources {}",
                Vec::from_iter(names).join(", ")
            ));
        }
    }
    let is_listed = |key: &&str| {
        let source = key
            .strip_prefix("sources.")
            .and_then(|rest| rest.split('.').next());
        source.is_none_or(|name| old.contains(name) && new.contains(name))
    };
    let keys: Vec<&str> = changed
        .iter()
        .map(String::as_str)
        .filter(is_listed)
        .collect();
    if !keys.is_empty() {
        parts.push(with_whole_sinks(&keys).join(", "));
    }
    parts.join("; ")
}

/// The path of the sink that a key belongs to, such as `sources.demo.sinks[0]`.
fn sink_of(key: &str) -> Option<&str> {
    let start = key.find(".sinks[")?;
    let length = key[start..].find(']')?;
    Some(&key[..=start + length])
}

/// Replaces the keys of a sink with its path if they are more than [`SINK_KEYS_MAX`].
fn with_whole_sinks<'a>(keys: &[&'a str]) -> Vec<&'a str> {
    let mut counts = BTreeMap::<&str, usize>::new();
    for sink in keys.iter().copied().filter_map(sink_of) {
        *counts.entry(sink).or_default() += 1;
    }
    let shortened = keys.iter().map(|key| match sink_of(key) {
        Some(sink) if counts[sink] > SINK_KEYS_MAX => sink,
        _ => key,
    });
    let mut seen = BTreeSet::new();
    shortened.filter(|path| seen.insert(*path)).collect()
}

/// Warnings for the URLs of sources that were removed, renamed or moved to another tenant.
pub fn removed_urls(old: &Config, new: &Config) -> Vec<String> {
    let prefix = new.http.prefix.trim_end_matches('/');
    let describe = |SourceConfig { tenant, name, .. }: &SourceConfig| {
        let is_moved = new.sources.iter().any(|source| source.name == *name);
        let change = match is_moved {
            true => "moved to another tenant",
            false => "removed or renamed",
        };
        let mut paths = format!("{prefix}/{tenant}/{name}");
        if !is_moved && new.http.routing == Routing::Path {
            paths = format!("{prefix}/{name} and {paths}");
        }
        format!(
            "source {name} was {change}, so requests to {paths} now get 404. If the provider still \
             sends hooks there, give it the new URL."
        )
    };
    let mut removed = old
        .sources
        .iter()
        .filter(|s| new.source(&s.tenant, &s.name).is_none());
    let mut lines: Vec<_> = removed.by_ref().take(WARNINGS_MAX).map(describe).collect();
    if let others @ 1.. = removed.count() {
        lines.push(format!("the URLs of {others} more sources now return 404"));
    }
    lines
}
