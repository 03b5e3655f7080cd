//! Loads the settings that decide what a sink receives, for a command that runs without the node's
//! secrets.

use std::path::Path;

use serde_json::{Map, Value, json};

use super::load::{build_where, load_checked};
use super::resolved::Source;
use super::{Config, ConfigError, Env, Fault, Origin, Problem};
use crate::areas::routing::{NEEDS_ARCHIVE, SINK_KEYS};

/// The keys of a source, with its preset applied, that affect what a sink receives.
const SOURCE_KEYS: [&str; 6] = [
    "split",
    "group_by",
    "verify",
    "event_type",
    "forward_headers",
    "sinks",
];

/// Like `load_parts`, for the admin API and the routing of all sources.
pub fn load_for_preview(file: Option<&Path>, env: &Env) -> Result<Config, ConfigError> {
    let counts = |problem: &Problem| env.client.needs(problem) || affects_routing(problem);
    load_checked(file, env, &counts).map(|loaded| loaded.config)
}

fn affects_routing(problem: &Problem) -> bool {
    let Some(path) = problem.path.strip_prefix("sources.") else {
        return false;
    };
    let mut keys = path.split(['.', '[']).skip(1);
    match &problem.fault {
        Fault::UnknownKey(_) | Fault::DuplicateKey { .. } => true,
        Fault::Rule(why) if why == NEEDS_ARCHIVE => false,
        _ => keys.any(|key| {
            SINK_KEYS.contains(&key)
                || crate::areas::sink_request::EXPRESSION_KEYS.contains(&key)
                || matches!(
                    key,
                    "provider" | "split" | "group_by" | "event_type" | "forward_headers"
                )
        }),
    }
}

impl Source {
    /// The source that has `settings`, as the admin API shows them.
    pub fn preview_of(
        tenant: &str,
        name: &str,
        settings: &Value,
    ) -> Result<Option<Source>, ConfigError> {
        let kept = SOURCE_KEYS.map(|key| Some((key.to_owned(), settings.get(key)?.clone())));
        let mut source: Map<String, Value> = kept.into_iter().flatten().collect();
        source.insert("tenant".into(), tenant.into());
        let text = json!({ "sources": { name: source } }).to_string();
        let origin = Origin::File("the node's settings".into());
        let counts = |problem: &Problem| problem.path.is_empty() || affects_routing(problem);
        let config = build_where(text.as_bytes(), origin, &Env::literal(), &counts)?.config;
        Ok(config.source(tenant, name))
    }
}
