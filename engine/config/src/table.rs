//! The table of all configuration keys.
//!
//! Tests check its invariants: paths are unique, every default is valid, every row has a description, and no
//! two keys share an environment variable.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::areas::{dedupe, dispatch, http, intake, node, sinks, sources, verify, wal};
use super::key::Key;

/// Every row, in the order of the reference page.
pub(super) fn rows() -> impl Iterator<Item = &'static Key> + Clone {
    const AREAS: &[&[Key]] = &[
        node::KEYS,
        http::KEYS,
        crate::areas::acme::KEYS,
        crate::areas::access::KEYS,
        wal::KEYS,
        dispatch::KEYS,
        dedupe::KEYS,
        crate::areas::sharing::KEYS,
        super::areas::quarantine::KEYS,
        crate::areas::rate_limits::KEYS,
        dispatch::EGRESS_KEYS,
        crate::areas::endpoint::KEYS,
        sources::KEYS,
        verify::KEYS,
        crate::areas::jwt::KEYS,
        crate::areas::backfill::KEYS,
        sinks::KEYS,
        crate::areas::sink_request::KEYS,
        super::areas::pacing::KEYS,
        crate::areas::broker_sinks::KEYS,
        crate::areas::sink_auth::KEYS,
        crate::areas::routing::KEYS,
        crate::areas::split::KEYS,
        crate::areas::grouping::KEYS,
        super::managed::KEYS,
        crate::areas::lifecycle::KEYS,
        crate::areas::secrets::KEYS,
        super::compat::KEYS,
        intake::KEYS,
        super::areas::archive::KEYS,
    ];
    AREAS.iter().flat_map(|rows| rows.iter())
}

/// The row of this path. In a map from any names to texts, each name has the row of `*`.
pub(super) fn row(pattern: &str) -> Option<&'static Key> {
    static BY_PATH: LazyLock<BTreeMap<&str, &Key>> =
        LazyLock::new(|| rows().map(|key| (key.path, key)).collect());
    let of_any_name = || BY_PATH.get(&*join(pattern.rsplit_once('.')?.0, "*"));
    BY_PATH
        .get(pattern)
        .or_else(|| of_any_name().filter(|key| matches!(key.kind, super::key::Kind::Text(_))))
        .copied()
}

/// The path of a list's items. Lifecycle sinks share the rows of a source's sinks.
pub(super) fn item(list: &str) -> String {
    match list {
        "lifecycle.sinks" => "sources.*.sinks.#".into(),
        _ => join(list, "#"),
    }
}

/// The path of a child.
pub(super) fn join(parent: &str, name: &str) -> String {
    if parent.is_empty() {
        name.to_string()
    } else {
        format!("{parent}.{name}")
    }
}

/// The keys allowed in the map at `pattern`, in table order.
pub(super) fn children(pattern: &str) -> Vec<&'static str> {
    static BY_PARENT: LazyLock<BTreeMap<&str, Vec<&str>>> = LazyLock::new(|| {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for key in rows() {
            let mut path = key.path;
            while !path.is_empty() {
                let (parent, name) = path.rsplit_once('.').unwrap_or(("", path));
                let names = all.entry(parent).or_default();
                if !names.contains(&name) {
                    names.push(name);
                }
                path = parent;
            }
        }
        all
    });
    BY_PARENT.get(pattern).cloned().unwrap_or_default()
}

/// Whether the key at `pattern` is valid when its sibling `type` is `kind`.
pub(super) fn fits(pattern: &str, kind: Option<&str>) -> bool {
    match (row(pattern), kind) {
        (Some(key), Some(kind)) => key.types.is_empty() || key.types.contains(&kind),
        _ => true,
    }
}

/// Formats a pattern for users: `sources.<name>.sinks[].url`.
pub(super) fn spoken(pattern: &str) -> String {
    pattern.replace(".#", "[]").replace('*', "<name>")
}
