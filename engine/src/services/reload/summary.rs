//! Describes the changes of a reload for the log. Pure.

use std::collections::BTreeSet;

use crate::config::Config;

/// The changed keys. A source that was added or removed is named once, in place of its keys.
pub(crate) fn summary(old: &Config, new: &Config, changed: &[String]) -> String {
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
        parts.push(keys.join(", "));
    }
    parts.join("; ")
}
