//! What a node with backups records about its configuration, taken when the file is loaded. Blocking.
//!
//! These types are stored, encrypted, in the backup store.

mod bundle;
#[cfg(test)]
mod tests;

pub use bundle::{Bundle, DIRECTORY, Input, SIGNING_KEY};

use std::collections::{BTreeMap, BTreeSet};

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::expand::expand;
use super::tree::{self, Node, NodeData};
use super::values::{Reader, Values};
use super::{Config, Env};

pub const ARCHIVE_RETENTION: &str = "archive.retention_days";
pub const QUARANTINE_RETENTION: &str = "quarantine.retention_days";
/// The retention of quarantined requests that may be a provider's acknowledged events.
pub const ACKNOWLEDGED_RETENTION: &str = "quarantine.retention_days, acknowledged";

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The digest of the settings and secrets of each source and sink, by its name in messages.
    parts: BTreeMap<String, String>,
    /// By key. 0 means no limit.
    pub retention_days: BTreeMap<String, u64>,
    /// The file sets no `quarantine.retention_days`.
    #[serde(default)]
    keeps_acknowledged: bool,
    /// The sinks that deliver only to the node's own host.
    pub local_sinks: Vec<String>,
    /// Only with `backup.configuration`.
    pub bundle: Option<Bundle>,
}

impl std::fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(super::REDACTED)
    }
}

impl Snapshot {
    /// Uses the file as it is written, so that the presets and defaults of another release change no digest.
    pub(super) fn take(bytes: &[u8], config: &Config, values: &Values, env: &Env) -> Snapshot {
        let root = tree::parse(bytes).0;
        let reader = Reader::new(values);
        let mut snapshot = Snapshot::default();
        let mut written = expanded(&root, env);
        for source in &config.sources {
            let Some(Value::Object(settings)) =
                written.pointer_mut(&format!("/sources/{}", source.name))
            else {
                continue;
            };
            let sinks = settings.remove("sinks").unwrap_or_default();
            snapshot.add(
                format!("source {}", source.name),
                std::mem::take(settings).into(),
            );
            for (index, sink) in source.sinks.iter().enumerate() {
                let name = format!("{}/{}", source.name, sink.name);
                snapshot.add(format!("sink {name}"), sinks[index].clone());
                snapshot
                    .local_sinks
                    .extend(is_local(&sinks[index]).then_some(name));
            }
        }
        if let Some(lifecycle) = written.get("lifecycle") {
            snapshot.add("lifecycle".into(), lifecycle.clone());
        }
        let archive = config.archive.store.as_ref().map(|_| ARCHIVE_RETENTION);
        for key in [QUARANTINE_RETENTION, "history.retention_days"]
            .into_iter()
            .chain(archive)
        {
            snapshot.retention_days.insert(key.into(), reader.int(key));
        }
        snapshot.keeps_acknowledged = config.quarantine.keeps_acknowledged;
        if reader.boolean("backup.configuration") {
            snapshot.bundle = Some(Bundle::collect(bytes, &root, &config.origin, values, env));
        }
        snapshot
    }

    /// The digests and the retentions alone.
    pub fn without_bundle(&self) -> Snapshot {
        Snapshot {
            bundle: None,
            ..self.clone()
        }
    }

    /// The retentions that a node with another configuration must not shorten, by key.
    pub fn held_days(&self) -> BTreeMap<String, u64> {
        let mut days = self.retention_days.clone();
        days.extend(
            self.keeps_acknowledged
                .then(|| (ACKNOWLEDGED_RETENTION.into(), 0)),
        );
        days
    }

    fn add(&mut self, name: String, mut settings: Value) {
        settings.sort_all_objects();
        self.parts.insert(
            name,
            hex::encode(digest(&SHA256, settings.to_string().as_bytes())),
        );
    }

    /// The sources and sinks that only `stored` has.
    pub fn missing(&self, stored: &Snapshot) -> ankusa_runtime::gaps::Missing {
        let names = stored
            .parts
            .keys()
            .filter(|name| !self.parts.contains_key(*name));
        let sources = names
            .clone()
            .filter_map(|name| name.strip_prefix("source "));
        let sinks = names.filter_map(|name| name.strip_prefix("sink ")?.split_once('/'));
        ankusa_runtime::gaps::Missing {
            sources: sources.map(String::from).collect(),
            sinks_of: sinks.map(|(source, _)| source.into()).collect(),
            were_in_use: false,
        }
    }

    /// How this configuration differs from `stored`. Names no secret.
    pub fn differences(&self, stored: &Snapshot) -> Vec<String> {
        let mut found = Vec::new();
        let period = |days: Option<&u64>| days.map_or("unset".into(), u64::to_string);
        for (key, days) in &stored.retention_days {
            let own = self.retention_days.get(key);
            if own != Some(days) {
                found.push(format!("{key} is {} instead of {days}", period(own)));
            }
        }
        if stored.keeps_acknowledged && !self.keeps_acknowledged {
            found.push(format!("{QUARANTINE_RETENTION} is set"));
        }
        found.extend(compare(&self.parts, &stored.parts));
        match (&self.bundle, &stored.bundle) {
            (Some(own), Some(stored)) => {
                found.extend(
                    (own.yaml != stored.yaml).then(|| "the text of the file differs".into()),
                );
                found.extend(compare(&own.files, &stored.files));
                found.extend(compare(&own.variables, &stored.variables));
            }
            (None, Some(_)) => found.push("backup.configuration is missing".into()),
            (_, None) => {}
        }
        found
    }
}

fn compare(own: &BTreeMap<String, String>, stored: &BTreeMap<String, String>) -> Vec<String> {
    let names = BTreeSet::from_iter(own.keys().chain(stored.keys()));
    names
        .into_iter()
        .filter_map(|name| match (own.get(name), stored.get(name)) {
            (None, _) => Some(format!("{name} is missing")),
            (_, None) => Some(format!("{name} is added")),
            (own, stored) => (own != stored).then(|| format!("{name} differs")),
        })
        .collect()
}

fn expanded(node: &Node, env: &Env) -> Value {
    match &node.data {
        NodeData::Null => Value::Null,
        NodeData::Scalar(text) => expand(text, env)
            .map_or_else(|_| text.clone(), |given| given.text)
            .into(),
        NodeData::List(items) => items.iter().map(|item| expanded(item, env)).collect(),
        NodeData::Map(entries) => entries
            .iter()
            .map(|(name, _, value)| (name, expanded(value, env)))
            .collect(),
    }
}

fn is_local(sink: &Value) -> bool {
    let addresses = format!("{}{}", sink["url"], sink["brokers"]);
    let is_loopback = |word: &str| {
        ["127.", "localhost", "[::1]"]
            .iter()
            .any(|host| word.starts_with(host))
    };
    sink["type"] == "file"
        || sink["type"] == "pull"
        || addresses.split(['"', '/', '@', ',']).any(is_loopback)
}

impl Config {
    /// Empty without backups.
    pub fn snapshot(&self) -> &Snapshot {
        &self.runtime.snapshot
    }

    /// `backup.configuration`.
    pub fn stores_configuration(&self) -> bool {
        self.snapshot().bundle.is_some()
    }

    /// `backup.wait_for_owner`.
    pub fn waits_for_owner(&self) -> bool {
        self.backup.enabled && self.backup.waits_for_owner
    }
}
