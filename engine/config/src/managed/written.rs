//! The settings of a managed source as its client wrote them: redacts them, restores redacted values in
//! an edit, and compares two versions. Pure.

use serde_json::{Map, Value};

use crate::key::{Key, Kind};
use crate::text::{Show, shown_url};
use crate::{REDACTED, table};

const SOURCE: &str = "sources.*";
const SINKS: &str = "sources.*.sinks";

/// One difference between two versions. The values are redacted, and `None` where the key is not set.
#[derive(Debug, PartialEq)]
pub struct Difference {
    /// Such as `sinks.app.url`. A sink is identified by its name.
    pub key: String,
    pub from: Option<Value>,
    pub to: Option<Value>,
}

/// The row of a value, which for a shorthand is that of the key that it stands for.
fn row(pattern: &str, value: &Value) -> Option<&'static Key> {
    let key = table::row(pattern)?;
    match key.kind {
        Kind::Map(Some(name)) if !value.is_object() => row(&table::join(pattern, name), value),
        _ => Some(key),
    }
}

/// Whether the value is a map or list whose members have rows of their own.
fn has_rows(pattern: &str, value: &Value) -> bool {
    let is_structure = |key: &Key| matches!(key.kind, Kind::Map(_) | Kind::List(..));
    (value.is_object() || value.is_array()) && row(pattern, value).is_none_or(is_structure)
}

/// Stands for one of several secrets. Its 16 bits tell them apart, and are too few to confirm a guess.
fn placeholder(secret: &Value) -> Value {
    let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, text(secret).as_bytes());
    format!("{REDACTED}#{}", hex::encode(&hash.as_ref()[..2])).into()
}

/// Restores the secrets that `new` names. A placeholder that is ambiguous stays, and is refused later.
fn keep_listed_secrets(old: &Value, new: &mut Value) {
    let old = old
        .as_array()
        .map_or(std::slice::from_ref(old), Vec::as_slice);
    let new = match new {
        Value::Array(items) => &mut items[..],
        single => std::slice::from_mut(single),
    };
    // Plain placeholders are matched in order, which is safe only if no secret was removed.
    let has_all = new.iter().filter(|item| **item == REDACTED).count() == old.len();
    let mut in_order = old.iter().filter(|_| has_all);
    for item in new {
        let mut named = old.iter().filter(|secret| placeholder(secret) == *item);
        let kept = match named.next() {
            Some(first) => named.all(|other| other == first).then_some(first),
            None if *item == REDACTED => in_order.next(),
            None => None,
        };
        if let Some(secret) = kept {
            item.clone_from(secret);
        }
    }
}

fn redact_at(pattern: &str, value: &Value) -> Value {
    let (has_rows, key) = (has_rows(pattern, value), row(pattern, value));
    let below = |pattern_below: String, value| {
        redact_at(if has_rows { &pattern_below } else { pattern }, value)
    };
    match (value, key.map(|key| key.kind)) {
        (Value::Object(members), _) => {
            let members = members
                .iter()
                .map(|(name, value)| (name.clone(), below(table::join(pattern, name), value)));
            Value::Object(members.collect())
        }
        (Value::Array(items), Some(Kind::Secrets)) if items.len() > 1 => {
            items.iter().map(placeholder).collect()
        }
        (Value::Array(items), _) => items
            .iter()
            .map(|item| below(table::item(pattern), item))
            .collect(),
        (Value::Null, _) => Value::Null,
        // A value without a row is not known to be public.
        _ if key.is_none_or(Key::hidden) => REDACTED.into(),
        (_, Some(Kind::Text(rule))) if rule.show == Show::Origin => {
            shown_url(value.as_str().unwrap_or_default()).into()
        }
        _ => value.clone(),
    }
}

/// Replaces every secret, and the path and query of every URL.
pub(super) fn redact(settings: &Value) -> Value {
    redact_at(SOURCE, settings)
}

/// Like `redact` for a source of the file. A value that only names a variable or a file stays.
pub fn redact_literals(settings: &Value) -> Value {
    fn restore(written: &Value, shown: &mut Value) {
        let is_reference = |text: &str| {
            text.starts_with("${") && text.find('}') == Some(text.len() - 1) && !text.contains(":-")
        };
        match written {
            Value::Object(members) => members
                .iter()
                .for_each(|(name, value)| restore(value, &mut shown[name])),
            Value::Array(items) => items
                .iter()
                .enumerate()
                .for_each(|(at, item)| restore(item, &mut shown[at])),
            Value::String(text) if is_reference(text) => shown.clone_from(written),
            _ => {}
        }
    }
    let mut shown = redact(settings);
    restore(settings, &mut shown);
    shown
}

/// What identifies an item of a list in both versions: the name of a sink, otherwise the position.
fn item_name(pattern: &str, index: usize, item: &Value) -> String {
    let name = item
        .get("name")
        .or(item.get("type"))
        .filter(|_| pattern == SINKS);
    name.map_or_else(|| index.to_string(), text)
}

/// The members of a map or the items of a list, each with its name and the pattern of its row.
fn children<'a>(pattern: &str, value: &'a Value) -> Vec<(String, String, &'a Value)> {
    let members = value.as_object().into_iter().flatten();
    let members = members.map(|(name, value)| (name.clone(), table::join(pattern, name), value));
    let items = value.as_array().into_iter().flatten().enumerate();
    let items =
        items.map(|(index, item)| (item_name(pattern, index, item), table::item(pattern), item));
    members
        .chain(items)
        .filter(|(.., value)| !value.is_null())
        .collect()
}

/// Puts the value of `old` wherever `new` has its redacted form, or only the placeholder.
pub(super) fn keep_secrets(old: &Value, new: &mut Value) {
    keep_at(SOURCE, old, &redact(old), new);
}

fn keep_at(pattern: &str, old: &Value, shown: &Value, new: &mut Value) {
    let own = |name: &str| {
        let pairs = children(pattern, old)
            .into_iter()
            .zip(children(pattern, shown));
        let mut pairs = pairs.filter(|((own, ..), _)| own == name);
        pairs
            .next()
            .map(|((_, pattern, old), (.., shown))| (pattern, old, shown))
    };
    if row(pattern, old).is_some_and(|key| matches!(key.kind, Kind::Secrets)) {
        return keep_listed_secrets(old, new);
    }
    match new {
        Value::Object(members) => {
            for (name, value) in members {
                if let Some((pattern, old, shown)) = own(name) {
                    keep_at(&pattern, old, shown, value);
                }
            }
        }
        Value::Array(items) => {
            let shown_items = shown.as_array().map_or(&[][..], Vec::as_slice);
            let is_same_length = shown_items.len() == items.len();
            for (index, item) in items.iter_mut().enumerate() {
                let same = (0..shown_items.len()).filter(|at| shown_items[*at] == *item);
                // An item without a name is known by its settings, or by its position if none was removed.
                let name = match Vec::from_iter(same)[..] {
                    _ if pattern == SINKS => item_name(pattern, index, item),
                    [at] => at.to_string(),
                    _ if is_same_length => index.to_string(),
                    _ => continue,
                };
                if let Some((pattern, old, shown)) = own(&name) {
                    keep_at(&pattern, old, shown, item);
                }
            }
        }
        // A URL without a path is shown with a slash and without a placeholder.
        _ if new == shown
            || (*new == REDACTED && shown.as_str().is_some_and(|text| text.contains(REDACTED))) =>
        {
            new.clone_from(old)
        }
        _ => {}
    }
}

/// A scalar as the configuration reads it, for which `5` and `"5"` are the same.
fn text(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), String::from)
}

fn normalized(value: &Value) -> Value {
    match value {
        Value::Object(members) => {
            let members = members
                .iter()
                .map(|(name, value)| (name.clone(), normalized(value)));
            Value::Object(members.collect())
        }
        Value::Array(items) => items.iter().map(normalized).collect(),
        scalar => text(scalar).into(),
    }
}

/// The values that have no rows below them, by key, each with its redacted form.
fn leaves(pattern: &str, key: &str, value: &Value, found: &mut Map<String, Value>) {
    let below = children(pattern, value);
    if !has_rows(pattern, value) || (below.is_empty() && !key.is_empty()) {
        found.insert(
            key.into(),
            vec![normalized(value), redact_at(pattern, value)].into(),
        );
        return;
    }
    for (name, pattern, value) in below {
        leaves(&pattern, &table::join(key, &name), value, found);
    }
}

/// The differences between two versions. `old` is `None` for a new source.
pub fn differences(old: Option<&Value>, new: &Value) -> Vec<Difference> {
    let [before, after] = [old, Some(new)].map(|settings| {
        let mut found = Map::new();
        settings
            .iter()
            .for_each(|settings| leaves(SOURCE, "", settings, &mut found));
        found
    });
    let keys = after
        .keys()
        .chain(before.keys().filter(|key| !after.contains_key(*key)));
    let part =
        |all: &Map<String, Value>, key: &str, index: usize| Some(all.get(key)?[index].clone());
    let changed = keys.filter(|key| part(&before, key, 0) != part(&after, key, 0));
    // Beside a list of secrets, a single one also shows which it is.
    let shown = |own: &Map<String, Value>, other: &Map<String, Value>, key: &str| {
        let (shown, is_list) = (
            part(own, key, 1)?,
            part(other, key, 1).is_some_and(|v| v.is_array()),
        );
        let is_single =
            shown == REDACTED || shown.as_array().is_some_and(|list| *list == [REDACTED]);
        let value = &own[key][0];
        Some(match is_single && is_list {
            true => placeholder(value.get(0).unwrap_or(value)),
            false => shown,
        })
    };
    let difference = |key: &String| Difference {
        key: key.clone(),
        from: shown(&before, &after, key),
        to: shown(&after, &before, key),
    };
    changed.map(difference).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn stored() -> Value {
        json!({
            "provider": "stripe", "secret": "CANARY-1", "max_body_bytes": 5000,
            "handshakes": [{ "token": "CANARY-2" }],
            "sinks": [
                { "name": "a", "type": "http", "url": "https://a.example/CANARY-3", "secret": ["CANARY-4", "CANARY-5"] },
                { "type": "http", "url": "https://b.example/", "headers": { "x-key": "CANARY-6" },
                  "auth": { "type": "oauth2", "client_secret": "CANARY-7" } },
            ],
        })
    }

    #[test]
    fn a_redacted_definition_has_no_secret_and_restores_all_of_them() {
        let mut shown = redact(&stored());
        assert!(!shown.to_string().contains("CANARY"), "{shown}");
        keep_secrets(&stored(), &mut shown);
        assert_eq!(shown, stored());
    }

    #[test]
    fn a_url_without_a_path_is_restored_as_it_was_written() {
        let old = json!({ "sinks": [{ "type": "http", "url": "http://app:8080" }] });
        let mut given = redact(&old);
        assert_ne!(given, old);
        keep_secrets(&old, &mut given);
        assert_eq!(given, old);
    }

    #[test]
    fn the_url_of_a_server_shows_only_its_hosts_and_is_restored() {
        for (url, expected) in [
            (
                "redis://u:CANARY@cache:6380/2",
                "redis://cache:6380/[REDACTED]",
            ),
            ("amqps://CANARY:x@[::1]", "amqps://[::1]/[REDACTED]"),
            (
                "postgres://u@a:1,b/d?password=CANARY",
                "postgres://a:1,b/[REDACTED]",
            ),
            ("postgres:///d?host=a&port=7", "postgres://a:7/[REDACTED]"),
            ("redis://u:12/CANARY@cache", REDACTED),
            ("redis://u:12?CANARY@cache", REDACTED),
            ("redis://u:12#CANARY@cache", REDACTED),
            ("redis://u:CANARY", REDACTED),
            ("postgres://u@db;password=CANARY/d", REDACTED),
            ("postgres://u@db,password=CANARY/d", REDACTED),
            ("amqp://broker&password=CANARY", REDACTED),
        ] {
            let with = |url: &str| json!({ "sinks": [{ "type": "redis", "url": url }] });
            assert_eq!(redact(&with(url)), with(expected));
            for mut given in [with(expected), with(REDACTED)] {
                keep_secrets(&with(url), &mut given);
                assert_eq!(given, with(url));
            }
        }
    }

    #[test]
    fn a_secret_follows_the_name_of_its_sink_and_can_be_rotated() {
        let mut new = redact(&stored());
        new["sinks"] =
            json!([new["sinks"][1], new["sinks"][0], { "name": "c", "secret": REDACTED }]);
        new["secret"] = json!(["CANARY-8", REDACTED]);
        keep_secrets(&stored(), &mut new);
        assert_eq!(new["sinks"][1], stored()["sinks"][0]);
        assert_eq!(new["sinks"][2]["secret"], REDACTED);
        assert_eq!(new["secret"], json!(["CANARY-8", "CANARY-1"]));
    }

    #[test]
    fn removing_one_of_several_secrets_keeps_the_other() {
        let when = |when, token| json!({ "when": when, "token": token });
        let old = json!({ "secret": ["old", "new"], "handshakes": [when("query:a", "1"), when("query:b", "2")] });
        let shown = redact(&old);
        let [first, second] = [0, 1].map(|at| shown["secret"][at].clone());
        let removal = differences(Some(&old), &json!({ "secret": ["new"] }));
        assert_eq!(removal[0].to.as_ref(), Some(&second));
        for (given, expected) in [
            (json!([second]), json!(["new"])),
            (second.clone(), json!("new")),
            (
                json!([second, "newer", first]),
                json!(["new", "newer", "old"]),
            ),
            (json!([REDACTED, REDACTED]), json!(["old", "new"])),
            (json!([REDACTED]), json!([REDACTED])),
            (json!(["newer", REDACTED]), json!(["newer", REDACTED])),
        ] {
            let mut new = json!({ "secret": given, "handshakes": [shown["handshakes"][1]] });
            keep_secrets(&old, &mut new);
            assert_eq!(
                new,
                json!({ "secret": expected, "handshakes": [when("query:b", "2")] })
            );
        }
    }

    #[test]
    fn differences_name_changed_secrets_without_their_values() {
        let mut new = stored();
        new["max_body_bytes"] = "5000".into();
        assert_eq!(differences(Some(&stored()), &new), []);
        new["secret"] = "CANARY-8".into();
        new["sinks"][0]["url"] = "https://a.example/CANARY-9".into();
        new["sinks"][1]["headers"] = Value::Null;
        let found = differences(Some(&stored()), &new);
        let keys: Vec<_> = found.iter().map(|found| found.key.as_str()).collect();
        assert_eq!(keys, ["secret", "sinks.a.url", "sinks.http.headers"]);
        assert!(!format!("{found:?} {:?}", differences(None, &new)).contains("CANARY"));
    }
}
