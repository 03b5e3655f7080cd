//! A Kafka topic as the value of `--to`.

use ankusa_config::{is_broker, is_topic};

use super::file::{Lines, quoted};
use super::kafka_login::Login;

pub(super) const NOTES: &str = "\nThe sink's topic must exist; `ankusa doctor` checks it. Each record's value is the request's body.\n";

pub(super) const NO_LOGIN: &str =
    "If the brokers need TLS or a login, add `ssl` and `sasl` to the sink.\n";

pub(super) const SHARED_KEY: &str =
    "\nAll records share one key, so they go to one partition, unless the topic is compacted.\n";

#[derive(Clone, Debug)]
pub(super) struct Topic {
    brokers: Vec<String>,
    pub(super) name: String,
}

impl Topic {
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
