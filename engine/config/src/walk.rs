//! Converts the YAML tree and the environment variables into values, using the key table.
//!
//! It continues after an error, so that one run reports all errors. A variable overrides the file.

use super::expand::{Env, ExpandError, Given, expand};
use super::key::{Data, Fallback, Key, Kind};
use super::placeholder::{self, Placeholder};
use super::problem::{At, Fault, Place};
use super::scalars::{NOT_A_SECRET, doubt, leave_out_optional, read};
use super::secret::{REDACTED, Secret};
use super::table::{self, children, fits, join, row};
use super::tree::{EXPANDED_BYTES_MAX, Node, NodeData, VALUE_BYTES, is_invisible};
use super::values::{Found, Values};
use super::{Warning, suggest, text};
use crate::areas::routing::EXPRESSION;

/// Limit on the sources in the file.
pub(super) const SOURCES_MAX: usize = 10_000;

/// Reads all values from the environment and the tree.
pub(super) fn walk(root: &Node, env: &Env) -> Values {
    let mut walker = Walker {
        env,
        values: Values {
            assumes_kafka: env.assumes_kafka,
            ..Values::default()
        },
        expanded_bytes: 0,
    };
    if env.names().next().is_some() {
        walker.variables();
    }
    match &root.data {
        NodeData::Map(entries) => walker.map("", "", root.at, entries),
        NodeData::Null => {}
        other => walker.values.fault(
            String::new(),
            Place::File(root.at),
            Fault::WrongType {
                want: "a map of keys".into(),
                got: other.noun(),
            },
        ),
    }
    walker.values
}

struct Walker<'a> {
    env: &'a Env,
    values: Values,
    /// The size of the values so far.
    expanded_bytes: usize,
}

impl<'a> Walker<'a> {
    fn env_of(&self, key: &Key) -> &'a Env {
        match key.may_hold_secret() {
            true => self.env.for_secrets(),
            false => self.env,
        }
    }

    /// Reads the keys that are set by environment variables.
    fn variables(&mut self) {
        for key in table::rows() {
            let Some(name) = key.variable() else { continue };
            let Some(value) = self.env_of(key).get(&name) else {
                continue;
            };
            let place = Place::Env(name.clone());
            let text = match value {
                Ok(text) => text,
                Err(why) => {
                    self.values.fault(key.path.into(), place, why.into());
                    continue;
                }
            };
            // Kubernetes sets such variables for a service whose name matches.
            if text.starts_with("tcp://") || text.starts_with("udp://") {
                let why = "contains a service address set by Kubernetes; turn service links off \
                     (enableServiceLinks: false), or rename the service";
                self.values
                    .fault(key.path.into(), place, Fault::Rule(why.into()));
                continue;
            }
            let given: Vec<Given> = match key.kind {
                Kind::Texts(_) | Kind::Cores => {
                    text.split(',').map(|t| Given::plain(t.trim())).collect()
                }
                _ => vec![Given::plain(text)],
            };
            self.scalars(key, key.path, place, given, false);
        }
    }

    fn map(&mut self, pattern: &str, path: &str, at: At, entries: &[(String, At, Node)]) {
        let names = entries.iter().map(|(name, _, _)| name.clone()).collect();
        self.values.found.insert(
            path.to_string(),
            Found {
                data: Data::Map(names),
                place: Place::File(at),
            },
        );
        let known = children(pattern);
        let kind = self.kind(pattern, entries);
        for (name, at, node) in entries {
            let below = join(path, name);
            if known.contains(&name.as_str()) && name != "*" && name != "#" {
                self.child(&join(pattern, name), &below, *at, node, kind.as_deref());
            } else if known.contains(&"*") {
                let mut inside = below.clone();
                if !text::is_name(name) {
                    let fault = Fault::NotValid {
                        got: format!("{name:?}"),
                        want: text::NAME.want.into(),
                    };
                    self.values.fault(below, Place::File(*at), fault);
                    // Quote the name, so that it cannot be mistaken for a nested path.
                    if name.contains(['.', '[']) {
                        inside = join(path, &format!("{name:?}"));
                    }
                }
                self.child(&join(pattern, "*"), &inside, *at, node, None);
            } else if !name.starts_with("x-") || !pattern.is_empty() {
                let fault = Fault::UnknownKey(hint(pattern, name, &known, kind.as_deref()));
                self.values.fault(below, Place::File(*at), fault);
            }
        }
        if pattern == "sources" && entries.len() > SOURCES_MAX {
            self.values.fault(
                path.to_string(),
                Place::File(at),
                Fault::Length {
                    got: entries.len(),
                    allowed: format!("at most {SOURCES_MAX}"),
                },
            );
        }
        for name in known {
            let (child, below) = (join(pattern, name), join(path, name));
            let Some(key) = row(&child) else { continue };
            let absent = !entries.iter().any(|(n, _, _)| n == name)
                && !self.values.found.contains_key(&below);
            // Without a valid `type`, it is unknown which type-specific keys are required.
            let asked = key.types.is_empty() || kind.is_some();
            // A JWT has other sources of keys, which `JwtConfig` checks.
            let asked = asked && !(name == "secret" && kind.as_deref() == Some("jwt"));
            if matches!(key.fallback, Fallback::Required)
                && absent
                && asked
                && fits(&child, kind.as_deref())
            {
                let type_of = row(&join(&child, "type")).map(|key| key.kind);
                let what = match (key.kind, type_of) {
                    (Kind::Word(words), _) => format!(": one of {}", words.join(", ")),
                    (_, Some(Kind::Word(words))) => {
                        format!(": a map with a type, one of {}", words.join(", "))
                    }
                    _ => format!(": {}", key.want()),
                };
                self.values
                    .fault(below, Place::File(at), Fault::Missing(what));
            }
        }
    }

    /// The value of this map's `type`, if it has such a key and the value is valid.
    fn kind(&self, pattern: &str, entries: &[(String, At, Node)]) -> Option<String> {
        let key = row(&join(pattern, "type"))?;
        let (_, _, node) = entries.iter().find(|(name, _, _)| name == "type")?;
        let NodeData::Scalar(text) = &node.data else {
            return None;
        };
        let text = expand(text, self.env).ok()?.text;
        key.canonical(&text).map(String::from)
    }

    fn child(&mut self, pattern: &str, path: &str, key_at: At, node: &Node, kind: Option<&str>) {
        let place = Place::File(key_at);
        if !fits(pattern, kind) {
            let parent = pattern.rsplit_once('.').map_or("", |(parent, _)| parent);
            let takes: Vec<_> = children(parent)
                .into_iter()
                .filter(|c| fits(&join(parent, c), kind))
                .collect();
            let fault = Fault::NotForType {
                kind: kind.unwrap_or_default().to_string(),
                takes: takes.join(", "),
            };
            return self.values.fault(path.to_string(), place, fault);
        }
        let key = row(pattern);
        // With such a character after its colon, a `key: value` line is read as a single value.
        if matches!(key.map(|k| k.kind), None | Some(Kind::Map(_)))
            && let NodeData::Scalar(text) = &node.data
            && expand(text, self.env).is_ok_and(|given| given.text.contains(is_invisible))
        {
            let fault =
                Fault::Rule("contains a no-break or zero-width space; retype the line".into());
            return self
                .values
                .fault(path.to_string(), Place::File(node.at), fault);
        }
        match (&node.data, key.map(|k| k.kind)) {
            // A configuration area, or an entry with a user-defined name.
            (NodeData::Map(entries), None | Some(Kind::Map(_))) => {
                self.map(pattern, path, node.at, entries)
            }
            (NodeData::Null, None | Some(Kind::Map(None))) => self.map(pattern, path, node.at, &[]),
            (NodeData::Scalar(_), Some(Kind::Map(Some(name)))) => {
                self.map(
                    pattern,
                    path,
                    node.at,
                    &[(name.to_string(), node.at, node.clone())],
                );
            }
            // `verify: none` is short for `verify: { type: none }`.
            (NodeData::Scalar(text), Some(Kind::Map(None)))
                if suggest::type_map(pattern, text).is_some() =>
            {
                self.map(
                    pattern,
                    path,
                    node.at,
                    &[("type".to_string(), node.at, node.clone())],
                );
            }
            (NodeData::List(items), Some(Kind::List(min, max))) => {
                self.list(pattern, path, node.at, items, min, max)
            }
            (other, None) => {
                let fault = Fault::WrongType {
                    want: "a map of keys".into(),
                    got: other.noun(),
                };
                self.values
                    .fault(path.to_string(), Place::File(node.at), fault);
            }
            (_, Some(_)) => {
                if let Some(key) = key {
                    self.leaf(key, path, node);
                }
            }
        }
    }

    fn list(&mut self, pattern: &str, path: &str, at: At, items: &[Node], min: usize, max: usize) {
        self.values.found.insert(
            path.to_string(),
            Found {
                data: Data::List(items.len()),
                place: Place::File(at),
            },
        );
        if items.len() < min || items.len() > max {
            let fault = Fault::Length {
                got: items.len(),
                allowed: format!("{min} to {max}"),
            };
            self.values.fault(path.to_string(), Place::File(at), fault);
        }
        for (i, item) in items.iter().enumerate().take(max) {
            let (below, path) = (table::item(pattern), format!("{path}[{i}]"));
            match &item.data {
                NodeData::Map(entries) => self.map(&below, &path, item.at, entries),
                other => {
                    let hint = match other {
                        NodeData::Scalar(text) => suggest::type_map(&below, text),
                        _ => None,
                    };
                    let fault = match (hint, other) {
                        (Some(hint), NodeData::Scalar(text)) => Fault::NotValid {
                            got: format!("{text:?}"),
                            want: format!("a map{hint}"),
                        },
                        _ => Fault::WrongType {
                            want: "a map of keys".into(),
                            got: other.noun(),
                        },
                    };
                    self.values.fault(path, Place::File(item.at), fault);
                }
            }
        }
    }

    /// Reads the value of a key that has no child keys in the table.
    fn leaf(&mut self, key: &'static Key, path: &str, node: &Node) {
        let place = Place::File(node.at);
        let wrong = |values: &Values, node: &Node| {
            let fault = Fault::WrongType {
                want: key.want(),
                got: node.data.noun(),
            };
            values.fault(path.to_string(), Place::File(node.at), fault);
        };
        match (&node.data, key.kind) {
            (NodeData::Null, Kind::Secret | Kind::Secrets) => {
                self.values
                    .fault(path.into(), place, Fault::Secret("is empty"))
            }
            (NodeData::Null, _) => {
                self.values
                    .fault(path.into(), place, Fault::NoValue(key.want()))
            }
            (NodeData::Map(entries), Kind::Pairs(names)) => {
                self.pairs(key, names, path, place, entries)
            }
            // An expression must not read a variable or a file. Compiling it refuses `${`.
            (NodeData::Scalar(text), Kind::Text(rule)) if std::ptr::eq(rule, &EXPRESSION) => {
                self.scalars(key, path, place, vec![Given::plain(text)], false);
            }
            (NodeData::Scalar(text), Kind::Texts(_)) => {
                if let Some(given) = self.expand(key, text, path, node.at) {
                    let items = given
                        .text
                        .split(',')
                        .map(|t| Given {
                            text: t.trim().to_string(),
                            raw: given.raw.clone(),
                            defaults: given.defaults,
                        })
                        .collect();
                    self.scalars(key, path, place, items, false);
                }
            }
            (NodeData::Scalar(text), _) => {
                if let Some(given) = self.expand(key, text, path, node.at) {
                    self.scalars(key, path, place, vec![given], false);
                }
            }
            (NodeData::List(items), Kind::Texts(_) | Kind::Secrets | Kind::Cores) => {
                let mut given = Vec::new();
                for item in items {
                    match &item.data {
                        NodeData::Scalar(text) => {
                            given.extend(self.expand(key, text, path, item.at))
                        }
                        NodeData::Null if key.hidden() => given.push(Given::plain("")),
                        _ => return wrong(&self.values, item),
                    }
                }
                // An item that failed to expand has already been reported.
                if given.len() == items.len() {
                    leave_out_optional(key, &mut given);
                    self.scalars(key, path, place, given, true);
                }
            }
            _ => wrong(&self.values, node),
        }
    }

    fn expand(&mut self, key: &Key, text: &str, path: &str, at: At) -> Option<Given> {
        let given = match self.expanded_bytes > EXPANDED_BYTES_MAX {
            true => Err(ExpandError::TotalTooLarge {
                mib: EXPANDED_BYTES_MAX >> 20,
            }),
            false => expand(text, self.env_of(key)),
        };
        match given {
            Ok(given) => {
                // A comma can separate the items of a list.
                let commas = given.text.matches(',').count();
                self.expanded_bytes += given.text.len() + commas * VALUE_BYTES;
                Some(given)
            }
            Err(why) => {
                self.values
                    .fault(path.to_string(), Place::File(at), why.into());
                None
            }
        }
    }

    /// Reads the scalars of a key. A value from the file never replaces one from a variable.
    fn scalars(
        &mut self,
        key: &'static Key,
        path: &str,
        place: Place,
        given: Vec<Given>,
        listed: bool,
    ) {
        if matches!(key.kind, Kind::Secret | Kind::Secrets)
            && let Some(given) = given.iter().find(|g| g.defaults.written)
        {
            let published = (path.to_string(), place.clone(), given.show());
            self.values.published.push(published);
        }
        if matches!(key.kind, Kind::Secret | Kind::Secrets)
            && let Some((first, form)) = given
                .iter()
                .find_map(|g| Some((g, placeholder::in_secret(&g.text)?)))
        {
            let secrets = given.iter().map(|given| Secret::from(given.text.as_str()));
            self.values.placeholders.push(Placeholder {
                path: path.to_string(),
                place: place.clone(),
                form,
                origin: first.reference(),
                is_secret: true,
                values: secrets.filter(placeholder::is_placeholder).collect(),
            });
        }
        if matches!(key.kind, Kind::Secret | Kind::Secrets)
            && let Some(text) = given
                .iter()
                .find_map(|g| placeholder::pasting_mistake(&g.text))
        {
            self.values.notes.push(Warning {
                path: path.to_string(),
                place: place.clone(),
                text,
            });
        }
        for text in given.iter().filter_map(|given| doubt(key, &given.text)) {
            self.values.warnings.push(Warning {
                path: path.to_string(),
                place: place.clone(),
                text: text.into(),
            });
        }
        let mut data = match read(key, &given, listed) {
            Ok(data) => data,
            Err(fault) => return self.values.fault(path.to_string(), place, fault),
        };
        // The real secrets of a list keep working.
        let is_real = |secret: &Secret| !placeholder::is_placeholder(secret);
        if let Data::Secrets(secrets) = &mut data
            && super::unsafe_settings::is_source_secret(path)
            && secrets.iter().any(is_real)
        {
            secrets.retain(is_real);
        }
        let taken = self
            .values
            .found
            .get(path)
            .is_some_and(|f| matches!(f.place, Place::Env(_)));
        if !taken {
            self.values
                .found
                .insert(path.to_string(), Found { data, place });
        }
    }

    fn pairs(
        &mut self,
        key: &Key,
        names: &super::text::Rule,
        path: &str,
        place: Place,
        entries: &[(String, At, Node)],
    ) {
        let mut pairs: Vec<(String, Secret)> = Vec::new();
        for (name, at, node) in entries {
            let below = join(path, name);
            // Header names ignore letter case. SASL extension names and claims do not.
            let stored = if std::ptr::eq(names, &text::SASL_EXTENSION)
                || std::ptr::eq(names, &crate::areas::jwt::CLAIM)
            {
                name.clone()
            } else {
                name.to_ascii_lowercase()
            };
            let bad = (names.check)(name).err();
            let twice = pairs.iter().any(|(n, _)| *n == stored);
            let fault = match (&node.data, bad) {
                (_, Some(why)) => Some(Fault::NotValid {
                    got: format!("{name:?}"),
                    want: format!("{}: {why}", names.want),
                }),
                _ if twice => Some(Fault::Rule(
                    "duplicate header; header names are case-insensitive".into(),
                )),
                (NodeData::Scalar(text), None) => {
                    if let Some(given) = self.expand(key, text, &below, *at) {
                        if let Some((form, is_secret)) = placeholder::in_header(name, &given.text) {
                            self.values.placeholders.push(Placeholder {
                                path: below.clone(),
                                place: Place::File(node.at),
                                form,
                                origin: given.reference(),
                                is_secret,
                                values: vec![given.text.as_str().into()],
                            });
                        }
                        let why = match given.text.as_str() {
                            text if text.starts_with(REDACTED) => Some(NOT_A_SECRET),
                            text if text.bytes().any(|b| b < b' ' || b == 0x7f) => {
                                Some("contains a control character")
                            }
                            _ => None,
                        };
                        if let Some(why) = why {
                            let place = Place::File(node.at);
                            self.values.fault(below, place, Fault::Secret(why));
                        } else {
                            pairs.push((stored, Secret::from(given.text.as_str())));
                        }
                    }
                    None
                }
                (NodeData::Null, None) => Some(Fault::NoValue("a text".into())),
                (other, None) => Some(Fault::WrongType {
                    want: "a text".into(),
                    got: other.noun(),
                }),
            };
            if let Some(fault) = fault {
                self.values.fault(join(path, name), Place::File(*at), fault);
            }
        }
        self.values.found.insert(
            path.to_string(),
            Found {
                data: Data::Pairs(pairs),
                place,
            },
        );
    }
}

/// The hint for an unknown key: its equivalent here, or a similar valid key.
fn hint(pattern: &str, name: &str, known: &[&'static str], kind: Option<&str>) -> String {
    if name.contains(is_invisible) {
        return "; the name contains a no-break or zero-width space; retype the line".into();
    }
    if name.contains(':') {
        return "; add a space after the colon".into();
    }
    if name.starts_with("x-") {
        return "; keys that start with x- are allowed only at the top level".into();
    }
    let full = join(pattern, name);
    if let Some(says) = suggest::foreign(&full) {
        return format!("; {says}");
    }
    let fitting = || {
        known
            .iter()
            .copied()
            .filter(|c| fits(&join(pattern, c), kind))
    };
    if let Some(near) = suggest::nearest(name, fitting()) {
        return format!("; did you mean {near}?");
    }
    // The key may be valid in another section.
    let mut elsewhere: Vec<&Key> = table::rows().filter(|k| k.name() == name).collect();
    if elsewhere.len() > 1 && !pattern.contains('*') {
        elsewhere.retain(|key| !key.path.contains('*') && !key.path.starts_with("rate_limits."));
    }
    if let [key] = elsewhere.as_slice() {
        return format!("; did you mean {}?", table::spoken(key.path));
    }
    let names: Vec<_> = fitting().collect();
    if names.len() > 20 {
        String::new()
    } else {
        format!("; valid keys: {}", names.join(", "))
    }
}
