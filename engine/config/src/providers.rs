//! Expands `provider: NAME` into the ordinary source keys listed in `providers.yml`.
//!
//! The expansion edits the YAML tree before validation, so a preset can do nothing that a user could
//! not write, and `print-config` shows the result. `defaults` has the settings that depend on other keys.
//! Runs at boot, on reload and offline.

pub mod deciders;
pub mod defaults;
mod facts;
#[cfg(test)]
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::LazyLock;

pub(crate) use self::facts::has_single_signature;
pub use self::facts::{
    Facts, Retries, about, body_mib, facts, sample_headers, signs_url, token_header,
};
use super::areas::dedupe_key::KEY_KINDS;
use super::expand::{Env, expand};
use super::key::Data;
use super::problem::{At, Fault, Place, Problem};
use super::table::row;
use super::tree::{self, Node, NodeData};
use super::written::WrittenKeys;

/// The names in `providers.yml`.
pub static NAMES: LazyLock<Vec<&str>> =
    LazyLock::new(|| Vec::from_iter(members(&PRESETS).iter().map(|(name, ..)| name.as_str())));

/// The presets that have an `event_type`, and `none`.
pub(super) static EVENT_TYPE_NAMES: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let names = NAMES.iter().filter(|name| event_type(name).is_some());
    names.copied().chain(["none"]).collect()
});

/// Source keys that only fill the `$name` placeholders of a preset, and where each value belongs
/// in a source without one.
const PARAMETERS: [(&str, &str); 9] = [
    ("username", "verify.username"),
    ("secret", "verify.secret"),
    ("public_key", "verify.public_key"),
    ("jwks", "verify.jwks"),
    ("verify_token", "handshakes[].token"),
    ("webhook_id", "verify.audience"),
    ("topic_arn", "verify.audience"),
    ("audience", "verify.audience"),
    ("service_account", "verify.claims.email"),
];

static PRESETS: LazyLock<Node> = LazyLock::new(|| tree::parse(include_bytes!("providers.yml")).0);

type Entries = Vec<(String, At, Node)>;

/// The parameters that [`expand_all`] will move. Must be called before it.
pub(super) fn written_keys(root: &mut Node) -> WrittenKeys {
    let mut keys = WrittenKeys::default();
    let sources = entries(root).and_then(|root| entries(find_mut(root, "sources")?));
    for (name, _, source) in sources.into_iter().flatten() {
        let Some(source) = entries(source) else {
            continue;
        };
        let has_password = find_mut(source, "username").is_some();
        for (key, mut long_form) in PARAMETERS {
            if key == "secret" && has_password {
                long_form = "verify.password";
            }
            if find_mut(source, key).is_some() {
                // A preset with a token has it in its first handshake.
                keys.add(
                    &format!("sources.{name}."),
                    key,
                    &long_form.replace("[]", "[0]"),
                );
            }
        }
    }
    keys
}

/// The result of [`expand_all`].
#[derive(Default)]
pub(super) struct Expansion {
    pub(super) problems: Vec<Problem>,
    /// The sources that name their own dedupe key.
    pub(super) own_keys: BTreeSet<String>,
}

/// Expands the preset of every source. A source with a problem is removed from the tree: its missing
/// settings would only cause follow-up errors.
pub(super) fn expand_all(root: &mut Node, env: &Env) -> Expansion {
    let mut expansion = Expansion::default();
    let sources = entries(root).and_then(|root| entries(find_mut(root, "sources")?));
    let Some(sources) = sources else {
        return expansion;
    };
    let Expansion { problems, own_keys } = &mut expansion;
    sources.retain_mut(|(name, _, source)| {
        let count = problems.len();
        if member(source, "dedupe").is_some_and(names_key) {
            own_keys.insert(name.clone());
        }
        if let Some(source) = entries(source) {
            expand_source(source, env, &mut |key, at, fault| {
                let (path, place) = (format!("sources.{name}.{key}"), Place::File(at));
                problems.push(Problem { path, place, fault });
            });
        }
        problems.len() == count
    });
    expansion
}

/// Whether a source's `dedupe` says where the key is found.
fn names_key(dedupe: &Node) -> bool {
    scalar(dedupe).is_some() || KEY_KINDS.iter().any(|kind| member(dedupe, kind).is_some())
}

/// Whether two `dedupe` sections, or two parts of their keys, find the key in the same place.
fn is_same_key(a: &Node, b: &Node) -> bool {
    KEY_KINDS.iter().all(|kind| {
        let (a, b) = match (member(a, kind), member(b, kind)) {
            (Some(a), Some(b)) => (&a.data, &b.data),
            (a, b) => return a.is_none() && b.is_none(),
        };
        match (a, b) {
            (NodeData::List(a), NodeData::List(b)) => {
                a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same_key(a, b))
            }
            (NodeData::Scalar(a), NodeData::Scalar(b)) => match *kind {
                "header" => a.eq_ignore_ascii_case(b),
                _ => a == b,
            },
            _ => false,
        }
    })
}

fn expand_source(source: &mut Entries, env: &Env, report: &mut dyn FnMut(&str, At, Fault)) {
    let provider = find_mut(source, "provider").cloned();
    let mut switch = take_split_switch(source, env);
    if let Some(provider) = &provider {
        let (name, mut preset) = match preset(provider, env) {
            Ok(found) => found,
            Err(fault) => return report("provider", provider.at, fault),
        };
        preset.retain(|(key, ..)| key != "about");
        if let Some((.., mut batch)) = preset.pop_if(|(key, ..)| key == "with_split")
            && (switch.take().is_some() || find_mut(source, "split").is_some())
            && let Some(batch) = entries(&mut batch)
        {
            locate_event_type(batch, source, env);
            preset.retain(|(key, ..)| find_mut(batch, key).is_none());
            preset.append(batch);
        }
        for (key, _, mut node) in preset {
            if !apply_overrides(&key, &mut node, source) {
                continue;
            }
            if key == "verify" && matches!(name.as_str(), "linear" | "zoom") {
                fit_tolerance(&mut node, source, env);
            }
            fill(&mut node, provider.at, source, &mut |parameter| {
                report(
                    parameter,
                    provider.at,
                    Fault::Missing(format!(" by provider {name}")),
                );
            });
            match find_mut(source, &key).and_then(entries) {
                Some(own) => own.extend(entries(&mut node).into_iter().flat_map(std::mem::take)),
                None => source.push((key, provider.at, node)),
            }
        }
        source.retain(|(key, _, node)| !(key == "dedupe" && is_text(node, "none")));
    }
    if let Some(at) = switch {
        let why = "true needs a provider whose batches are known; name the array, as in split: { json: events }, or split: { json: $ } if the body is the array";
        report("split", at, Fault::Rule(why.into()));
    }
    for (key, long_form) in PARAMETERS {
        if let Some(node) = find_mut(source, key) {
            let why = match provider {
                Some(_) => format!(
                    "is not used by this provider, or is overridden by {long_form}; remove it"
                ),
                None => format!("needs provider; without one, use {long_form}"),
            };
            report(key, node.at, Fault::Rule(why));
        }
    }
}

/// Removes a `split` that is a boolean, and returns its position if it is true.
fn take_split_switch(source: &mut Entries, env: &Env) -> Option<At> {
    let index = source.iter().position(|(key, ..)| key == "split")?;
    let is_on = boolean(&source[index].2, env)?;
    is_on.then_some(source.remove(index).2.at)
}

fn boolean(node: &Node, env: &Env) -> Option<bool> {
    match super::key::Key::boolean("", "").read(&expand(scalar(node)?, env).ok()?) {
        Ok(Data::Bool(value)) => Some(value),
        _ => None,
    }
}

fn scalar(node: &Node) -> Option<&str> {
    match &node.data {
        NodeData::Scalar(text) => Some(text),
        _ => None,
    }
}

/// The event type in `with_split` is relative to an element. This prepends the element's path if the
/// `split` in effect keeps the envelope.
fn locate_event_type(batch: &mut Entries, source: &mut Entries, env: &Env) -> Option<()> {
    fn prepend(node: &mut Node, prefix: &str) {
        match &mut node.data {
            NodeData::Scalar(path) => path.insert_str(0, prefix),
            NodeData::List(parts) => parts.iter_mut().for_each(|part| prepend(part, prefix)),
            NodeData::Map(keys) => keys.iter_mut().for_each(|(.., key)| prepend(key, prefix)),
            NodeData::Null => {}
        }
    }
    let of_preset = &*find_mut(batch, "split")?;
    let split = find_mut(source, "split").map_or(of_preset, |own| &*own);
    if boolean(member(split, "keep_envelope")?, env)? {
        let prefix = match scalar(member(of_preset, "json")?)? {
            "$" => "0.".into(),
            array => format!("{array}.0."),
        };
        prepend(find_mut(batch, "event_type")?, &prefix);
    }
    Some(())
}

/// The name and the settings of the provider that `node` names.
fn preset(node: &Node, env: &Env) -> Result<(String, Entries), Fault> {
    let wrong_type = || Fault::WrongType {
        want: "the name of a provider".into(),
        got: node.data.noun(),
    };
    let (NodeData::Scalar(text), NodeData::Map(presets), Some(key)) =
        (&node.data, &PRESETS.data, row("sources.*.provider"))
    else {
        return Err(wrong_type());
    };
    let given = key.read(&expand(text, env)?)?;
    let named = |name: &str| matches!(&given, Data::Text(text) if text == name);
    let found = presets.iter().find_map(|(name, _, node)| match &node.data {
        NodeData::Map(settings) if named(name) => Some((name.clone(), settings.clone())),
        _ => None,
    });
    found.ok_or_else(wrong_type)
}

/// The source keys that a provider's preset needs.
pub fn parameters(provider: &str) -> Vec<&'static str> {
    fn uses(node: &Node, name: &str) -> bool {
        match &node.data {
            NodeData::Scalar(text) => text.strip_prefix('$') == Some(name),
            NodeData::List(items) => items.iter().any(|item| uses(item, name)),
            NodeData::Map(members) => members.iter().any(|(_, _, member)| uses(member, name)),
            NodeData::Null => false,
        }
    }
    let NodeData::Map(presets) = &PRESETS.data else {
        return Vec::new();
    };
    let is_used = |key: &&str| {
        presets
            .iter()
            .any(|(name, _, node)| name == provider && uses(node, key))
    };
    PARAMETERS
        .iter()
        .map(|(key, _)| *key)
        .filter(is_used)
        .collect()
}

/// A preset, and the source keys that it requires.
pub struct Preset {
    pub name: &'static str,
    /// Each key, whether it is a secret, and its description.
    pub parameters: Vec<(&'static str, bool, &'static str)>,
    pub has_event_type: bool,
}

/// Every preset, sorted by name.
pub fn presets() -> Vec<Preset> {
    let NodeData::Map(presets) = &PRESETS.data else {
        return Vec::new();
    };
    let parameter = |name: &'static str| {
        let key = row(&format!("sources.*.{name}"))?;
        Some((name, key.hidden(), key.doc))
    };
    let preset = |(name, _, node): &'static (String, At, Node)| Preset {
        name,
        parameters: parameters(name).into_iter().filter_map(parameter).collect(),
        has_event_type: matches!(&node.data, NodeData::Map(keys) if keys.iter().any(|(key, ..)| key == "event_type")),
    };
    presets.iter().map(preset).collect()
}

fn members(node: &Node) -> &[(String, At, Node)] {
    match &node.data {
        NodeData::Map(members) => members,
        _ => &[],
    }
}

fn member<'a>(node: &'a Node, name: &str) -> Option<&'a Node> {
    Some(&members(node).iter().find(|(key, ..)| key == name)?.2)
}

/// Whether the preset's dedupe key without `split` is the hash of the body.
pub(super) fn hashes_body(provider: &str) -> bool {
    [provider, "dedupe", "body"]
        .into_iter()
        .try_fold(&*PRESETS, member)
        .is_some()
}

/// The kind of field, such as `header`, in which a provider puts the event type, and its name.
pub(super) fn event_type(provider: &str) -> Option<(&'static str, &'static str)> {
    let (kind, _, name) = members(member(member(&PRESETS, provider)?, "event_type")?).first()?;
    match &name.data {
        NodeData::Scalar(name) => Some((kind, name)),
        _ => None,
    }
}

/// Removes from the preset's section `key` what the source sets itself. Returns false if the source
/// replaces the entire section.
fn apply_overrides(key: &str, preset: &mut Node, source: &mut Entries) -> bool {
    let Some(own) = find_mut(source, key) else {
        return true;
    };
    let has_own_key = names_key(own);
    let has_same_key = key == "dedupe" && is_same_key(own, preset);
    let (Some(own), Some(preset)) = (entries(own), entries(preset)) else {
        return false;
    };
    let has = |name: &str| own.iter().any(|(own, _, _)| own == name);
    // A JWT has one source of keys.
    let keys = ["secret", "jwks", "jwks_url", "public_key"];
    let is_jwt = preset
        .iter()
        .any(|(name, _, node)| name == "type" && is_text(node, "jwt"));
    let replaces_keys = is_jwt && keys.into_iter().any(has);
    preset.retain(|(name, _, _)| !(has(name) || replaces_keys && keys.contains(&name.as_str())));
    match key {
        "verify" => !has("type"),
        "dedupe" if has_same_key => {
            preset.retain(|(name, ..)| name == "on_mismatch");
            true
        }
        "dedupe" => !has_own_key,
        _ => false,
    }
}

/// Lowers the preset's tolerance to half of the source's `dedupe.ttl_seconds`, but not below the
/// default. Otherwise a short TTL would be an error, although the file sets no tolerance.
fn fit_tolerance(verify: &mut Node, source: &mut Entries, env: &Env) -> Option<()> {
    let seconds = |node: &Node, key| match &node.data {
        NodeData::Scalar(text) => match row(key)?.read(&expand(text, env).ok()?) {
            Ok(Data::Int(seconds)) => Some(seconds),
            _ => None,
        },
        _ => None,
    };
    let ttl = find_mut(entries(find_mut(source, "dedupe")?)?, "ttl_seconds")?;
    let limit = (seconds(ttl, "sources.*.dedupe.ttl_seconds")? / 2).max(300);
    let tolerance = find_mut(entries(verify)?, "tolerance_seconds")?;
    let lowered = seconds(tolerance, "sources.*.verify.tolerance_seconds")?.min(limit);
    tolerance.data = NodeData::Scalar(lowered.to_string());
    Some(())
}

/// Moves the source's parameters into the placeholders of a preset. Every other node gets the
/// position `at`, so that errors point at the `provider` line.
fn fill(node: &mut Node, at: At, source: &mut Entries, missing: &mut dyn FnMut(&str)) {
    node.at = at;
    match &mut node.data {
        NodeData::Scalar(text) => {
            if let Some(name) = text.strip_prefix('$').filter(|name| !name.is_empty()) {
                match source.iter().position(|(key, _, _)| key == name) {
                    Some(index) => *node = source.remove(index).2,
                    None => missing(name),
                }
            }
        }
        NodeData::List(items) => items
            .iter_mut()
            .for_each(|item| fill(item, at, source, missing)),
        NodeData::Map(entries) => {
            for (_, key_at, value) in entries {
                *key_at = at;
                fill(value, at, source, missing);
            }
        }
        NodeData::Null => {}
    }
}

pub(super) fn entries(node: &mut Node) -> Option<&mut Entries> {
    match &mut node.data {
        NodeData::Map(entries) => Some(entries),
        _ => None,
    }
}

pub(super) fn find_mut<'a>(entries: &'a mut Entries, name: &str) -> Option<&'a mut Node> {
    let entry = entries.iter_mut().find(|(key, _, _)| key == name);
    entry.map(|(_, _, node)| node)
}

fn is_text(node: &Node, wanted: &str) -> bool {
    matches!(&node.data, NodeData::Scalar(text) if text.eq_ignore_ascii_case(wanted))
}
