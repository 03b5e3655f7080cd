//! The effective configuration: every key with its displayable value and origin. Also compares two
//! configurations.
//!
//! Secrets are redacted when an entry is created, so code that prints entries cannot leak them. Runs at
//! startup, on a reload and offline.

use std::collections::HashMap;

use serde_json::{Value, json};

use super::areas::Cores;
use super::key::{Data, Fallback, Key, Kind};
use super::problem::Place;
use super::secret::REDACTED;
use super::table::{children, fits, join, row};
use super::text::{Show, shown_url};
use super::values::{Values, default};

/// The effective value of one key.
#[derive(Clone, PartialEq, Eq)]
pub struct Entry {
    /// The key's path.
    pub path: String,
    /// The value, redacted if it is secret. Null if the key is unset.
    pub value: Value,
    /// Where the value came from.
    pub place: Place,
    /// A description of a default that is known only at run time. The value is null until then.
    pub note: Option<&'static str>,
    /// Whether a reload applies a change to the key.
    pub live: bool,
    pub(super) data: Option<Data>,
    /// The key's pattern in the key table.
    pattern: &'static str,
}

impl std::fmt::Debug for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {} ({})", self.path, self.value, self.place)
    }
}

/// What changed from one configuration to another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diff {
    /// Changed keys that a reload applies.
    pub live: Vec<String>,
    /// Keys whose change needs a restart.
    pub restart: Vec<String>,
}

impl Diff {
    /// Whether nothing changed.
    pub fn is_empty(&self) -> bool {
        self.live.is_empty() && self.restart.is_empty()
    }
}

impl super::Config {
    /// Every key in effect as nested JSON, without secrets.
    pub fn to_nested_json(&self) -> Value {
        nested(self.effective.iter(), "")
    }

    /// The keys that are set below `prefix`, which ends with a dot, as nested JSON without secrets.
    pub fn settings_below(&self, prefix: &str) -> Value {
        explicit(&self.effective, prefix)
    }

    /// A hash of the keys that are set below `sources`, including secrets.
    pub fn sources_fingerprint(&self) -> Vec<u8> {
        self.fingerprint("sources.")
    }

    /// A hash of the keys that are set below `prefix`, including secrets. It leaves out defaults, so that nodes of
    /// two releases agree about one file.
    pub fn fingerprint(&self, prefix: &str) -> Vec<u8> {
        let mut hash = aws_lc_rs::digest::Context::new(&aws_lc_rs::digest::SHA256);
        let set = self.effective.iter().filter(|e| e.place.is_set());
        let mut entries: Vec<_> = set.filter(|e| e.path.starts_with(prefix)).collect();
        entries.sort_by_key(|entry| &entry.path);
        for entry in entries {
            let data = match &entry.data {
                Some(Data::Secrets(secrets)) => {
                    format!(
                        "{:?}",
                        secrets.iter().map(|s| s.expose()).collect::<Vec<_>>()
                    )
                }
                Some(Data::Pairs(pairs)) => {
                    let pairs = pairs.iter().map(|(name, value)| (name, value.expose()));
                    format!("{:?}", pairs.collect::<std::collections::BTreeMap<_, _>>())
                }
                Some(Data::Map(_)) => continue,
                data => format!("{data:?}"),
            };
            hash.update(format!("{}={data}\n", entry.path).as_bytes());
        }
        hash.finish().as_ref().into()
    }
}

/// Compares two configurations, key by key.
pub(super) fn diff(old: &[Entry], new: &[Entry]) -> Diff {
    let index = |entries: &'_ [Entry]| -> HashMap<String, Option<Data>> {
        entries
            .iter()
            .map(|e| (e.path.clone(), e.data.clone()))
            .collect()
    };
    let (before, after) = (index(old), index(new));
    let gone = old.iter().filter(|e| !after.contains_key(&e.path));
    let changed = new.iter().filter(|e| before.get(&e.path) != Some(&e.data));
    let mut diff = Diff::default();
    for entry in gone.chain(changed) {
        if entry.live {
            &mut diff.live
        } else {
            &mut diff.restart
        }
        .push(entry.path.clone());
    }
    diff
}

/// Every key in effect, in the order of the table.
pub(super) fn entries(values: &Values) -> Vec<Entry> {
    let mut out = Vec::new();
    below(values, "", "", &mut out);
    out
}

/// The entries below `prefix` that are not defaults, as nested JSON.
pub(super) fn explicit(entries: &[Entry], prefix: &str) -> Value {
    nested(entries.iter().filter(|entry| entry.place.is_set()), prefix)
}

fn nested<'a>(entries: impl Iterator<Item = &'a Entry>, prefix: &str) -> Value {
    let mut root = json!({});
    for entry in entries {
        if let Some(path) = entry.path.strip_prefix(prefix) {
            *path.split(['.', '[']).fold(&mut root, child_mut) = entry.value.clone();
        }
    }
    root
}

/// The member `name` or the item `3]` of `parent`, created if it is missing.
fn child_mut<'a>(parent: &'a mut Value, part: &str) -> &'a mut Value {
    let Some(Ok(index)) = part.strip_suffix(']').map(str::parse::<usize>) else {
        return &mut parent[part];
    };
    let mut items = match parent.take() {
        Value::Array(items) => items,
        _ => Vec::new(),
    };
    items.resize(items.len().max(index + 1), json!({}));
    *parent = Value::Array(items);
    &mut parent[index]
}

/// Appends the entries of the map at `path`, whose path in the key table is `pattern`.
pub(super) fn below(values: &Values, pattern: &str, path: &str, out: &mut Vec<Entry>) {
    let kind = match values.found.get(&join(path, "type")).map(|f| &f.data) {
        Some(Data::Text(kind)) => Some(kind.as_str()),
        _ => None,
    };
    for name in children(pattern) {
        let child = join(pattern, name);
        if name == "*" {
            if let Some(Data::Map(names)) = values.found.get(path).map(|f| &f.data) {
                for name in names {
                    match row(&child).filter(|key| matches!(key.kind, Kind::Text(_))) {
                        Some(key) => out.extend(entry(values, key, join(path, name))),
                        None => below(values, &child, &join(path, name), out),
                    }
                }
            }
            continue;
        }
        let path = join(path, name);
        if !fits(&child, kind) {
            continue;
        }
        match row(&child).map(|key| (key, key.kind)) {
            Some((_, Kind::Map(_))) if !values.present(&path) => {}
            None | Some((_, Kind::Map(_))) => below(values, &child, &path, out),
            Some((_, Kind::List(..))) => {
                if let Some(Data::List(n)) = values.found.get(&path).map(|f| &f.data) {
                    for i in 0..*n {
                        below(
                            values,
                            &super::table::item(&child),
                            &format!("{path}[{i}]"),
                            out,
                        );
                    }
                }
            }
            Some((key, _)) => out.extend(entry(values, key, path)),
        }
    }
}

fn entry(values: &Values, key: &'static Key, path: String) -> Option<Entry> {
    let found = values.found.get(&path);
    let place = found.map_or(Place::Default, |f| f.place.clone());
    let data = match found {
        Some(found) => Some(found.data.clone()),
        None => values
            .computed
            .borrow()
            .get(&path)
            .cloned()
            .or_else(|| default(key)),
    };
    let note = match key.fallback {
        Fallback::Computed(what) if data.is_none() => Some(what),
        _ => None,
    };
    let value = match &data {
        Some(data) => show(key, data),
        // An unset secret key is omitted.
        None if key.hidden() => return None,
        None => Value::Null,
    };
    Some(Entry {
        path,
        value,
        place,
        note,
        live: key.live,
        data,
        pattern: key.path,
    })
}

fn show(key: &Key, data: &Data) -> Value {
    match (data, key.kind) {
        (Data::Secrets(secrets), Kind::Secrets) if secrets.len() > 1 => {
            secrets.iter().map(|_| REDACTED).collect()
        }
        (Data::Pairs(pairs), _) => Value::Object(
            pairs
                .iter()
                .map(|(name, _)| (name.clone(), json!(REDACTED)))
                .collect(),
        ),
        _ if key.hidden() => json!(REDACTED),
        (Data::Int(n), _) => json!(n),
        (Data::Bool(on), _) => json!(on),
        (Data::Text(text), Kind::Text(rule)) if rule.show == Show::Origin => json!(shown_url(text)),
        (Data::Text(text), _) => json!(text),
        // One path is shown as it is usually written.
        (Data::Texts(paths), _) if key.path == "sources.*.split.json" && paths.len() == 1 => {
            json!(paths[0])
        }
        (Data::Texts(texts), _) => json!(texts),
        (Data::Cores(Cores::All), _) => json!("all"),
        (Data::Cores(Cores::Count(n)), _) => json!(n),
        (Data::Cores(Cores::List(list)), _) => json!(list),
        _ => json!(REDACTED),
    }
}
