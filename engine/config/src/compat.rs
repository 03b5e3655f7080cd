//! `compat: reference`: the configuration keys, sink secrets and source views of the Elixir Ankusa.
//! `ankusa_admin::compat` translates its admin API.
//!
//! Keys are translated in the YAML tree before validation, so the rest of the node sees only its
//! own keys. Pure.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::expand::{Env, expand};
use super::key::Key;
use super::providers::{entries, find_mut};
use super::tree::{Node, NodeData};
use super::values::Reader;
use super::written::WrittenKeys;
use super::{Place, Warning};

pub(super) const KEYS: &[Key] = &[
    Key::word("compat", &["native", "reference"], "`reference` switches delivery headers, sink secrets and the admin API to those of [the Elixir Ankusa](compatibility.md), and accepts its configuration keys.").or("native").live(),
];

/// Keys that have the same meaning under another name.
const RENAMED: &[(&str, &str)] = &[
    ("egress.allow_insecure_http", "egress.allow_http"),
    ("egress.allow_hosts", "egress.allow"),
    ("fleet.store.url", "fleet.redis_url"),
    ("fleet.store.namespace", "fleet.namespace"),
    ("storage.roll_bytes", "archive.roll_bytes"),
    ("storage.roll_ms", "archive.roll_ms"),
    ("storage.type", "archive.store.type"),
    ("storage.s3", "archive.store.s3"),
    ("storage.key_prefix", "archive.store.s3.prefix"),
];

/// The same for the keys of a sink.
pub const RENAMED_IN_SINK: &[(&str, &str)] = &[
    ("publish_timeout_ms", "timeout_ms"),
    ("max_message_bytes", "max_record_bytes"),
    ("max_inflight", "concurrency"),
];

/// Keys that are ignored with a warning, each with the values that it must contain for that.
const IGNORED: &[(&str, &[&str])] = &[
    ("admin.enabled", &["true"]),
    ("admin.gauge_interval_ms", &[]),
    ("batcher", &[]),
    ("config_version", &[]),
    ("dispatch.batch", &[]),
    ("dispatch.poll_ms", &[]),
    ("fleet.store.pool_size", &[]),
    ("fleet.store.type", &["redis"]),
    ("log.banner", &[]),
    ("node.roles", &["edge", "dispatch"]),
    // Unused with other storage types, and `storage.type: gcs` needs `archive.store.url`.
    ("storage.gcs", &[]),
];

/// Which implementation's conventions the node presents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compat {
    /// Its own.
    #[default]
    Native,
    /// Those of the Elixir Ankusa.
    Reference,
}

impl Compat {
    /// Reads the top-level key through a reader at any path.
    pub(super) fn read(r: &Reader<'_>) -> Compat {
        match Reader::new(r.values).text("compat").as_str() {
            "reference" => Compat::Reference,
            _ => Compat::Native,
        }
    }
}

/// The native form of a sink secret. Without the `whsec_` prefix, the reference signs with the
/// bytes of the text.
pub fn sink_secret(text: &str) -> String {
    // An empty or redacted value is left for validation to refuse.
    if text.starts_with("whsec_") || text.trim().is_empty() || text == super::REDACTED {
        return text.into();
    }
    format!("whsec_{}", STANDARD.encode(text))
}

/// The reference's entry for the native view of a source.
pub fn source_entry(view: &Value) -> Value {
    let [tenant, name, path] =
        ["tenant", "source", "ingest_path"].map(|key| view[key].as_str().unwrap_or_default());
    let (id, path) = match path.rsplit_once('/') {
        Some((parent, _)) if view["managed"] == true => {
            (format!("{tenant}.{name}"), format!("{parent}.{name}"))
        }
        _ => (name.into(), path.into()),
    };
    let mut entry = json!({
        "tenant": tenant,
        "name": name,
        "source_id": id,
        "ingest_path": path,
        "revision": view["revision"].as_u64().unwrap_or(0),
        "on_verify_failure": "reject",
    });
    for (key, value) in view["settings"].as_object().into_iter().flatten() {
        entry[key] = value.clone();
    }
    entry
}

/// Converts a lifecycle event to the reference's form.
pub fn translate_event(event: &mut Value) {
    if let Some(node) = event["source"]
        .as_str()
        .and_then(|source| source.strip_prefix("/ankusa/"))
    {
        event["source"] = json!(format!("urn:ankusa:instance:{node}"));
    }
    if event["type"] == "io.ankusa.instance.restored" {
        event["subject"] = event["data"]["node"].clone();
    }
    if event["data"]["managed"] == true {
        event["data"] = source_entry(&event["data"]);
    }
}

/// Under `compat: reference`, replaces the reference's keys, and returns a warning for each ignored
/// one. A key that cannot be translated stays, and validation refuses it with a hint.
pub(super) fn translate_keys(
    root: &mut Node,
    env: &Env,
    written: &mut WrittenKeys,
) -> Vec<Warning> {
    let mode = match env.get("ANKUSA_COMPAT") {
        Some(Ok(mode)) => mode.to_owned(),
        _ => get(root, "compat")
            .map(|node| words(node, env).concat())
            .unwrap_or_default(),
    };
    if KEYS[0].canonical(&mode) != Some("reference") {
        return Vec::new();
    }
    let mut ignored = Vec::new();
    for (path, needed) in IGNORED {
        let found = get(root, path)
            .map(|node| words(node, env))
            .unwrap_or_default();
        if needed
            .iter()
            .all(|word| found.iter().any(|own| own == word))
        {
            ignored.extend(take(root, path).map(|node| (path.to_string(), node)));
        }
    }
    rename(root, "", RENAMED, written);
    if let Some(lifecycle) = get(root, "lifecycle") {
        translate_sinks(lifecycle, "lifecycle", &mut ignored, written);
    }
    for (name, _, source) in get(root, "sources").and_then(entries).into_iter().flatten() {
        translate_sinks(source, &format!("sources.{name}"), &mut ignored, written);
    }
    let warning = |(path, node): (String, Node)| Warning {
        path,
        place: Place::File(node.at),
        text: "has no effect; see docs/reference/compatibility.md".into(),
    };
    ignored.into_iter().map(warning).collect()
}

fn translate_sinks(
    owner: &mut Node,
    path: &str,
    ignored: &mut Vec<(String, Node)>,
    written: &mut WrittenKeys,
) {
    let Some(NodeData::List(sinks)) = get(owner, "sinks").map(|node| &mut node.data) else {
        return;
    };
    for (i, sink) in sinks.iter_mut().enumerate() {
        rename(
            sink,
            &format!("{path}.sinks[{i}]."),
            RENAMED_IN_SINK,
            written,
        );
        let limit = take(sink, "inline_max_bytes");
        ignored.extend(limit.map(|node| (format!("{path}.sinks[{i}].inline_max_bytes"), node)));
    }
}

/// Moves each key to its new name, unless that name is set too. `prefix` is the path of `root`.
fn rename(root: &mut Node, prefix: &str, names: &[(&str, &str)], written: &mut WrittenKeys) {
    for (from, to) in names {
        if let Some(value) = get(root, from).cloned()
            && let Some(target) = vacant(root, to)
        {
            *target = value;
            take(root, from);
            written.add(prefix, from, to);
        }
    }
}

/// The expanded values of a list or of a comma-separated text.
fn words(node: &Node, env: &Env) -> Vec<String> {
    match &node.data {
        NodeData::Scalar(text) => {
            let text = expand(text, env)
                .map(|given| given.text)
                .unwrap_or_default();
            text.split(',')
                .map(|word| word.trim().to_ascii_lowercase())
                .collect()
        }
        NodeData::List(items) => items.iter().flat_map(|item| words(item, env)).collect(),
        _ => Vec::new(),
    }
}

fn get<'a>(root: &'a mut Node, path: &str) -> Option<&'a mut Node> {
    path.split('.')
        .try_fold(root, |node, name| find_mut(entries(node)?, name))
}

/// Creates the key at `path` and the maps around it. `None` if the key exists.
fn vacant<'a>(root: &'a mut Node, path: &str) -> Option<&'a mut Node> {
    if get(root, path).is_some() {
        return None;
    }
    path.split('.').try_fold(root, |node, name| {
        let (at, map) = (node.at, entries(node)?);
        if find_mut(map, name).is_none() {
            map.push((
                name.into(),
                at,
                Node {
                    at,
                    data: NodeData::Map(Vec::new()),
                },
            ));
        }
        find_mut(map, name)
    })
}

/// Removes the key at `path`, and the maps that become empty.
fn take(root: &mut Node, path: &str) -> Option<Node> {
    let (name, rest) = path.split_once('.').unwrap_or((path, ""));
    let map = entries(root)?;
    let index = map.iter().position(|(key, ..)| key == name)?;
    if rest.is_empty() {
        return Some(map.remove(index).2);
    }
    let taken = take(&mut map[index].2, rest)?;
    if entries(&mut map[index].2)?.is_empty() {
        map.remove(index);
    }
    Some(taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_event_has_the_node_as_its_subject() {
        let mut event = json!({
            "type": "io.ankusa.instance.restored",
            "source": "/ankusa/edge-1",
            "data": { "node": "edge-1" },
        });
        translate_event(&mut event);
        assert_eq!(event["subject"], "edge-1");
    }
}
