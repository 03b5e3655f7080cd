//! Names what a configuration file loses when another replaces it. Shows no value, which may be secret. Pure.

use ankusa_config::managed::as_written;
use serde_json::Value;

/// One line for each setting or comment of `own` that `new` lacks or changes. `stored` is the last version that this
/// host has stored; a setting that differs from it exists nowhere else.
pub(super) fn lines(own: &str, new: &str, stored: Option<&str>) -> Vec<String> {
    let parse = |yaml: &str| as_written(yaml).unwrap_or_default();
    let settings = parse(own);
    let stored = stored.map_or_else(|| settings.clone(), parse);
    let mut found = Vec::new();
    compare("", &settings, &parse(new), &stored, &mut found);
    // The comments of a removed setting go with it.
    for (index, line) in own.lines().enumerate() {
        if line.trim_start().starts_with('#') && !new.contains(line.trim()) {
            found.push(format!("removes the comment in line {}", index + 1));
        }
    }
    found
}

/// A sink is identified by its name.
fn members<'a>(key: &str, value: &'a Value) -> Vec<(&'a str, &'a Value)> {
    let named = |sink: &'a Value| {
        (
            sink["name"]
                .as_str()
                .or(sink["type"].as_str())
                .unwrap_or_default(),
            sink,
        )
    };
    match value {
        Value::Object(all) => all
            .iter()
            .map(|(name, value)| (name.as_str(), value))
            .collect(),
        Value::Array(all) if key.ends_with(".sinks") => all.iter().map(named).collect(),
        _ => Vec::new(),
    }
}

fn member<'a>(members: &[(&str, &'a Value)], name: &str) -> &'a Value {
    members
        .iter()
        .find(|(own, _)| *own == name)
        .map_or(&Value::Null, |(_, value)| value)
}

fn compare(key: &str, own: &Value, new: &Value, stored: &Value, found: &mut Vec<String>) {
    let is_local = own != stored;
    // An addition loses nothing, unless this host has removed the setting.
    if own == new || (own.is_null() && !is_local) {
        return;
    }
    let [of_own, of_new, of_stored] = [own, new, stored].map(|value| members(key, value));
    if of_own.is_empty() || of_new.is_empty() {
        let verb = match (own, new) {
            (Value::Null, _) => "restores",
            (_, Value::Null) => "removes",
            _ => "changes",
        };
        let origin = if is_local {
            ", an edit of this host"
        } else {
            ""
        };
        return found.push(format!("{verb} {}{origin}", key.trim_start_matches('.')));
    }
    let added = of_new
        .iter()
        .filter(|(name, _)| member(&of_own, name).is_null());
    for (name, _) in of_own.iter().chain(added) {
        let [own, new, stored] = [&of_own, &of_new, &of_stored].map(|all| member(all, name));
        compare(&format!("{key}.{name}"), own, new, stored, found);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_loss_is_named_and_an_addition_is_none() {
        let stored = "sources: { a: { secret: x, sinks: [{ name: app }] }, old: { secret: x } }";
        let own = "# why\nsources: { a: { secret: x, sinks: [{ type: log }, { name: app }] }, b: { secret: x } }";
        let new = "sources: { a: { secret: y, sinks: [{ name: app }] }, old: { secret: x }, c: { secret: x } }";
        assert_eq!(
            super::lines(own, new, Some(stored)),
            [
                "changes sources.a.secret",
                "removes sources.a.sinks.log, an edit of this host",
                "removes sources.b, an edit of this host",
                "restores sources.old, an edit of this host",
                "removes the comment in line 1",
            ]
        );
        assert_eq!(
            super::lines(stored, new, None),
            ["changes sources.a.secret"]
        );
    }
}
