//! A Kafka topic as the value of `--to`.

use ankusa_config::edit::items;
use ankusa_config::{is_broker, is_topic};
use serde_json::{Map, Value};

use super::file::{Lines, quoted};
use super::kafka_login::Login;

pub(super) const NOTES: &str = "\nThe sink's topic must exist; `ankusa doctor` checks it. Each record's value is the request's body.\n";

pub(super) const NO_LOGIN: &str =
    "If the brokers need TLS or a login, add `ssl` and `sasl` to the sink.\n";

pub(super) const KNOWN_LOGIN: &str =
    "The sink has the TLS settings and the login that the file already has for these brokers.\n";

pub(super) const SHARED_KEY: &str =
    "\nAll records share one key, so they go to one partition, unless the topic is compacted.\n";

#[derive(Clone, Debug)]
pub(super) struct Topic {
    brokers: Vec<String>,
    pub(super) name: String,
}

impl Topic {
    #[cfg(test)]
    pub(super) fn new(brokers: &[&str], name: &str) -> Topic {
        Topic {
            brokers: brokers.iter().map(ToString::to_string).collect(),
            name: name.into(),
        }
    }

    /// Parses what follows `kafka://`.
    pub(super) fn parse(text: &str) -> Result<Topic, &'static str> {
        if !cfg!(feature = "kafka") {
            return Err(ankusa_config::connection::NO_KAFKA);
        }
        if text.contains(['@', '?']) {
            return Err(
                "it takes no login or options; use --ssl and --sasl, or add `ssl` and `sasl` to the sink afterwards",
            );
        }
        let (brokers, name) = text
            .split_once('/')
            .filter(|(brokers, name)| brokers.split(',').all(is_broker) && is_topic(name))
            .ok_or("expected kafka://HOST:PORT/TOPIC, with commas between several brokers")?;
        Ok(Topic {
            brokers: brokers.split(',').map(String::from).collect(),
            name: name.into(),
        })
    }

    /// The keys `ssl` and `sasl` of the first connection in the file that lists all these brokers. A broker that it does
    /// not list must not get the login. `written` is the content of the configuration file.
    pub(super) fn known_login(&self, written: &Value) -> Map<String, Value> {
        let sources = written["sources"]
            .as_object()
            .into_iter()
            .flat_map(Map::values);
        let sinks = sources.flat_map(|source| items(&source["sinks"]));
        let has_brokers = |connection: &&Value| {
            let listed = items(&connection["brokers"]);
            self.brokers
                .iter()
                .all(|broker| listed.iter().any(|own| own == broker))
        };
        let found = std::iter::once(&written["intake"]["kafka"])
            .chain(sinks.filter(|sink| sink["type"] == "kafka"))
            .find(has_brokers);
        let settings = ["ssl", "sasl"].map(|key| Some((key.into(), found?.get(key)?.clone())));
        settings.into_iter().flatten().collect()
    }

    pub(super) fn write_sink(&self, lines: &mut Lines, key_from: Option<&str>, login: &Login) {
        let brokers = Vec::from_iter(self.brokers.iter().map(|broker| quoted(broker)));
        lines.add(&format!("        brokers: [{}]", brokers.join(", ")), "");
        lines.add(&format!("        topic: {}", quoted(&self.name)), "");
        for line in &login.lines {
            lines.add(&format!("        {line}"), "");
        }
        if let Some(expression) = key_from {
            lines.add(
                &format!("        key_from: {}", quoted(expression)),
                "keeps a group in one partition",
            );
        }
        lines.fixed("        message: body # the record's headers identify the hook");
        lines.fixed("        forward: [headers, sub_path, query] # as further record headers");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_brokers_that_a_connection_lists_get_its_login() {
        let written = json!({
            "intake": { "kafka": { "brokers": ["a:1", "b:1"], "ssl": true, "sasl": { "password": "${LOG}" } } },
            "sources": { "shop": { "sinks": [{ "type": "kafka", "brokers": ["c:1"], "ssl": { "ca": "/ca" } }] } },
        });
        let login = |brokers: &[&str]| Value::from(Topic::new(brokers, "t").known_login(&written));
        assert_eq!(
            login(&["b:1"]),
            json!({ "ssl": true, "sasl": { "password": "${LOG}" } })
        );
        assert_eq!(login(&["c:1"]), json!({ "ssl": { "ca": "/ca" } }));
        for others in [&["a:2"][..], &["a:1", "other:1"], &["a:1", "c:1"]] {
            assert_eq!(login(others), json!({}), "{others:?}");
        }
    }
}
